"""A primary crashes, and its synchronous standby takes its place: nothing that was acknowledged is lost (9.3)."""

from __future__ import annotations

import concurrent.futures
from concurrent.futures import Future
from functools import partial

import pytest

from benchmarks.harness.databases import Database
from benchmarks.torture.actors import SENDER
from benchmarks.torture.report import facts
from benchmarks.torture.run import torture
from recovery import CommitUnknown, Queue, ReadOnly, Receiver, Unavailable, migrate
from tests.backends.postgresql.standby import new_pair, until
from tests.plugins.queues import AUTH, SETTINGS, envelope

pytestmark = pytest.mark.slow
TORTURE_SECONDS = 30.0
SEED = 1
WAITING = "FROM pg_stat_activity WHERE wait_event = 'SyncRep'"
"""The sessions whose COMMIT waits for the standby."""


@pytest.mark.release(part="tortures")
@pytest.mark.torture
def test_9_3_under_load(tmp_path):
    """Primaries crash during a torture. Its checker compares what was acknowledged with what is stored."""
    with new_pair() as pair:
        report = facts(torture(Database("a pair", pair.url, pair.fail_over), TORTURE_SECONDS, SEED, tmp_path))
    assert report["findings"] == []
    assert min(report["crashes"], report["acknowledged"]) > 0


def some_messages(primary):
    """Return when more messages have arrived than all senders can have in flight, so that some are acknowledged."""
    # The table with the longer name holds the torture's copies of deleted rows.
    inbox = primary.ask("SELECT tablename FROM pg_tables WHERE tablename LIKE '%inbox' ORDER BY length(tablename)")
    count = f"SELECT count(*) FROM {inbox} WHERE sender = '{SENDER}' AND message_id ~ '^[^:]+:[0-9]+$'"
    before = primary.ask(count)
    until(lambda: primary.ask(count) > before + 40)


@pytest.mark.release(part="tortures")
@pytest.mark.torture
def test_9_3_an_asynchronous_standby_loses_messages(tmp_path):
    """The checker notices what a standby had not received yet when it was promoted."""
    with new_pair(is_synchronous=False) as pair:
        database = Database("a pair", pair.url, partial(pair.fail_over, outage_hook=some_messages))
        assert facts(torture(database, TORTURE_SECONDS, SEED, tmp_path))["lost"] > 0


@pytest.mark.parametrize("event", ["pg_cancel_backend", "pg_terminate_backend", "crash"])
def test_9_3_nothing_is_confirmed_without_the_standby(event):
    """COMMIT waits for the standby. If something ends the wait, no call is confirmed, nor is it when it is repeated."""
    with new_pair() as pair:
        migrate(pair.url)
        with (
            concurrent.futures.ThreadPoolExecutor(3) as threads,
            Queue.open(pair.url, **SETTINGS) as queue,
            Receiver.open(pair.url) as receiver,
        ):
            queue.receive(envelope("m-1", deadline=4e9), AUTH)
            claim = queue.claim("w")
            methods = [
                lambda: queue.receive(envelope("m-2", deadline=4e9), AUTH),
                lambda: queue.finish(claim, "result"),
                lambda: receiver.accept("reply:1", "{}"),
            ]
            pair.standby.crash()
            calls = {method: threads.submit(method) for method in methods}
            until(lambda: pair.primary.ask(f"SELECT count(*) {WAITING}") == 3)
            if event == "crash":
                pair.primary.crash()
                pair.primary.start()
            else:
                pair.primary.ask(f"SELECT count({event}(pid)) {WAITING}")
            until(lambda: pair.primary.ask(f"SELECT count(*) {WAITING}") + sum(map(Future.done, calls.values())) == 3)
            for method in methods:
                if calls[method].done():
                    assert isinstance(calls[method].exception(), CommitUnknown)
                    calls[method] = threads.submit(method)
            until(lambda: pair.primary.ask(f"SELECT count(*) {WAITING}") == 3)
            pair.standby.start()
            for call in calls.values():
                call.result()
            pair.fail_over()
            assert queue.receive(envelope("m-2", deadline=4e9), AUTH).duplicate
            assert queue.task(claim.task_id).result == "result"
            assert receiver.accept("reply:1", "{}").duplicate


def test_9_3_a_standby_can_only_be_read():
    """A URL that leads to a standby alone says so; one that asks for a primary and finds none is Unavailable."""
    with new_pair() as pair:
        migrate(pair.url)
        standby = pair.url.replace(f"{pair.primary.port},", "").replace("127.0.0.1,", "")
        with pytest.raises(Unavailable):
            Queue.open(standby)
        with Queue.open(standby.replace("&target_session_attrs=read-write", ""), **SETTINGS) as queue:
            assert queue.counts().received == 0
            with pytest.raises(ReadOnly):
                queue.receive(envelope(deadline=4e9), AUTH)
