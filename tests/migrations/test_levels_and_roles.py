"""`migrate` at any isolation level of PostgreSQL, and under a role that does not own the tables (9.1)."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import sqlalchemy as sa

from recovery import Busy, Misconfigured, alembic_upgrade, migrate, prepare_engine
from recovery.storage.schema import VERSION
from tests.migrations import samples
from tests.migrations.engines import in_revision, plain_engine, table_names
from tests.plugins.commands import PATIENCE_SECONDS
from tests.plugins.databases import only_postgresql

pytestmark = [only_postgresql, pytest.mark.slow]
each_start = pytest.mark.parametrize("start", [None, "0025"], ids=["new tables", "old tables"])


def create(url, revision):
    if revision is not None:
        with in_revision(url):
            alembic_upgrade(revision)


def engine_at_a_higher_level(url, kind):
    driver = "postgresql+psycopg2" if kind == "psycopg2" else "postgresql+psycopg"
    level = {"default of the server": None, "autocommit": "AUTOCOMMIT"}.get(kind, "REPEATABLE READ")
    engine = sa.create_engine(
        sa.make_url(url).set(drivername=driver),
        connect_args={"options": "-c default_transaction_isolation=serializable"},
        **({"isolation_level": level} if level else {}),
    )
    if kind == "listener":
        sa.event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("SELECT 1"))
    if kind == "listener for statements":
        sa.event.listen(engine, "before_cursor_execute", lambda _, cursor, *__: cursor.execute("SELECT 1"))
    return prepare_engine(engine) if kind == "prepared" else engine


def level_of(engine):
    with engine.connect() as connection:
        return connection.exec_driver_sql("SHOW transaction_isolation").scalar()


def migrate_together(url, kind):
    together = threading.Barrier(3, timeout=PATIENCE_SECONDS)

    def start_up(_):
        engine = engine_at_a_higher_level(url, kind)
        try:
            level = level_of(engine)
            together.wait()
            assert migrate(engine) == VERSION
            assert level_of(engine) == level != "read committed"
        finally:
            engine.dispose()

    with ThreadPoolExecutor(3) as pool:
        list(pool.map(start_up, range(3)))


@each_start
@pytest.mark.parametrize(
    "kind",
    ["psycopg", "psycopg2", "prepared", "default of the server", "autocommit", "listener", "listener for statements"],
)
def test_9_1_engines_at_any_level_migrate_together_and_keep_it(empty_url, kind, start):
    create(empty_url, start)
    migrate_together(empty_url, kind)


@pytest.mark.release(part="soaks")
@pytest.mark.timeout(900)
def test_9_1_a_hundred_races_of_engines_at_a_higher_level(new_database):
    for number in range(100):
        url = new_database()
        create(url, "0025" if number % 2 else None)
        migrate_together(url, ("psycopg", "listener", "listener for statements")[number % 3])


@each_start
@pytest.mark.parametrize("schema", [None, "jobs"])
@pytest.mark.parametrize("level", ["REPEATABLE READ", "SERIALIZABLE"])
def test_9_1_a_snapshot_that_hides_a_migration_has_to_be_rolled_back(empty_url, level, schema, start):
    if start is not None:
        with in_revision(empty_url):
            alembic_upgrade(start, schema=schema)
    with plain_engine(empty_url, isolation_level=level).connect() as connection:
        connection.exec_driver_sql("SELECT to_regclass('recovery_version')")
        migrate(empty_url, schema=schema)
        with pytest.raises(Busy, match="Roll back, then run the migration again") as raised:
            migrate(connection, schema=schema)
        assert "table_prefix" not in str(raised.value)
        connection.rollback()
        with connection.begin():
            assert migrate(connection, schema=schema) == VERSION


@each_start
def test_9_1_a_real_clash_of_names_advises_a_prefix_at_any_level(empty_url, start):
    create(empty_url, start)
    samples.run_script(empty_url, "CREATE TABLE ix_tasks_turns (id integer)")
    engine = plain_engine(empty_url, isolation_level="REPEATABLE READ")
    with engine.begin() as connection, pytest.raises(Misconfigured, match="table_prefix"):
        migrate(connection)


@pytest.mark.parametrize("privileges", ["SELECT", "ALL"])
def test_9_1_a_role_that_does_not_own_the_tables_is_told_so(empty_url, privileges):
    create(empty_url, "0025")
    role = f"{sa.make_url(empty_url).database}_guest"
    samples.run_script(
        empty_url,
        f"CREATE ROLE {role} LOGIN PASSWORD 'x'; GRANT ALL ON SCHEMA public TO {role};"
        f"GRANT {privileges} ON ALL TABLES IN SCHEMA public TO {role}",
    )
    url = sa.make_url(empty_url).set(username=role, password="x")
    try:
        for target in (url, plain_engine(url)):
            with pytest.raises(Misconfigured, match="ownership of recovery's existing tables"):
                migrate(target)
    finally:
        samples.run_script(empty_url, f"DROP OWNED BY {role}; DROP ROLE {role}")


def test_9_1_a_pool_listeners_search_path_applies_at_a_higher_level(empty_url):
    def choose_schema(driver, *_):
        driver.execute("SELECT set_config('search_path', 'acme', false)")

    samples.run_script(empty_url, "CREATE SCHEMA acme")
    engine = plain_engine(empty_url, isolation_level="REPEATABLE READ")
    sa.event.listen(engine, "checkout", choose_schema)
    migrate(engine)
    assert ("tasks" in table_names(empty_url, "acme"), table_names(empty_url)) == (True, [])


@each_start
@pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ", "AUTOCOMMIT"])
def test_9_1_a_driver_that_the_queue_does_not_support_can_migrate(empty_url, level, start):
    create(empty_url, start)
    assert migrate(plain_engine(empty_url, "postgresql+pg8000", isolation_level=level)) == VERSION
    assert "tasks" in table_names(empty_url)


def test_9_1_a_statement_listener_sees_the_beginning_of_the_transaction(empty_url):
    def choose_schema(_, cursor, *__):
        if cursor.connection.info.transaction_status.name == "IDLE":
            cursor.execute("SET LOCAL search_path TO acme")

    samples.run_script(empty_url, "CREATE SCHEMA acme")
    engine = plain_engine(empty_url)
    sa.event.listen(engine, "before_cursor_execute", choose_schema)
    migrate(engine)
    assert ("tasks" in table_names(empty_url, "acme"), table_names(empty_url)) == (True, [])


def test_9_1_a_snapshot_does_not_shorten_the_wait_for_a_lock(empty_url):
    create(empty_url, "0025")
    statements = []
    engine = plain_engine(empty_url, isolation_level="REPEATABLE READ")
    sa.event.listen(engine, "before_cursor_execute", lambda *arguments: statements.append(arguments[2]))
    with engine.begin() as connection:
        migrate(connection)
    assert "has_written boolean := False" in "".join(statements)
