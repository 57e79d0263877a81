"""With one slot, a function's session also claims the next task (clause 4.26)."""

import threading
import time
from contextlib import contextmanager

import psycopg
import pytest
import sqlalchemy as sa

from recovery.model.states import PAYLOAD_UNREADABLE
from recovery.repositories.sql.tasks.claims import ClaimSql
from recovery.storage.callers.savepoints import Savepoints
from recovery.testing import sent
from recovery.worker import Worker
from tests.migrations.samples import run_script
from tests.plugins.commands import wait_for
from tests.plugins.databases import only_postgresql
from tests.worker.sessions.shop import Point, plain
from tests.worker.sessions.shop import shop as shop

pytestmark = plain
COUNT = 24
WARM = 12
"""By this task, psycopg has prepared the worker's statements."""
REFUSE_CLAIMS = """
CREATE FUNCTION refuse_claim() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    RAISE 'refused' USING ERRCODE = current_setting('shop.refusal');
END $$;
CREATE TRIGGER refuse_claim BEFORE UPDATE ON tasks FOR EACH ROW
    WHEN (NEW.state = 'running' AND current_setting('shop.refusal', true) <> '') EXECUTE FUNCTION refuse_claim();
"""


@pytest.fixture
def clock():
    """A worker with a manual clock never claims in a session."""


@pytest.fixture(autouse=True)
def _no_polls(monkeypatch):
    """A poll takes a regular exchange, which would make the tests depend on their speed."""
    monkeypatch.setattr("recovery.worker.execution.scheduler.PAUSE_SECONDS", 600)


def work(shop, during=lambda session: None, **options):
    """Run a backlog, and call `during` in one task. Return the outcomes, and the tasks that a session has claimed."""
    claimed_in_session = []
    outcomes = []

    @shop.task(claim=True, max_attempts=1)
    def reward(session, claim, order_id: int):
        session.add(Point(order_id=order_id))
        sa.event.listen(session.connection(), "commit", note_claim)
        if order_id == WARM:
            during(session)

    def note_claim(connection):
        running = shop.queue.on(connection).tasks(state="running")
        claimed_in_session.extend(task.payload["order_id"] for task in running)

    shop.queue.send_all(map(reward.message, range(COUNT)))
    shop.worker = Worker(shop.queue, shop.app, report=outcomes.append)
    shop.worker.run(drain=True, **options)
    return [outcome.state for outcome in outcomes], claimed_in_session


@pytest.mark.slow
def test_4_26_the_next_task_is_claimed_with_the_commit(shop):
    states, claimed = work(shop)
    assert (states, shop.points()) == (["done"] * COUNT, list(range(COUNT)))
    assert set(range(WARM, COUNT)) <= set(claimed)


@pytest.mark.slow
def test_4_26_a_session_whose_commits_are_not_durable_claims_nothing(shop, backend):
    setting = "PRAGMA synchronous = NORMAL" if backend == "sqlite" else "SET synchronous_commit = off"

    @sa.event.listens_for(shop.engine, "connect")
    def relax(driver, _record):
        driver.cursor().execute(setting)
        driver.commit()

    shop.engine.dispose()
    assert work(shop) == (["done"] * COUNT, [])


@pytest.mark.slow
@only_postgresql
def test_9_17_nothing_is_prepared_on_a_connection_with_client_cursors(shop):
    shop.engine.dispose()
    sa.event.listen(shop.engine, "connect", lambda driver, _: setattr(driver, "cursor_factory", psycopg.ClientCursor))
    counts = []
    work(shop, lambda session: counts.append(session.scalar(sa.text("SELECT count(*) FROM pg_prepared_statements"))))
    assert counts == [0]


@pytest.mark.slow
def test_4_26_a_claim_that_fails_costs_no_attempt(shop, monkeypatch):
    """This is the claim in a savepoint, which a task uses if it has sent a message, for example."""
    monkeypatch.setattr(Savepoints, "write_at_once", lambda *_: None)
    lock_more = ClaimSql._lock_more

    def fail_in_session(repository, *arguments):
        if repository.connection.engine is shop.engine:
            repository.connection.exec_driver_sql("SELECT * FROM missing")
        return lock_more(repository, *arguments)

    states, claimed = work(shop, lambda _: monkeypatch.setattr(ClaimSql, "_lock_more", fail_in_session))
    assert (states, shop.points()) == (["done"] * COUNT, list(range(COUNT)))
    assert max(claimed) == WARM


@pytest.mark.slow
@only_postgresql
@pytest.mark.parametrize("error", ["insufficient_privilege", "lock_not_available", "deadlock_detected"])
def test_4_26_a_claim_that_fails_in_a_stored_function_costs_no_attempt(shop, database_url, error):
    run_script(database_url, REFUSE_CLAIMS)
    states, claimed = work(shop, lambda session: session.execute(sa.text(f"SET LOCAL shop.refusal = {error}")))
    assert (states, shop.points()) == (["done"] * COUNT, list(range(COUNT)))
    assert WARM in claimed
    assert WARM + 1 not in claimed


@pytest.mark.parametrize("payload", ["{", "[" * 200_000 + "]" * 200_000], ids=["corrupt", "too deep for Python"])
def test_4_26_a_next_task_with_an_unreadable_payload_fails_at_once(shop, payload):
    @shop.task(max_attempts=1)
    def reward(session, order_id: int):
        session.add(Point(order_id=order_id))

    damaged = shop.queue.send_all(map(reward.message, range(COUNT)))[WARM].task_id
    change = sa.text("UPDATE inbox SET payload = :payload WHERE task_id = :task_id")
    with shop.engine.begin() as connection:
        connection.execute(change, {"payload": payload, "task_id": damaged})
    Worker(shop.queue, shop.app).run(drain=True)
    assert shop.points() == [order_id for order_id in range(COUNT) if order_id != WARM]
    assert shop.queue.task(damaged).reason == PAYLOAD_UNREADABLE


@pytest.mark.slow
@pytest.mark.parametrize("event", ["commit", "after_commit"])
def test_4_26_the_next_task_runs_once_after_an_error_at_the_commit(shop, event):
    def fail(session):
        sa.event.listen(session.connection() if event == "commit" else session, event, lambda _: 1 / 0)

    states, claimed = work(shop, fail)
    failed = [WARM] if event == "commit" else []
    assert [order_id for order_id, state in enumerate(states) if state != "done"] == failed
    assert sorted(shop.points()) == [order_id for order_id in range(COUNT) if order_id not in failed]
    assert (WARM + 1 in claimed) == (event == "commit")


@pytest.mark.slow
def test_4_26_a_cancelled_task_claims_nothing(shop):
    states, _ = work(shop, lambda _: shop.queue.cancel(shop.queue.tasks(state="running")[0].task_id))
    assert states == ["done"] * WARM + ["lost"] + ["done"] * (COUNT - WARM - 1)
    assert {task.attempts for task in sent(shop.queue)} == {1}


@pytest.mark.slow
def test_4_26_a_task_that_a_listener_cancels_does_not_start(shop):
    def cancel_next(_session):
        shop.queue.cancel(sent(shop.queue)[WARM + 1].task_id)

    states, _ = work(shop, lambda session: sa.event.listen(session, "after_commit", cancel_next))
    assert (states, sent(shop.queue)[WARM + 1].attempts) == (["done"] * (COUNT - 1), 0)


@pytest.mark.slow
def test_4_26_a_task_that_an_around_hook_cancels_does_not_start(shop):
    is_due = threading.Event()

    @shop.app.around
    @contextmanager
    def around():
        yield
        if is_due.is_set():
            shop.queue.cancel(sent(shop.queue)[WARM + 1].task_id)

    assert work(shop, lambda _: is_due.set())[0] == ["done"] * (COUNT - 1)


@pytest.mark.slow
def test_4_26_a_stop_releases_the_next_task(shop):
    states, claimed = work(
        shop, lambda session: sa.event.listen(session.connection(), "commit", lambda _: shop.worker.stop())
    )
    assert (states, claimed[-1]) == (["done"] * (WARM + 1), WARM + 1)
    assert {(task.state, task.attempts) for task in sent(shop.queue)[WARM + 1 :]} == {("pending", 0)}


@pytest.mark.slow
@pytest.mark.parametrize("blocker", ["commit", "around"])
def test_4_26_the_next_task_is_released_while_other_code_blocks(shop, blocker):
    is_blocking = threading.Event()
    was_released = []

    def wait_for_release(*_):
        wait_for(lambda: sent(shop.queue)[WARM + 1].state == "pending")
        was_released.append(sent(shop.queue)[WARM + 1].fence == 1)

    @shop.app.around
    @contextmanager
    def around():
        yield
        if is_blocking.is_set():
            is_blocking.clear()
            wait_for_release()

    def block(session):
        is_blocking.set()
        if blocker == "commit":  # The keeper looks while the claim is not committed.
            sa.event.listen(session.connection(), blocker, lambda _: time.sleep(1.5))  # Longer than the claim is held.

    states, _ = work(shop, block)
    assert (states, was_released) == (["done"] * COUNT, [True])
    assert shop.points() == list(range(COUNT))
