"""The round trips that a function with a session saves on PostgreSQL: the ping, and restoring the settings."""

import itertools

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import sessionmaker

from recovery import App
from recovery.storage.transactions import SHORT_PATHS_VARIABLE
from recovery.testing import run_claimable
from recovery.worker.sessions import checkouts
from tests.migrations.samples import run_script
from tests.plugins.databases import only_postgresql
from tests.plugins.queues import LEASE_SECONDS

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
def state_on_dead_connection(queue, app, database_url):
    """A function that runs two tasks in a row. The connection that has committed the first dies before the second."""

    def run(meanwhile=lambda: None, using=None, **options):
        @app.task(session=True)
        def identify(session):
            confirm.using(**using or {}).send(session.scalar(PROCESS_ID))

        @app.task(session=True, **options)
        def confirm(session, process_id):
            run_script(database_url, f"SELECT pg_terminate_backend({process_id}, 30000);")
            meanwhile()
            session.execute(PROCESS_ID)

        app.queue("default", slots=1)
        return states_after(queue, app, identify.message())[1]

    return run


def states_after(queue, app, message):
    queue.send(message)
    return [outcome.state for outcome in run_claimable(queue, app)]


def test_4_26_a_busy_workers_dead_connection_can_cost_an_attempt(state_on_dead_connection):
    assert state_on_dead_connection() == "pending"


@pytest.mark.parametrize(
    "options",
    [{"max_attempts": 1}, {"using": {"max_attempts": 1}}, {"permanent": Exception}, {"expires_in": 30, "backoff": 60}],
    ids=["function", "sender", "permanent", "deadline"],
)
def test_4_26_a_dead_connection_never_costs_the_last_attempt(state_on_dead_connection, options):
    assert state_on_dead_connection(**options) == "done"


def test_4_26_an_idle_worker_loses_no_attempt(state_on_dead_connection, monkeypatch):
    monkeypatch.setattr(checkouts, "TRUST_SECONDS", 1e-6)
    assert state_on_dead_connection() == "done"


def test_4_26_after_one_lost_connection_the_others_are_tested(plain_engine, state_on_dead_connection):
    with plain_engine.connect() as other:
        assert state_on_dead_connection(other.invalidate) == "done"


def test_4_26_a_new_worker_tests_the_connections_of_an_earlier_one(queue, app, database_url):
    """In a test, each `run_claimable` has its own event loop, whose end makes asyncpg's connections unusable."""
    identify = app.task(lambda session: session.scalar(PROCESS_ID), name="identify", session=True)
    states_after(queue, app, identify.message())
    run_script(database_url, f"SELECT pg_terminate_backend({queue.tasks()[0].result}, 30000);")
    assert states_after(queue, app, identify.message()) == ["done"]


@pytest.mark.slow
def test_9_17_a_busy_session_adds_one_round_trip_to_its_transaction(queue, app, database_url):
    """BEGIN, the function's statement, the finish and COMMIT."""
    from benchmarks.harness.databases import Tables
    from benchmarks.torture.proxy import relaying  # Windows cannot import it.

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
    assert min(later - earlier for earlier, later in itertools.pairwise(totals)) == 4


@pytest.mark.slow
@pytest.mark.parametrize("driver", ["psycopg", "psycopg2", "asyncpg"])
@pytest.mark.parametrize("has_expired", [False, True], ids=["short path", "declined"])
@pytest.mark.parametrize("digits", [0, 3], ids=["statement", "stored function"])
def test_9_18_a_deferred_trigger_sees_the_settings_of_the_application(
    queue, app, clock, database_url, plain_engine, driver, has_expired, digits
):
    """The short path declines a task whose lease has expired. The general code must still have the queue's settings."""
    run_script(database_url, RECORD_SETTINGS)
    url = sa.make_url(database_url).set(drivername=f"postgresql+{driver}")

    def confirm(session):
        session.execute(sa.text("SET LOCAL enable_sort = off"))
        session.execute(sa.text(f"SET LOCAL extra_float_digits = {digits}"))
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
    assert seen == {"outbox": "off off force_generic_plan 3", "orders": f"on off auto {digits}"}
