"""Steps survive a lost connection, and find their rows by index."""

import contextlib

import pytest
import sqlalchemy as sa

from recovery import Queue, ReadOnly
from recovery.testing import run_claimable, sent
from recovery.worker import Worker, chores
from tests.migrations.samples import run_script
from tests.plugins.databases import only_postgresql
from tests.plugins.pg_server import connect
from tests.plugins.queues import SETTINGS
from tests.plugins.steps import Firm, started
from tests.repositories.costs.large_tables import analyse, analyse_emptied, fill, rows_read
from tests.repositories.costs.large_tables import engine as engine
from tests.storage.commit_faults import at_commit, lose_answer


@pytest.fixture
def queue(backend, request, clock):
    with Queue(request.getfixturevalue("engine"), **SETTINGS, clock=clock, principal="firm") as opened:
        yield opened


@pytest.mark.parametrize("moment", ["before", "after"])
def test_11_6_a_lost_commit_repeats_no_step(queue, moment):
    """The function of `once` runs once and the call is sent once, whether or not the COMMIT arrived."""
    plans = []

    def plan():
        plans.append(1)
        at_commit(queue.engine, moment, lose_answer)

    def handler(payload, task):
        task.once(plan)
        at_commit(queue.engine, moment, lose_answer)
        task.call("part", {})

    queue.send("default", {})
    assert [outcome.state for outcome in run_claimable(queue, handler)] == ["suspended"]
    assert (len(plans), len(sent(queue, "part"))) == (1, 1)


def test_11_9_a_stored_cancel_is_confirmed_whatever_follows(queue):
    """The database becomes read-only before the calls are cancelled. The sweep does that later."""
    task_id = queue.send("default", {}).task_id
    run_claimable(queue, lambda payload, task: task.call("part", {}))
    begun = []

    def begin(_):
        begun.append(1)
        if len(begun) == 2:
            raise ReadOnly

    sa.event.listen(queue.engine, "begin", begin, insert=True)
    assert queue.cancel(task_id)
    assert queue.has_open(["part"])
    queue.reconcile()
    assert not queue.has_open(["default", "part"])


@pytest.mark.slow
@pytest.mark.fresh_database
@pytest.mark.parametrize("analysed", ["never", "when emptied", "when full"])
def test_a_request_reads_no_other_task_that_waits(queue, backend, database_url, analysed):
    if analysed == "when emptied":
        analyse_emptied(queue.engine)
    fill(queue.engine)
    run_script(
        database_url,
        "UPDATE tasks SET state = 'suspended', lease_until = NULL WHERE state = 'running';"
        "UPDATE tasks SET state = 'blocked', caller = number - 1 WHERE state = 'pending';",
    )
    if analysed == "when full":
        analyse(queue.engine)
    many = []
    if backend == "sqlite":
        instructions = []
        sa.event.listen(queue.engine, "commit", lambda _: (many.extend(instructions[20:]), instructions.clear()))
        with queue.engine.connect() as connection:
            connection.connection.driver_connection.set_progress_handler(lambda: instructions.append(1), 1_000)
    with rows_read(queue.engine) if backend == "postgresql" else contextlib.nullcontext(many) as found:
        task_id = queue.send("release", {"name": "2.0"}).task_id
        run_claimable(queue, Firm().app)
        assert queue.cancel(task_id)
        assert queue.cancel(queue.retry(task_id).task_id, chain=True)
    assert not found


@pytest.mark.slow
@pytest.mark.fresh_database
@only_postgresql
def test_9_20_steps_are_found_by_index_after_a_purge_has_left_one_task(queue, database_url):
    queue.send("other", {})
    fill(queue.engine)
    run_script(database_url, "".join(f"DELETE FROM {name} WHERE number > 1;" for name in ("outbox", "tasks", "inbox")))
    with connect(database_url) as connection:
        connection.execute("VACUUM ANALYZE")
    claim = queue.claim("w", ["other"])
    for _ in range(10):  # Often enough for PostgreSQL to keep its plans.
        queue.runtime.steps(claim)
    fill(queue.engine)
    with rows_read(queue.engine) as scans:
        queue.send("release", {"name": "2.0"})
        assert run_claimable(queue, Firm().app)
    assert not scans


def test_11_9_a_worker_sweeps_by_itself(open_queue, database_url, monkeypatch):
    """It wakes a caller whose call was ended as an earlier release does it."""
    monkeypatch.setattr(chores, "SWEEP_SECONDS", 0.05)
    queue = open_queue(principal="firm", clock=None)
    task_id = started(queue, lambda payload, task: task.call("part", {}), expires_in=60)
    run_script(database_url, "UPDATE tasks SET state = 'done', ended_at = 1 WHERE queue = 'part';")
    Worker(queue, lambda payload: "woken", queues=["request"]).run(drain=True)
    assert queue.task(task_id).result == "woken"
