"""What a claim costs does not grow with its queues, delayed tasks, dead rows or failures. Nothing here is timed."""

from __future__ import annotations

import contextlib
import sqlite3
import time
from pathlib import Path
from types import SimpleNamespace

import pytest
import sqlalchemy as sa

from recovery import App, Message, Queue, open_engine
from recovery.handlers import Later, Permanent
from recovery.testing import run_claimable
from tests.plugins.databases import only_postgresql, only_sqlite
from tests.plugins.queues import SETTINGS
from tests.upgrade.samples import run_script

QUEUES = ["default", *(f"empty-{number}" for number in range(29))]
MANY = """(WITH RECURSIVE numbers(n) AS (SELECT -1 UNION ALL SELECT n - 1 FROM numbers WHERE n > -30000)
    SELECT n FROM numbers) AS numbers"""
PENDING = """
    INSERT INTO tasks (number, queue, priority, max_attempts, received_at, deadline, state, available_at, fence)
    SELECT n, 'default', {priority}, 3, 0, 4e9, 'pending', {available_at}, 0 FROM """
PAGES_MAX = 180
"""How many pages of its index a claim may read. The entries of 30,000 tasks fill over 300."""


@pytest.fixture
def engine(database_url):
    engine = open_engine(database_url, pool_size=1)
    yield engine
    engine.dispose()


@pytest.fixture
def queue(engine, clock):
    return Queue(engine, **SETTINGS, principal="me", clock=clock)


@contextlib.contextmanager
def statements(engine):
    """Collect the statements between BEGIN and COMMIT."""
    sent = []

    def keep(_connection, statement, *_):
        sent.append(statement)

    sa.event.listen(engine, "before_execute", keep)
    yield sent
    sa.event.remove(engine, "before_execute", keep)


@contextlib.contextmanager
def long_searches(engine):
    """Collect an item whenever a transaction has read a good part of the index of claimable tasks."""
    found = []
    if engine.dialect.name == "sqlite":
        with engine.connect() as connection:
            connection.connection.driver_connection.set_progress_handler(lambda: found.append("steps"), 20_000)
        yield found
        return
    pages = []

    def count(connection, *_):
        query = "SELECT pg_stat_get_xact_blocks_fetched('ix_tasks_claimable'::regclass)"
        pages.append(connection.connection.cursor().execute(query).fetchone()[0])

    def compare(connection, *_):
        count(connection)
        if pages[-1] - pages[-2] > PAGES_MAX:
            found.append(pages[-1] - pages[-2])

    sa.event.listen(engine, "before_cursor_execute", count)
    sa.event.listen(engine, "after_cursor_execute", compare)
    yield found
    sa.event.remove(engine, "before_cursor_execute", count)
    sa.event.remove(engine, "after_cursor_execute", compare)


@pytest.mark.parametrize("queues", [QUEUES[:1], QUEUES], ids=["one queue", "30 queues"])
def test_a_claim_has_two_statements_at_most_and_an_empty_one_has_one(backend, queue, engine, queues):
    queue.send("default", {})
    with statements(engine) as full:
        assert queue.claim("w", queues)
    with statements(engine) as empty:
        assert queue.claim("w", queues) is None
    assert (len(full), len(empty)) == (1 if backend == "postgresql" else 2, 1)


@pytest.mark.parametrize("queues", [QUEUES[:1], QUEUES], ids=["one queue", "30 queues"])
@pytest.mark.parametrize("priority", [0, 9])
def test_delayed_tasks_are_not_read(backend, queue, engine, database_url, queues, priority):
    """Whether they stand before the claimable ones or behind them, and also if a batch does not get full."""
    run_script(database_url, PENDING.format(priority=priority, available_at="3e9") + MANY + "; ANALYZE;")
    queue.send_all([Message("default", {}) for _ in range(3)])
    with long_searches(engine) as found, statements(engine) as sent:
        assert [len(queue.claim_batch("w", limit, queues)) for limit in (1, 10, 10)] == [1, 2, 0]
    assert (found, len(sent)) == ([], 3 if backend == "postgresql" else 5)


def test_3_3_a_batch_goes_through_priorities_and_queues_in_order(queue, clock):
    places = [("a", 0), ("b", 9), ("a", 4), ("b", 0), ("paused", 9), ("a", 9), ("b", 4), ("a", 0)]
    for number, (name, priority) in enumerate(places):
        queue.send(name, {"n": number}, priority=priority)
        clock.advance(1)
    queue.send("a", {"n": "later"}, priority=7, delay=60)
    queue.pause("paused")
    batches = [queue.claim_batch("w", limit, ["a", "paused", "b"]) for limit in (3, 3, 3)]
    assert [[claim.payload["n"] for claim in batch] for batch in batches] == [[1, 5, 2], [6, 0, 3], [7]]


@pytest.fixture
def busy(engine, monkeypatch):
    """A queue on the real clock that has claimed 100 tasks. `pass_a_second` is the only way that time passes."""
    queue, now = Queue(engine, principal="me"), [time.monotonic()]
    monkeypatch.setattr(time, "monotonic", lambda: now[0])
    queue.pass_a_second = lambda: now.append(now.pop() + 1)
    queue.send_all([Message("default", {"n": number}) for number in range(120)])
    assert len(queue.claim_batch("w", 100)) == 100
    return queue


@only_postgresql
def test_3_3_dead_rows_are_read_once_a_second(busy, engine, database_url):
    """Beside a transaction that keeps its snapshot."""
    run_script(database_url, PENDING.format(priority=0, available_at=1) + MANY + ";")
    report = sa.create_engine(engine.url, isolation_level="REPEATABLE READ")
    with report.connect() as connection:
        connection.exec_driver_sql("SELECT 1 FROM tasks LIMIT 1")
        run_script(database_url, "UPDATE tasks SET state = 'done', ended_at = 1 WHERE number < 0;")
        busy.pass_a_second()
        with long_searches(engine) as found:
            assert [busy.claim("w").payload["n"] for _ in range(10)] == list(range(100, 110))
    report.dispose()
    assert len(found) == 1


@only_postgresql
def test_3_3_a_late_commit_is_passed_over_for_a_second_at_most(busy, database_url):
    """A higher priority is never passed over, and no task while a claim has room for it."""

    def commit_late(name):
        busy.send("default", {"n": name})
        run_script(database_url, "UPDATE tasks SET available_at = 1 WHERE number = (SELECT max(number) FROM tasks);")

    assert busy.claim("w").payload["n"] == 100
    commit_late("first")
    busy.send("default", {"n": "urgent"}, priority=3)
    assert [busy.claim("w").payload["n"] for _ in range(2)] == ["urgent", 101]
    busy.pass_a_second()
    assert [busy.claim("w").payload["n"] for _ in range(2)] == ["first", 102]
    commit_late("second")
    assert [claim.payload["n"] for claim in busy.claim_batch("w", 50)] == ["second", *range(103, 120)]


def test_attempts_without_a_result_share_their_statements(queue, engine, clock):
    """Each keeps its own reason, delay and count of attempts."""
    app = App()

    @app.handler("default", slots=90, pause_after=0)
    async def handle(payload):
        number = payload["n"]
        raise (Later(number + 1, f"later {number} \"ü'\\"), ValueError(number), Permanent(number))[number % 3]

    acks = queue.send_all([Message("default", {"n": number}) for number in range(90)])
    with statements(engine) as sent:
        assert len(run_claimable(queue, app)) == 90
    assert len(sent) < 60
    for number, ack in enumerate(acks):
        task = queue.task(ack.task_id)
        assert str(number) in (task.reason or task.last_error)
        expected = [("pending", 0, number + 1), ("pending", 1, SETTINGS["backoff"]), ("failed", 1, 0)][number % 3]
        assert (task.state, task.attempts, task.available_at - clock.now) == expected
    assert queue.task(acks[3].task_id).last_error.endswith("later 3 \"ü'\\")


def test_8_7_purge_has_no_statement_for_each_task(queue, engine, clock):
    queue.send_all([Message("default", {}) for _ in range(300)])
    claims = queue.claim_batch("w", 300)
    queue.finish_batch([(claim, 1) for claim in claims[:270]])
    for claim in claims[270:]:
        queue.cancel(claim.task_id)
    clock.advance(2_592_000)
    with statements(engine) as sent:
        assert queue.purge() == 300
    assert len(sent) < 25


@pytest.mark.parametrize(("late_seconds", "is_gentle"), [(10, True), (600, False)])
def test_8_7_purge_rests_only_when_it_has_caught_up(engine, database_url, monkeypatch, late_seconds, is_gentle):
    queue, rests = Queue(engine, principal="me"), []
    queue.send_all([Message("default", {}, deadline=1.0) for _ in range(1_001)])
    age = queue.settings.retention_seconds + late_seconds
    run_script(database_url, f"UPDATE tasks SET received_at = received_at - {age}, ended_at = ended_at - {age};")
    ticks = iter(range(1_000_000))
    monkeypatch.setattr(
        "recovery.operations.maintenance.time", SimpleNamespace(sleep=rests.append, monotonic=ticks.__next__)
    )
    assert queue.purge() == 1_001
    assert (max(rests) > 1) == is_gentle


@only_postgresql
def test_autovacuum_suits_a_queue(engine):
    with engine.connect() as connection:
        query = "SELECT relname FROM pg_class WHERE 'autovacuum_vacuum_scale_factor=0.01' = ANY (reloptions) ORDER BY 1"
        assert connection.exec_driver_sql(query).scalars().all() == ["outbox", "tasks"]


@only_sqlite
def test_a_long_reader_of_sqlite_does_not_make_each_commit_try_a_checkpoint(database_url, monkeypatch):
    """Each attempt would sort the whole log. After the reader has ended, the log is still checkpointed."""
    now, tries = [time.monotonic()], []
    monkeypatch.setattr(time, "monotonic", lambda: now[0])

    def note(connection):
        tries.append(connection.connection.execute("PRAGMA wal_autocheckpoint").fetchone() != (0,))

    with Queue.open(database_url, principal="me") as queue:
        file = Path(queue.engine.url.database)
        with contextlib.closing(sqlite3.connect(file)) as report:
            report.executescript("BEGIN; SELECT count(*) FROM tasks")
            queue.send_all([Message("default", {"text": "x" * 50_000}) for _ in range(400)])
            sa.event.listen(queue.engine, "commit", note)
            for _ in range(10):
                queue.finish(queue.claim("w"), 1)
            with queue.engine.begin():  # A transaction of the caller keeps SQLite's default.
                pass
            assert tries == [False] * 20 + [True]
        now[0] += 1
        assert queue.claim("w", ["empty"]) is None
        assert file.stat().st_size < 1e6
        queue.send("default", {})
        assert file.stat().st_size > 20e6
