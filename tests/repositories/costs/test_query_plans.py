"""In large tables every method finds its rows by an index, whatever the database believes about the tables."""

from __future__ import annotations

import contextlib
import re
from types import SimpleNamespace

import pytest
import sqlalchemy as sa

from recovery import App, Message, Queue, Receipt, ReceiptRepository, Receiver
from recovery.model.access.webhooks import Event
from recovery.model.exchange import Action, Exchange, Update
from recovery.testing import run_claimable
from recovery.worker.dispatcher import Dispatcher
from tests.migrations.samples import run_script
from tests.plugins.databases import only_postgresql
from tests.plugins.queues import AUTH, SETTINGS, envelope
from tests.plugins.steps import attention
from tests.repositories.costs.large_tables import NUMBERS, ROWS, analyse, analyse_emptied, fill, rows_read
from tests.repositories.costs.large_tables import engine as engine

pytestmark = pytest.mark.fresh_database


def work(queue, slots):
    app = App()
    app.handler("default", slots=slots)(lambda _: None)
    return run_claimable(queue, app)


def call_everything(queue, name):
    """Send, claim, end and deliver some messages, also when there is nothing to claim."""
    for number in range(8):
        queue.receive(envelope(f"{name} {number}"), AUTH)
        queue.receive(envelope(f"{name} {number}"), AUTH)
    queue.finish(queue.renew(queue.finish_and_claim(queue.claim("w"), 1)), 1)
    queue.fail(queue.claim("w"), "no")
    queue.release(queue.resume(queue.claim("w")))
    queue.cancel(queue.claim("w").task_id)
    queue.finish_batch([(claim, 1) for claim in queue.claim_batch("w", 10)])
    assert queue.claim("w") is None
    for slots in (1, 3):
        queue.receive_all([envelope(f"{name} {slots} {number}") for number in range(3)], AUTH)
        assert len(work(queue, slots)) == 3
    queue.settle(queue.claim_reply("d", ["agent-b", "agent-a"]), delivered=True)
    while delivery := queue.claim_reply("d"):
        queue.settle(queue.renew_reply(delivery), delivered=True)
        # Often enough for PostgreSQL to keep its plans.
        for look_up in (queue.explain, queue.task, queue.logs, lambda task_id: queue.wait(task_id, 0)):
            look_up(delivery.reply_id.removeprefix("reply:"))
        queue.reconcile()


@pytest.mark.slow
@pytest.mark.parametrize("analysed", ["never", "when empty", "when full"])
def test_every_method_uses_its_indexes(backend, engine, clock, analysed):
    """Also by plans that were made for empty tables, and with the statistics of empty tables."""
    queue = Queue(engine, **SETTINGS, clock=clock)
    if analysed == "when empty":
        analyse(engine)
    call_everything(queue, "before")
    fill(engine)
    if analysed == "when full":
        analyse(engine)
    listen = {"sqlite": full_scans, "postgresql": rows_read}[backend]
    with listen(engine) as scans:
        call_everything(queue, "after")
    assert not scans


@pytest.mark.slow
@only_postgresql
def test_compiled_statements_use_their_indexes(engine, open_queue):
    """On the queue's own connections, which have prepared them for empty tables."""
    queue = open_queue()
    analyse(engine)
    call_everything(queue, "before")
    fill(engine)
    with rows_read(queue.engine) as scans:
        call_everything(queue, "after")
    assert not scans


@pytest.mark.slow
@only_postgresql
@pytest.mark.parametrize("analysed", ["tasks", "inbox"])
def test_indexes_after_autovacuum_during_a_large_insert(engine, database_url, clock, analysed):
    """The statistics then say that a table has many pages and no rows. Rows are still found by their keys.

    A claim may sort the open tasks in that state, until autovacuum has looked again.
    """
    queue = Queue(engine, **SETTINGS, clock=clock)
    queue.receive_all([envelope(str(number)) for number in range(9)], AUTH)
    claims = queue.claim_batch("w", 8)
    last = queue.claim("w")
    sa.event.listen(engine, "commit", lambda _: run_script(database_url, f"ANALYZE {analysed}"), once=True)
    fill(engine)
    with rows_read(engine) as scans:
        queue.finish_batch([(claim, 1) for claim in claims])
        queue.runtime.exchange(Exchange("w", [Update(last, Action.FINISH)], numbers={last.task_id: 9}))
        queue.reconcile()
    assert not scans


@pytest.mark.slow
@only_postgresql
def test_9_20_indexes_after_autovacuum_has_found_only_deleted_rows(engine, clock):
    """Tasks, replies and a webhook's duplicates are found by index when the tables have grown again."""
    queue = Queue(engine, **SETTINGS, clock=clock)
    webhook = queue.create_webhook("github", kind="github", to="pushes")
    analyse_emptied(engine)
    fill(engine)
    with rows_read(engine) as scans:
        call_everything(queue, "after")
        acks = [queue.runtime.receive_event(webhook, Event(name, "push", {}, "digest", ())) for name in ("a", "b")]
    assert [ack.duplicate for ack in acks] == [False, True]
    assert not scans


@pytest.mark.slow
@only_postgresql
def test_9_20_a_batch_arrives_in_a_table_that_was_analysed_without_open_tasks(engine, database_url, clock):
    """Every partial index then looks empty. The one on deadlines looks cheapest, because they rise with the rows."""
    fill(engine)
    run_script(
        database_url,
        "DELETE FROM outbox;"
        "UPDATE tasks SET state = 'done', ended_at = 1, lease_until = NULL, deadline = number; ANALYZE;",
    )
    queue = Queue(engine, **SETTINGS, clock=clock)
    queue.limit("default", running=20)
    queue.receive_all([envelope(str(number)) for number in range(2000)], AUTH)
    with rows_read(engine) as scans:
        queue.finish(queue.claim("w"), 1)
        queue.finish(queue.claim("w", ["default", "other"]), 1)
    assert not scans


@pytest.mark.slow
@only_postgresql
def test_9_20_purging_a_request_reads_only_its_tasks(engine, database_url, clock):
    queue = Queue(engine, **SETTINGS, clock=clock, principal="firm")
    queue.send("default", {"is_first": True}, reply_to=None)
    run_claimable(queue, lambda payload, task: task.call("default", {}) if payload else None)
    fill(engine)
    run_script(database_url, "DELETE FROM outbox WHERE number > 2; DELETE FROM tasks WHERE number > 2;")
    clock.advance(100 * 86400)
    with rows_read(engine) as scans:
        queue.purge()
    assert not queue.tasks()
    assert not scans


@pytest.mark.slow
@pytest.mark.parametrize("analysed", ["when empty", "when full"])
def test_12_2_a_long_line_is_not_read(backend, engine, database_url, clock, analysed):
    """Neither its blocked tasks nor those that have ended, even if the whole table has one key."""
    queue = Queue(engine, **SETTINGS, clock=clock)
    if analysed == "when empty":
        analyse(engine)
    queue.receive(envelope("holder", key="k"), AUTH)
    fill(engine)
    run_script(
        database_url,
        "UPDATE tasks SET key = 'k', lease_until = NULL, ended_at = CASE WHEN number < 1005000 THEN 1 END,"
        " state = CASE WHEN number < 1005000 THEN 'done' ELSE 'blocked' END WHERE number > 1;",
    )
    if analysed == "when full":
        analyse(engine)
    with rows_read(engine) if backend == "postgresql" else long_statements(engine) as scans:
        queue.receive(envelope("skipped", key="k", if_open="skip"), AUTH)
        queue.finish(queue.claim("w"), 1)
    assert (bool(scans), queue.task("task 1005000").state) == (False, "pending")


@pytest.mark.slow
@pytest.mark.parametrize("analysed", ["when empty", "when full"])
def test_a_worker_reads_no_task_that_waits(backend, engine, database_url, clock, analysed):
    """Suspended, asked and blocked tasks of its queue cost it nothing."""
    queue = Queue(engine, **SETTINGS, clock=clock)
    if analysed == "when empty":
        analyse(engine)
    fill(engine)
    run_script(
        database_url,
        "DELETE FROM outbox; UPDATE tasks SET lease_until = NULL, ended_at = NULL,"
        " state = CASE state WHEN 'done' THEN 'suspended' WHEN 'running' THEN 'asked' ELSE 'blocked' END;",
    )
    if analysed == "when full":
        analyse(engine)
    queue.receive_all([envelope(str(number)) for number in range(4)], AUTH)
    with rows_read(engine) if backend == "postgresql" else long_statements(engine) as scans:
        assert len(work(queue, slots=3)) == 4
    assert not scans


@pytest.mark.slow
def test_8_14_the_overview_reads_no_finished_work(backend, engine, database_url, clock):
    """Neither tasks that are done, nor replies that were delivered or that nobody collects."""
    fill(engine)
    run_script(
        database_url,
        "UPDATE tasks SET state = 'done', ended_at = 1, lease_until = NULL;"
        "DELETE FROM outbox WHERE state = 'sending';"
        "UPDATE outbox SET recipient = 'nobody', available_at = 1 WHERE state = 'pending';",
    )
    queue = Queue(engine, **SETTINGS, clock=clock)
    queue.receive(envelope("late", deadline=1), AUTH)
    if backend == "postgresql":
        analyse(engine)
    with rows_read(engine) if backend == "postgresql" else long_statements(engine) as scans:
        assert [concern.kind for concern in queue.overview().attention] == ["expired"]
    assert not scans


@pytest.mark.slow
@pytest.mark.parametrize("analysed", ["when empty", "when full"])
def test_14_15_notices_and_schedules_read_no_finished_work(backend, engine, database_url, clock, analysed):
    """Neither tasks that are done, nor the notices of earlier questions."""
    queue = Queue(engine, **SETTINGS, clock=clock, principal="firm")
    if analysed == "when empty":
        analyse(engine)
    fill(engine)
    run_script(
        database_url,
        "UPDATE tasks SET state = 'done', ended_at = 1, lease_until = NULL;"
        "UPDATE outbox SET state = 'sent', ended_at = 1, lease_until = NULL;"
        "INSERT INTO question_notices (number, asked_at, recipient, state, available_at, fence, ended_at)"
        " SELECT number, 0, 'boss', 'sent', 0, 1, 1 FROM tasks;",
    )
    if analysed == "when full":
        analyse(engine)
    queue.add_schedule("minutely", "* * * * *", Message("request", {}))
    clock.advance(60)
    queue.fire_schedules()
    run_claimable(queue, lambda payload, task: task.ask("boss", "Go?"), queues=["request"])
    clock.advance(300)
    with rows_read(engine) if backend == "postgresql" else long_statements(engine) as scans:
        queue.fire_schedules()
        assert attention(queue) == {"questions": 1, "notices_stalled": 1, "schedules_asking": 1}
        chat = SimpleNamespace(accept=lambda notice_id, _: Receipt("stored", notice_id, duplicate=False))
        Dispatcher(queue, chat, recipients=["boss"], questions=True).run(drain=True)
        assert queue.explain(queue.schedules()[0].question).notice.state == "sent"
    assert not scans


@pytest.mark.slow
def test_9_20_a_duplicate_is_found_by_its_index(backend, engine, database_url, clock):
    """Also by a plan that dates from when the tables were small."""
    queue = Queue(engine, **SETTINGS, clock=clock)
    receiver = Receiver(engine)

    def store(name):
        with engine.begin() as connection:
            queue.on(connection).receive(envelope(name), AUTH)
            ReceiptRepository(connection).accept(name, "{}", lambda *_: None)
        receiver.accept(name, "{}")

    store("first")
    analyse(engine)
    for number in range(30):
        store(str(number // 2))
    fill(engine)
    run_script(
        database_url,
        "INSERT INTO receipts (reply_id, content_hash, payload, received_at)"
        f" SELECT 'reply ' || n, '', '', 0 FROM {NUMBERS[backend].replace(':last', str(1_000_000 + ROWS))};",
    )
    with rows_read(engine) if backend == "postgresql" else long_statements(engine) as scans:
        store("last")
        store("last")
    assert not scans


@contextlib.contextmanager
def full_scans(engine):
    """Collect the tables that SQLite reads from one end to the other."""
    found, statements = set(), {}

    def keep(connection, cursor, statement, parameters, *_):
        statements[statement] = parameters[0] if isinstance(parameters, list) else parameters

    sa.event.listen(engine, "before_cursor_execute", keep)
    yield found
    sa.event.remove(engine, "before_cursor_execute", keep)
    with engine.connect() as connection:
        for statement, parameters in statements.items():
            plan = connection.exec_driver_sql(f"EXPLAIN QUERY PLAN {statement}", parameters)
            found.update(re.findall(r"SCAN (?:inbox|tasks|outbox|journal)\b.*", "\n".join(row.detail for row in plan)))
    found.discard("SCAN tasks USING COVERING INDEX ix_tasks_parked")  # The sweep looks at every suspended task.


@contextlib.contextmanager
def long_statements(engine):
    """Collect an item whenever a statement of SQLite has taken thousands of steps."""
    steps = []
    with engine.connect() as connection:
        connection.connection.driver_connection.set_progress_handler(lambda: steps.append(1), ROWS // 3)
    yield steps
