"""Neither the settings of a session (9.18) nor the caller's driver (10.1) change an answer."""

import asyncio

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine

from recovery import (
    App,
    Busy,
    Misconfigured,
    PayloadCollision,
    Queue,
    ReadOnly,
    SchemaMismatch,
    StatementFailed,
    TaskRepository,
    Unavailable,
    migrate,
)
from tests.migrations import samples
from tests.plugins.databases import only_postgresql

pytestmark = only_postgresql
each_driver = pytest.mark.parametrize("driver", ["psycopg", "psycopg2", "asyncpg"])
DEADLINE = 4_000_000_000.1234567


def on_connection(url, driver, scenario):
    """Call `scenario` with a connection of an application's engine."""
    url = sa.make_url(url).set(drivername=f"postgresql+{driver}")

    async def main():
        async with create_async_engine(url, poolclass=sa.NullPool).connect() as connection:
            await connection.begin()
            await connection.run_sync(scenario)

    if driver == "asyncpg":
        asyncio.run(main())
    else:
        with sa.create_engine(url, poolclass=sa.NullPool).connect() as connection:
            connection.begin()
            scenario(connection)


@each_driver
def test_9_18_times_are_not_rounded(database_url, driver):
    """Also in the caller's transaction, which keeps its setting."""
    name = sa.make_url(database_url).database
    samples.run_script(database_url, f'ALTER DATABASE "{name}" SET extra_float_digits = 0;')

    def scenario(connection):
        assert queue.on(connection).task(task_id).deadline == DEADLINE
        assert connection.exec_driver_sql("SHOW extra_float_digits").scalar() == "0"

    with Queue.open(database_url, principal="me") as queue:
        task_id = queue.send("default", {}, deadline=DEADLINE).task_id
        assert queue.task(task_id).deadline == DEADLINE
        on_connection(database_url, driver, scenario)


@pytest.mark.slow
@pytest.mark.parametrize("lazy", [False, True])
def test_9_18_the_tables_of_each_tenant_are_checked(database_url, engine, lazy):
    migrate(database_url, schema="behind")
    with Queue.open(database_url, principal="me", lazy=lazy) as queue, engine.begin() as connection:
        connection.exec_driver_sql(f"UPDATE behind.{queue.settings.tables.version.name} SET version_num = '0016'")
        queue.on(connection).send("default", {})
        connection.exec_driver_sql("SET LOCAL search_path = behind")
        with pytest.raises(SchemaMismatch, match="revision 0016"):
            queue.on(connection).send("default", {})


@pytest.mark.slow
@each_driver
def test_10_1_errors_of_each_driver(database_url, engine, driver):
    def scenario(connection):
        inside = queue.on(connection)
        for setting, error in {
            "transaction_read_only = on": ReadOnly,
            "search_path = pg_catalog": SchemaMismatch,
            "role = pg_read_all_data": Misconfigured,
            "lock_timeout = 1": Busy,
        }.items():
            savepoint = connection.begin_nested()
            connection.exec_driver_sql(f"SET LOCAL {setting}")
            with pytest.raises(error):
                inside.cancel(task_id)
            savepoint.rollback()
        process = connection.exec_driver_sql("SELECT pg_backend_pid()").scalar()
        other.exec_driver_sql(f"SELECT pg_terminate_backend({process}, 60000)")
        with pytest.raises(Unavailable):
            inside.cancel(task_id)

    with Queue.open(database_url, principal="me") as queue, engine.begin() as other:
        task_id = queue.send("default", {}).task_id
        other.exec_driver_sql("SELECT 1 FROM tasks FOR UPDATE")
        on_connection(database_url, driver, scenario)


@pytest.mark.slow
@each_driver
def test_10_1_a_locked_key_is_passed_over_on_each_driver(database_url, engine, clock, driver):
    """The short wait for it ends in an error of the driver, which must not keep other lost tasks from ending."""

    def scenario(connection):
        assert queue.on(connection).claim("w").payload == {"is_new": True}
        assert connection.exec_driver_sql("SELECT key FROM tasks WHERE state = 'failed'").scalars().all() == [None]

    with Queue.open(database_url, principal="me", clock=clock) as queue, engine.begin() as other:
        for key in ("k", None):
            queue.send("default", {}, key=key, max_attempts=1)
            queue.claim("lost")
        clock.advance(queue.settings.lease_seconds + 1)
        queue.send("default", {"is_new": True})
        other.exec_driver_sql("SELECT 1 FROM task_keys FOR UPDATE")
        on_connection(database_url, driver, scenario)


@pytest.mark.slow
@each_driver
def test_9_1_each_driver_names_the_view_that_is_in_the_way(empty_url, driver):
    samples.load("0.1.0-schema-0002", empty_url)
    samples.run_script(empty_url, "CREATE VIEW backlog AS SELECT task_id FROM tasks")
    with pytest.raises(Misconfigured, match="view backlog"):
        on_connection(empty_url, driver, migrate)


@each_driver
def test_10_1_a_transaction_that_the_caller_has_aborted(database_url, queue, driver):
    def scenario(connection):
        inside = queue.on(connection)
        with pytest.raises(sa.exc.DBAPIError):
            connection.exec_driver_sql("SELECT 1 / 0")
        for methods in (inside, TaskRepository(connection)):
            with pytest.raises(StatementFailed, match=r"An earlier statement .* Roll back"):
                methods.claim("w")

    on_connection(database_url, driver, scenario)


@pytest.mark.slow
@pytest.mark.parametrize("driver", ["psycopg", "asyncpg"])
def test_10_1_gathered_sends_on_one_session_take_turns(database_url, queue, driver):
    engine = create_async_engine(sa.make_url(database_url).set(drivername=f"postgresql+{driver}"))
    sessions = async_sessionmaker(engine)
    app = App(session=sessions, principal="shop")
    mail = app.task(lambda order: None, name="mail")

    async def main():
        for _ in range(2):
            async with sessions.begin() as session:
                await asyncio.gather(*(mail.on(session).send(order) for order in range(3)))
        async with sessions() as session:
            with pytest.raises(PayloadCollision):
                await asyncio.gather(
                    *(mail.using(message_id=name).on(session).send(n) for n, name in enumerate("aabc"))
                )
            await session.rollback()
            assert len(asyncio.all_tasks()) == 1
        async with sessions() as holder:
            await mail.using(key="ann").on(holder).send(0)
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0.5), sessions.begin() as session:
                    await asyncio.gather(*(mail.using(key="ann").on(session).send(order) for order in range(3)))
        await engine.dispose()

    asyncio.run(main())
    assert len(queue.tasks()) == 6
