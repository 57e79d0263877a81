"""Processes of two releases use one database (9.2)."""

from __future__ import annotations

import pytest

from recovery import ManualClock, Queue, SchemaMismatch, migrate, open_engine
from recovery.storage.schema import tables
from tests.migrations.engines import run


@pytest.fixture
def engine(database_url):
    """A database of this release."""
    made = open_engine(database_url)
    yield made
    made.dispose()


def do_a_task(queue):
    """Take one task from its message to its reply."""
    task_id = queue.send("default", {}).task_id
    queue.release(queue.claim("worker"))
    queue.finish(queue.claim("worker"), 42)
    assert queue.settle(queue.claim_reply("dispatcher"), delivered=True) == "sent"
    assert queue.explain(task_id).task.result == 42


@pytest.mark.slow
def test_9_2_an_additive_revision_of_a_newer_release(engine, database_url):
    """A process goes on although every table has a new column. It can also restart, and call `migrate` first."""
    with Queue.open(database_url, principal="me") as running:
        for _ in range(7):  # Until psycopg has prepared the statements.
            do_a_task(running)
        names = [*tables().metadata.tables, "recovery_version"]
        run(engine, *(f"ALTER TABLE {name} ADD COLUMN from_the_future text" for name in names))
        run(engine, "UPDATE recovery_version SET version_num = '9999'")
        do_a_task(running)
    assert migrate(database_url) == "9999"
    with Queue.open(database_url, principal="me") as restarted:
        do_a_task(restarted)


def test_9_2_a_revision_that_excludes_this_release(engine, database_url):
    """The error names the revision that a program must know."""
    run(engine, "UPDATE recovery_version SET version_num = '9999', oldest_usable = '9998'")
    for call in (Queue.open, migrate):
        with pytest.raises(SchemaMismatch, match=r"9998.*Upgrade recovery"):
            call(database_url)


def test_9_2_journal_entries_without_a_kind(engine, database_url):
    """Entries as they were stored at revision 0001 give the same timeline."""
    clock = ManualClock(1000.0)
    with Queue.open(database_url, principal="me", clock=clock, lease_seconds=10) as queue:
        task_id = queue.send("default", {}).task_id
        claim = queue.resume(queue.claim("worker"))
        clock.advance(11)
        queue.release(queue.resume(claim))
        queue.fail(queue.claim("worker"), "broke")
        timeline = queue.explain(task_id).timeline
        run(engine, "UPDATE journal SET kind = NULL")
        assert queue.explain(task_id).timeline == timeline


def test_8_a_reason_does_not_change_the_timeline(database_url):
    """A reason may be any text, also one that the library itself uses."""
    with Queue.open(database_url, principal="me") as queue:
        for reason in ("resumed", "lease expired", "delivery lease expired; outcome unknown"):
            task_id = queue.send(reason, {}).task_id
            queue.fail(queue.claim("worker", [reason]), reason)
            last = queue.explain(task_id).timeline[-1]
            assert (last.from_state, last.to_state, last.owner, last.reason) == ("running", "pending", "worker", reason)
