"""What a claim costs does not grow with its queues, delayed tasks, dead rows or failures. Nothing here is timed."""

from __future__ import annotations

import contextlib
import sqlite3
import time
from pathlib import Path
from types import SimpleNamespace

import pytest
import sqlalchemy as sa

from recovery import App, Message, Queue, migrate, open_engine
from recovery.handlers import Later, Permanent
from recovery.model.exchange import Demand, Exchange
from recovery.testing import run_claimable
from tests.migrations.samples import run_script
from tests.plugins.databases import only_postgresql, only_sqlite
from tests.plugins.queues import SETTINGS

pytestmark = pytest.mark.fresh_database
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


@pytest.mark.slow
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


@pytest.mark.slow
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


@pytest.mark.slow
@only_postgresql
def test_3_3_queues_with_a_backlog_are_claimed_without_a_lookup(busy, engine):
    """The lookup would read the dead rows of a priority that has drained."""
    demands = [Demand((name,), 1) for name in ("default", "mail", "index")]
    for name in ("mail", "index"):
        busy.send_all([Message(name, {}) for _ in range(120)])
        busy.claim_batch("w", 100, [name])
    with statements(engine) as sent:
        assert len(busy.runtime.exchange(Exchange("w", demands=demands)).claims) == 3
    assert not any("has_work" in str(statement.compile(engine)) for statement in sent)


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


@only_postgresql
def test_3_3_a_busy_worker_passes_over_no_queue_and_no_priority(busy):
    """Whether it has claimed from that queue before or not."""
    names = ["default", "emptied", "new"]
    busy.send("emptied", {}, priority=5)
    busy.send_all([Message("default", {}, priority=5) for _ in range(101)])
    assert len(busy.claim_batch("w", 100, names)) == 100
    for name, priority in (("emptied", 5), ("new", 5), ("emptied", 7), ("new", 8), ("emptied", 3)):
        busy.send(name, {}, priority=priority)
    order = [busy.claim("w", names).queue for _ in range(8)]
    assert order == ["new", "emptied", "default", "default", "emptied", "new", "emptied", "default"]


@pytest.mark.slow
@only_postgresql
def test_3_3_each_tenant_has_its_own_order(engine, database_url, monkeypatch):
    """One engine, and a search path for each tenant. What was claimed for one says nothing about the other."""
    monkeypatch.setattr(time, "monotonic", lambda: 0.0)
    queue = Queue(engine, principal="me")
    run_script(database_url, "CREATE SCHEMA tenant;")
    migrate(database_url, schema="tenant")

    def call(schema, method, *args):
        with engine.begin() as connection:
            connection.exec_driver_sql(f"SET LOCAL search_path = {schema}")
            return getattr(queue.on(connection), method)(*args)

    call("tenant", "send", "default", {"n": "first"})
    call("public", "send_all", [Message("default", {}) for _ in range(102)])
    call("tenant", "send_all", [Message("default", {"n": "later"}) for _ in range(2)])
    assert len(call("public", "claim_batch", "w", 100)) == 100
    assert [call("tenant", "claim", "w").payload["n"] for _ in range(2)] == ["first", "later"]


@only_postgresql
@pytest.mark.parametrize("is_joined", [False, True], ids=["own transactions", "the caller's"])
def test_3_3_a_server_that_rounds_floats_changes_no_answer(engine, database_url, monkeypatch, is_joined):
    """With 15 digits, the time of the batch would be rounded up. The caller's own statements keep their setting."""
    run_script(database_url, f'ALTER DATABASE "{engine.url.database}" SET extra_float_digits = 0;')
    engine.dispose()
    monkeypatch.setattr(time, "monotonic", lambda: 0.0)
    queue, at = Queue(engine, principal="me"), 1_700_000_000.000006
    queue.send_all([Message("default", {}) for _ in range(110)])
    run_script(database_url, f"UPDATE tasks SET available_at = {at} WHERE number <= 105;")
    with engine.begin() as connection:
        tasks = queue.on(connection) if is_joined else queue
        claims = [*tasks.claim_batch("w", 100), tasks.claim("w"), tasks.claim("w")]
        assert {claim.available_at for claim in claims} == {tasks.task(claims[0].task_id).available_at} == {at}
        assert connection.exec_driver_sql("SHOW extra_float_digits").scalar() == "0"


@only_postgresql
def test_3_3_a_claim_of_several_queues_locks_only_what_it_takes(queue, engine, clock):
    """And the next one goes past these in order, however many they are."""
    for number, name in enumerate("aababbacab"):
        queue.send(name, {"n": number})
        clock.advance(number % 2)
    with engine.begin() as connection:
        assert [claim.payload["n"] for claim in queue.on(connection).claim_batch("w", 5, ["a", "b", "c"])] == [
            *range(5)
        ]
        batches = [queue.claim_batch("other", limit, ["c", "b", "a"]) for limit in (1, 2, 9)]
    assert [[claim.payload["n"] for claim in batch] for batch in batches] == [[5], [6, 7], [8, 9]]


@pytest.mark.slow
@pytest.mark.parametrize("delayed", [0, 1_001], ids=["few in time", "many in time"])
def test_3_6_the_order_holds_among_expired_tasks(queue, clock, delayed):
    """More have expired than the claims store."""
    places = [("a", 0), ("b", 0), ("paused", 9), ("other", 9), ("a", 0), ("b", 4)]
    for number, (name, priority) in enumerate(places):
        queue.send_all([Message("a", {}, expires_in=60) for _ in range(60)])
        queue.send(name, {"n": number}, priority=priority, expires_in=900 - 10 * number)
        clock.advance(1)
    queue.send_all([Message("a", {}, priority=9, delay=600) for _ in range(delayed + 1)])
    queue.pause("paused")
    clock.advance(60)
    batches = [queue.claim_batch("w", limit, ["a", "paused", "b"]) for limit in (2, 9, 1)]
    assert [[claim.payload["n"] for claim in batch] for batch in batches] == [[5, 0], [1, 4], []]


@pytest.mark.slow
@only_postgresql
def test_7_7_a_late_reply_is_passed_over_for_a_second_at_most(busy, database_url):
    claims = busy.claim_batch("w", 20)
    busy.send_all([Message("default", {}) for _ in range(85)])
    claims += busy.claim_batch("w", 85)
    busy.finish_batch([(claim, 1) for claim in claims])

    def claim_next():
        delivery = busy.claim_reply("d")
        return delivery and [claim.task_id for claim in claims].index(delivery.reply_id.removeprefix("reply:"))

    def commit_late(place):
        number = f"(SELECT number FROM inbox WHERE task_id = '{claims[place].task_id}')"
        run_script(database_url, f"UPDATE outbox SET available_at = 1 WHERE number = {number};")

    assert [claim_next() for _ in range(100)] == list(range(100))
    commit_late(104)
    assert claim_next() == 100
    busy.pass_a_second()
    assert [claim_next(), claim_next()] == [104, 101]
    commit_late(103)
    assert [claim_next() for _ in range(3)] == [102, 103, None]


@pytest.mark.slow
@only_sqlite
def test_9_20_only_early_statistics_of_the_queue_are_removed(queue, engine, database_url, monkeypatch):
    """Also if ANALYZE runs while the queue is open."""
    queue.send("default", {})
    script = PENDING.format(priority=0, available_at=1) + MANY
    run_script(database_url, script + "; CREATE TABLE orders (n); INSERT INTO orders VALUES (1); ANALYZE;")
    later = time.monotonic() + 10
    monkeypatch.setattr(time, "monotonic", lambda: later)
    queue.send("default", {})
    with engine.connect() as connection:
        analysed = set(connection.exec_driver_sql("SELECT tbl FROM sqlite_stat1").scalars())
    assert analysed == {"tasks", "orders", "recovery_version"}


def test_attempts_without_a_result_share_their_statements(queue, engine, clock, monkeypatch):
    """Each keeps its own reason, delay and count of attempts."""
    # Otherwise the number of batches depends on how fast the handlers end.
    monkeypatch.setattr("recovery.worker.execution.scheduler.GATHER_SECONDS", 5)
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


@pytest.mark.slow
def test_8_7_purge_has_no_statement_for_each_task(queue, engine, clock):
    def statements_to_purge(count):
        queue.send_all([Message("default", {}) for _ in range(count)])
        claims = queue.claim_batch("w", count)
        queue.finish_batch([(claim, 1) for claim in claims[count // 10 :]])
        for claim in claims[: count // 10]:
            queue.cancel(claim.task_id)
        clock.advance(2_592_000)
        with statements(engine) as sent:
            assert queue.purge() == count
        return len(sent)

    assert statements_to_purge(300) <= statements_to_purge(20) <= 30


@pytest.mark.slow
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


@pytest.mark.slow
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
        queue.send("default", {})
        assert Path(f"{file}-wal").stat().st_size <= 16 * 1024 * 1024
