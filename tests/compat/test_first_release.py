"""What the first release offered does what it did, and warns at the caller's line."""

import asyncio
import contextlib
import dataclasses
import re
import subprocess

import pytest
from recovery.transactions import READ, WRITE

from recovery import AsyncQueue, Backoff, Fenced, InvalidEnvelope, Misconfigured, Queue, Settings, Settlement
from recovery.compat.handlers import current_handler
from recovery.compat.releases import FIRST_RELEASE, RELEASES
from recovery.worker import Worker
from tests.docs.doc_blocks import BLOCK, run
from tests.plugins.commands import ROOT, line, on_sqlite
from tests.plugins.queues import AUTH, SETTINGS, envelope
from tests.plugins.service import ApiInThread


@contextlib.contextmanager
def deprecated(replacement):
    with pytest.warns(DeprecationWarning) as warnings:
        yield
    assert {warning.filename for warning in warnings} == {__file__}
    assert replacement in str(warnings[0].message)


def test_finish_and_claim_takes_settle(queue):
    queue.receive_all([envelope(name) for name in "ab"], AUTH)
    with deprecated("Leave it out"):
        assert queue.finish_and_claim(queue.claim("w"), 1, settle=False).message_id == "b"


def test_batches_of_replies(queue):
    acks = queue.receive_all([envelope(name, deadline=1.0) for name in "abc"], AUTH)
    with deprecated("claim_reply()"):
        a, b = queue.claim_reply_batch("d", 2)
        verdicts = queue.settle_batch([Settlement(a, True), Settlement(a, True), Settlement(b, False, "no", True)])
    assert [verdict.state or type(verdict.error) for verdict in verdicts] == ["sent", Fenced, "dead"]
    assert [reply.state for ack in acks for reply in queue.replies(ack.task_id)] == ["sent", "dead", "pending"]
    assert queue.replies("\0") == []


def test_a_session_and_run(queue, receiver):
    with deprecated("queue itself"), queue.session() as session:
        with session.connection().begin():
            queue.on(session.connection()).receive(envelope(), AUTH)
        assert session.claim("w", settle=False).message_id == "m-1"
    with pytest.raises(Misconfigured):
        session.counts()
    with deprecated("engine.begin()"):
        queue.run(lambda connection: connection.exec_driver_sql("CREATE TABLE own AS SELECT 7 AS n"), WRITE)
        assert receiver.run(lambda connection: connection.exec_driver_sql("SELECT n FROM own").scalar(), READ) == 7


def test_the_same_under_asyncio(database_url, clock):
    async def messages():
        yield envelope("a")

    async def scenario():
        async with AsyncQueue.open(database_url, **SETTINGS, clock=clock) as queue, queue.session() as session:
            await session.receive_batch(messages(), AUTH)
            async with (connection := await session.connection()).begin():
                await queue.on(connection).receive(envelope("b"), AUTH)
            return await session.finish_and_claim(await session.claim("w", settle=True), None)

    with deprecated("queue itself"):
        assert asyncio.run(scenario()).message_id == "b"


def test_settle_warns_once_at_the_callers_line(queue, database_url):
    async def claim():
        async with AsyncQueue.open(database_url, **SETTINGS) as awaited:
            await awaited.claim("w", settle=True)
            await awaited.claim_batch("w", 2, settle=False)
            await awaited.claim_reply("d", settle=True)

    with pytest.warns(DeprecationWarning, match="argument settle") as warnings:
        queue.claim("w", settle=True)
        queue.claim_batch("w", 2, settle=False)
        queue.claim_reply("d", settle=True)
        asyncio.run(claim())
    assert [warning.filename for warning in warnings] == [__file__] * 6


def test_a_backoff_has_both_names():
    with deprecated("Backoff(first=)"):
        backoff = Backoff(first_seconds=1, factor=2, cap_seconds=5)
        assert dataclasses.replace(backoff, cap_seconds=9) == Backoff(1, 2, 9)
        settings = Settings(backoff=backoff, delivery_backoff=None, lease_seconds=3, delivery_lease_seconds=None)
        assert (settings.task_wait_seconds(2), settings.delivery_wait_seconds(9)) == (2, 5)
        assert (settings.delivery_lease_seconds, settings.bounds.busy_seconds) == (3, 10)
    assert dataclasses.replace(backoff, first=3).first_seconds == 3
    with pytest.raises(Misconfigured, match="first"):
        Backoff()


@on_sqlite
def test_result_bytes_max_limits_results_only(database_url):
    with (
        deprecated("json_bytes_max"),
        Queue.open(f"{database_url}?turns=off", principal="a", result_bytes_max=5) as queue,
    ):
        queue.send("default", {"longer": "than five bytes"})
        with pytest.raises(InvalidEnvelope, match="at most 5 bytes"):
            queue.finish(queue.claim("w"), "too long")


@on_sqlite
def test_former_fields_are_in_records_but_not_in_the_service(command, queue):
    (task_id,) = command.send(line("m-1"))
    queue.cancel(task_id, why="not needed")
    (story,) = command.run("explain", f"reply:{task_id}", "--json").json_lines()
    assert (story["task"]["principal"], queue.replies()[0].max_attempts) == ("agent-a", 3)
    assert [(change["seq"], change["task_id"]) for change in story["timeline"]] == [(n, task_id) for n in (1, 2, 3)]
    assert "not needed" in [change["why"] for change in story["timeline"]]
    token = queue.create_token("ann", operates=True)
    with ApiInThread(command.url) as api:
        _, story = api.call("GET", f"/v1/explanations/{task_id}", None, token, **{"Recovery-Protocol": "2"})
    assert not {"principal", "last_owner", "seq", "why"} & {*story["task"], *story["reply"], *story["timeline"][0]}


class Counter:
    calls = 0

    async def __call__(self, claim):
        self.calls += 1
        return [claim.message_id, self.calls]


@on_sqlite
def test_a_handler_that_is_a_class_and_takes_only_the_claim(queue):
    queue.receive_all([envelope("a"), envelope("b")], AUTH)
    with deprecated("instance"):
        handler = current_handler(Counter)
    Worker(queue, handler).run(drain=True)
    assert [task.result for task in queue.tasks()] == [["b", 2], ["a", 1]]
    assert current_handler(handler) is handler


@pytest.mark.slow
@pytest.mark.parametrize(
    ("release", "expected"),
    [(FIRST_RELEASE, r"duplicate=True.*\[\('match', 12\)\]"), ("0.1.0-schema-0001", r"^5$.*done 5.*state='sent'")],
)
def test_the_examples_of_a_readme(tmp_path, release, expected):
    """They run as they were written, in a folder that looks like a checkout. The Python blocks are one program."""
    readme = f"{RELEASES[release].commit}:README.md"
    blocks = BLOCK.findall(subprocess.check_output(["git", "show", readme], cwd=ROOT, text=True))
    for name in (".venv/bin/activate", *(f"recovery/file-{number}" for number in range(12))):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    printed = ""
    for language in sorted(("console", "python"), reverse=release == FIRST_RELEASE):
        printed += run(language, "\n".join(text for kind, text in blocks if kind == language), tmp_path)
    assert re.search(expected, printed, re.DOTALL | re.MULTILINE), printed
