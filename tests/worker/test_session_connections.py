"""The round trips that a function with a session saves on PostgreSQL: the ping, and restoring the settings."""

import itertools

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import sessionmaker

from benchmarks.harness.databases import Tables
from benchmarks.torture.proxy import relaying
from recovery import App
from recovery.storage.transactions import SHORT_PATHS_VARIABLE
from recovery.testing import run_claimable
from recovery.worker.sessions import checkouts
from tests.plugins.databases import only_postgresql
from tests.plugins.queues import LEASE_SECONDS
from tests.upgrade.samples import run_script

pytestmark = only_postgresql
PROCESS_ID = sa.text("SELECT pg_backend_pid()")
RECORD_SETTINGS = """
CREATE TABLE orders (id integer);
CREATE TABLE seen (source text, settings text);
CREATE FUNCTION record_settings() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    INSERT INTO seen SELECT TG_TABLE_NAME, concat_ws(' ', current_setting('enable_seqscan'),
        current_setting('enable_sort'), current_setting('plan_cache_mode'), current_setting('extra_float_digits'));
    RETURN NEW;
END $$;
CREATE CONSTRAINT TRIGGER at_commit AFTER INSERT ON orders INITIALLY DEFERRED
    FOR EACH ROW EXECUTE FUNCTION record_settings();
CREATE TRIGGER at_finish BEFORE INSERT ON outbox FOR EACH ROW EXECUTE FUNCTION record_settings();
"""


@pytest.fixture
def queue(open_queue, monkeypatch):
    monkeypatch.delenv(SHORT_PATHS_VARIABLE, raising=False)
    monkeypatch.setattr(checkouts, "TRUST_SECONDS", 600)  # However slow the machine is, the worker counts as busy.
    return open_queue(principal="shop")


@pytest.fixture
def app(plain_engine):
    app = App(session=sessionmaker(plain_engine))
    app.queue("default", slots=2)
    return app


@pytest.fixture
def kill_used_connection(queue, app, database_url):
    """A function that runs one task, and then ends the server's process of the connection that has committed it."""
    identify = app.task(lambda session: session.scalar(PROCESS_ID), name="identify", session=True)

    def kill():
        task_id = queue.send(identify.message()).task_id
        run_claimable(queue, app)
        run_script(database_url, f"SELECT pg_terminate_backend({queue.task(task_id).result}, 30000);")

    return kill


def states_after(queue, app, message):
    queue.send(message)
    return [outcome.state for outcome in run_claimable(queue, app)]


@pytest.mark.parametrize("declared_by", ["function", "sender"])
def test_4_26_a_dead_connection_can_cost_an_attempt_but_not_the_last(
    queue, app, clock, kill_used_connection, declared_by
):
    @app.task(session=True, max_attempts=2 if declared_by == "function" else 5)
    def confirm(session):
        session.execute(PROCESS_ID)

    kill_used_connection()
    message = confirm.message() if declared_by == "function" else confirm.using(max_attempts=2).message()
    assert states_after(queue, app, message) == ["pending"]
    kill_used_connection()
    clock.advance(LEASE_SECONDS)
    assert [(outcome.state, outcome.attempt) for outcome in run_claimable(queue, app)] == [("done", 2)]


def test_4_26_an_idle_worker_loses_no_attempt(queue, app, kill_used_connection, monkeypatch):
    kill_used_connection()
    monkeypatch.setattr(checkouts, "TRUST_SECONDS", 1e-6)
    assert states_after(queue, app, app.tasks["identify"].message()) == ["done"]


def test_4_26_after_one_lost_connection_the_others_are_tested(queue, app, plain_engine, kill_used_connection):
    with plain_engine.connect() as other:
        kill_used_connection()
        other.invalidate()
    assert states_after(queue, app, app.tasks["identify"].message()) == ["done"]


@pytest.mark.slow
def test_9_17_a_busy_session_adds_two_round_trips_to_its_transaction(queue, app, database_url):
    """BEGIN, the function's statement, the settings, the finish and COMMIT."""
    totals = []

    @app.task(session=True)
    def confirm(session):
        totals.append(relay.round_trips)
        session.execute(PROCESS_ID)

    queue.limit("default", running=1)  # The tasks must not overlap, although the worker has two slots.
    queue.send_all([confirm.message() for _ in range(20)])
    with relaying(Tables(database_url)) as relay:
        engine = sa.create_engine(relay.url.replace("postgresql:", "postgresql+psycopg:"))
        app.session = sessionmaker(engine)
        run_claimable(queue, app)
        engine.dispose()
    assert min(later - earlier for earlier, later in itertools.pairwise(totals)) == 5


@pytest.mark.parametrize("driver", ["psycopg", "psycopg2", "asyncpg"])
@pytest.mark.parametrize("has_expired", [False, True], ids=["short path", "declined"])
def test_9_18_a_deferred_trigger_sees_the_settings_of_the_application(
    queue, app, clock, database_url, plain_engine, driver, has_expired
):
    """The short path declines a task whose lease has expired. The general code must still have the queue's settings."""
    run_script(database_url, RECORD_SETTINGS)
    url = sa.make_url(database_url).set(drivername=f"postgresql+{driver}")

    def confirm(session):
        session.execute(sa.text("SET LOCAL enable_sort = off"))
        session.execute(sa.text("SET LOCAL extra_float_digits = 0"))
        session.execute(sa.text("INSERT INTO orders VALUES (7)"))
        clock.advance(LEASE_SECONDS * has_expired)

    async def confirm_async(session):
        await session.run_sync(confirm)

    if driver == "asyncpg":
        function = app.task(confirm_async, session=async_sessionmaker(create_async_engine(url, poolclass=sa.NullPool)))
    else:
        function = app.task(confirm, session=sessionmaker(sa.create_engine(url, poolclass=sa.NullPool)))
    assert states_after(queue, app, function.message()) == ["done"]
    with plain_engine.connect() as connection:
        seen = dict(connection.exec_driver_sql("SELECT * FROM seen").all())
    assert seen == {"outbox": "off off force_generic_plan 3", "orders": "on off auto 0"}
