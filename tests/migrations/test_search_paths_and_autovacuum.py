"""An upgrade does the same under any search path, and beside an autovacuum (clause 9.1)."""

import pytest
import sqlalchemy as sa
from alembic.migration import MigrationContext
from alembic.operations import Operations

from recovery import InboxRepository, Queue, SchemaMismatch, Settings, alembic_upgrade, migrate
from recovery.storage.migrate import migration_sql
from recovery.storage.schema import VERSION
from tests.migrations.engines import plain_engine
from tests.migrations.samples import run_script
from tests.plugins.commands import wait_for
from tests.plugins.databases import only_postgresql

APP_FIRST = "CREATE SCHEMA IF NOT EXISTS app; SET search_path = app, public"


def upgrade(url, revision, before="SELECT 1"):
    with plain_engine(url).begin() as connection, Operations.context(MigrationContext.configure(connection)):
        connection.exec_driver_sql(before)
        alembic_upgrade(revision)
        return connection.exec_driver_sql("SHOW search_path").scalar()


def tables_of_app(url):
    return sa.inspect(plain_engine(url)).get_table_names("app")


@pytest.mark.slow
@only_postgresql
@pytest.mark.parametrize("way", ["connection", "sql"])
def test_9_1_new_tables_go_beside_the_old_ones(empty_url, way):
    """A table of the application that has one of our names, and comes first on the path, stays as it is."""
    upgrade(empty_url, "0011")
    before = f"{APP_FIRST}; CREATE TABLE tasks (id integer)"
    if way == "sql":
        run_script(empty_url, f"{before};\n{migration_sql(empty_url, from_revision='0011')}")
    else:
        assert upgrade(empty_url, VERSION, before) == "app, public"
    assert tables_of_app(empty_url) == ["tasks"]
    with Queue.open(empty_url) as queue:
        assert queue.doctor() == []


@pytest.mark.slow
@only_postgresql
@pytest.mark.parametrize("stray", ["task_costs", "task_schedules"])
def test_9_1_migrate_says_how_to_repair_tables_that_are_split(empty_url, stray):
    """A later revision changes the second of these tables, and not the first."""
    upgrade(empty_url, "0016")
    run_script(empty_url, f"CREATE SCHEMA app; ALTER TABLE {stray} SET SCHEMA app")
    with pytest.raises(SchemaMismatch, match="another schema") as refusal:
        migrate(empty_url)
    run_script(empty_url, str(refusal.value).partition("again: ")[2])
    assert (migrate(empty_url), tables_of_app(empty_url)) == (VERSION, [])


@pytest.mark.slow
@only_postgresql
def test_9_1_doctor_says_how_to_repair_tables_that_are_split(empty_url):
    """Under the path that has split them they work, and can be upgraded. Another queue's tables are no strays."""
    upgrade(empty_url, "0016")
    migrate(empty_url, schema="other")
    run_script(empty_url, "CREATE SCHEMA app; ALTER TABLE task_schedules SET SCHEMA app")
    upgrade(empty_url, VERSION, APP_FIRST)
    with Queue.open(f"{empty_url}?options=-csearch_path%3Dapp,public") as queue:
        assert [finding.severity for finding in queue.doctor()] == ["warning"]
    with Queue.open(empty_url) as queue:
        (finding,) = queue.doctor()
        assert (finding.severity, finding.command) == ("error", "ALTER TABLE app.task_schedules SET SCHEMA public;")
        run_script(empty_url, finding.command)
        assert queue.doctor() == []


@pytest.mark.slow
def test_9_1_an_autovacuum_gives_way(private_postgres):
    """The application's revision has written before. A slow vacuum of a small table stands for that of a large one."""
    url = private_postgres.create_database(None)
    upgrade(url, "0011")
    with plain_engine(url).connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
        run = connection.exec_driver_sql
        run("ALTER TABLE tasks SET (autovacuum_vacuum_cost_delay = 100, autovacuum_vacuum_cost_limit = 1)")
        run(
            "INSERT INTO tasks (number, queue, priority, max_attempts, received_at, deadline, state, available_at,"
            " ended_at, fence) SELECT n, 'default', 0, 3, 0, 4e9, 'done', 0, 1, 1 FROM generate_series(1, 100000) n"
        )
        for setting in ("autovacuum = on", "autovacuum_naptime = 1"):
            run(f"ALTER SYSTEM SET {setting}")
        run("SELECT pg_reload_conf()")
        wait_for(lambda: run("SELECT 1 FROM pg_stat_activity WHERE query ~ '^autovacuum: .*tasks'").first())
    upgrade(url, VERSION, "CREATE TABLE orders (id integer)")
    Queue.open(url).close()


@only_postgresql
def test_9_4_a_repository_under_another_search_path_suggests_the_schema(database_url):
    """A migration on that connection would create a second set of tables."""
    with plain_engine(database_url).begin() as connection:
        connection.exec_driver_sql("CREATE SCHEMA acme; SET LOCAL search_path = acme")
        with pytest.raises(SchemaMismatch, match=r"search path.*specify it with schema="):
            InboxRepository(connection, Settings(principal="shop")).send("mail", {})
        InboxRepository(connection, Settings(principal="shop", schema="public")).send("mail", {})
