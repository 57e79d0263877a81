"""`migrate` creates or upgrades the tables (9.1): all or nothing, and by any number of processes at once."""

from __future__ import annotations

import itertools
import os
import re
import shutil
import signal
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest
import sqlalchemy as sa

from recovery import Misconfigured, Queue, ReadOnly, SchemaMismatch, migrate, open_engine
from recovery.storage.migrate import migration_sql
from recovery.storage.schema import VERSION, tables
from recovery.system import DATA_VARIABLE
from tests.migrations import samples
from tests.migrations.catalogs import catalog
from tests.migrations.commands import alembic
from tests.migrations.engines import run
from tests.plugins.databases import only_postgresql, only_sqlite
from tests.plugins.processes import exit_code, fork

ROOT = Path(__file__).resolve().parents[2]
PROCESSES = 8


@pytest.fixture
def engine(empty_url):
    """An empty database."""
    made = open_engine(empty_url, create=True)
    yield made
    made.dispose()


@pytest.fixture
def migrated_catalog(database_url):
    """What the tables look like after an undisturbed `migrate`."""
    engine = open_engine(database_url)
    yield catalog(engine)
    engine.dispose()


def test_9_1_the_tables_are_those_of_the_schema(engine, migrated_catalog):
    """The migration creates exactly the columns, constraints and indexes that the library expects."""
    tables().metadata.create_all(engine)
    assert catalog(engine) == [entry for entry in migrated_catalog if "recovery_version" not in entry]


@pytest.mark.slow
def test_9_1_many_processes_at_once(engine, empty_url, migrated_catalog):
    """Several processes may call it on an empty database. All succeed."""
    children = [fork(partial(migrate, empty_url)) for _ in range(PROCESSES)]
    assert [exit_code(child) for child in children] == [0] * PROCESSES
    assert catalog(engine) == migrated_catalog


@pytest.mark.slow
@pytest.mark.parametrize("stride", [10, pytest.param(1, marks=pytest.mark.release(part="soaks"))])
def test_9_1_killed_at_any_statement(engine, empty_url, migrated_catalog, stride):
    """A process that is killed leaves nothing behind, and the next one succeeds."""
    empty = catalog(engine)

    def migrate_and_die(statement):
        numbers = itertools.count()

        def die(*_):
            if next(numbers) == statement:
                os.kill(os.getpid(), signal.SIGKILL)

        sa.event.listen(sa.Engine, "before_cursor_execute", die)
        sa.event.listen(sa.Engine, "commit", die)
        migrate(empty_url)

    for statement in itertools.count(step=stride):
        if exit_code(fork(partial(migrate_and_die, statement))) == 0:
            break
        assert catalog(engine) == empty
    assert statement > 10
    assert catalog(engine) == migrated_catalog


@pytest.mark.slow
def test_9_1_alembic_upgrade_head(engine, empty_url, migrated_catalog):
    """Whoever runs migrations by hand gets the same tables, and again changes nothing."""
    alembic("-x", f"url={empty_url}", "upgrade", "head")
    alembic("upgrade", "head", RECOVERY_URL=empty_url)
    assert catalog(engine) == migrated_catalog


@pytest.fixture
def checkout(tmp_path):
    """Runs Alembic with a copy of `alembic.ini` and of the revisions, and returns the process."""
    shutil.copytree(ROOT / "migrations", tmp_path / "migrations")

    def run_alembic(*arguments, ini="", **environment):
        (tmp_path / "alembic.ini").write_text((ROOT / "alembic.ini").read_text() + ini)
        environment = {**os.environ, "RECOVERY_URL": "", DATA_VARIABLE: str(tmp_path), **environment}
        if not environment["RECOVERY_URL"]:
            del environment["RECOVERY_URL"]
        command = [sys.executable, "-m", "alembic", *arguments]
        return subprocess.run(command, cwd=tmp_path, env=environment, check=False, capture_output=True, text=True)

    return run_alembic


@pytest.mark.slow
@pytest.mark.parametrize("chosen", ["x.db", "variable.db", "ini.db", "recovery.db"])
def test_9_13_alembic_names_the_database_that_it_chooses(checkout, tmp_path, chosen):
    arguments = ["-x", "url=sqlite:///x.db"] if chosen == "x.db" else []
    variable = "sqlite:///variable.db" if chosen in ("x.db", "variable.db") else ""
    ini = "" if chosen == "recovery.db" else "sqlalchemy.url = sqlite:///ini.db\n"
    ended = checkout(*arguments, "upgrade", "head", ini=ini, RECOVERY_URL=variable)
    assert (ended.returncode, ended.stdout, [file.name for file in tmp_path.rglob("*.db")]) == (0, "", [chosen])
    assert re.search(f"^Database: sqlite:///.*{chosen}$", ended.stderr, re.MULTILINE)


@pytest.mark.slow
def test_9_13_alembic_names_database_url(checkout):
    assert 'alembic -x url="$DATABASE_URL"' in checkout("upgrade", "head", DATABASE_URL="sqlite:///shop.db").stderr


@pytest.mark.slow
def test_9_24_alembic_downgrades_in_a_checkout(checkout, engine, empty_url):
    migrate(empty_url)
    with Queue.open(empty_url, principal="me") as queue:
        queue.send("default", {})
    assert checkout("downgrade", "-1", RECOVERY_URL=empty_url).returncode == 0
    with pytest.raises(SchemaMismatch, match=f"revision {int(VERSION) - 1:04}"):
        Queue.open(empty_url)
    refused = checkout("downgrade", "base", RECOVERY_URL=empty_url)
    assert refused.returncode
    assert re.search(r"inbox, tasks.*-x\s+discard=true", refused.stdout, re.DOTALL)
    assert checkout("-x", "discard=true", "downgrade", "base", RECOVERY_URL=empty_url).returncode == 0
    assert catalog(engine) == []


@pytest.mark.slow
def test_9_13_alembic_checks_and_drafts_revisions(checkout, tmp_path, engine, empty_url):
    """Beside a table of the application, and with a schema and a prefix."""
    where = ("-x", f"url={empty_url}", "-x", "prefix=our_", "-x", "schema=jobs")
    run(engine, "CREATE TABLE orders (id integer)")
    assert (sa.make_url(empty_url).password or "none") not in checkout(*where, "upgrade", "head").stderr
    checked = checkout(*where, "check")
    assert (checked.returncode, len(checked.stderr.splitlines())) == (0, 1), checked.stderr
    run(engine, f"ALTER TABLE {'jobs.' * (engine.name == 'postgresql')}our_tasks DROP COLUMN burst_at")
    assert "burst_at" in checkout(*where, "check").stdout
    assert checkout(*where, "revision", "--autogenerate", "-m", "again").returncode == 0
    draft = (tmp_path / f"migrations/versions/{int(VERSION) + 1:04}_again.py").read_text()
    assert re.findall(r"op\.(?!get_context)(\w+)\('(\w+)'", draft) == [
        ("add_column", "our_tasks"),
        ("drop_column", "our_tasks"),
    ]


@pytest.mark.slow
def test_9_1_alembic_stops_at_a_revision(engine, empty_url, migrated_catalog):
    """The rest can follow later."""
    alembic("-x", f"url={empty_url}", "upgrade", "0001")
    with pytest.raises(SchemaMismatch, match=r"revision 0001.*recovery migrate"):
        Queue.open(empty_url)
    migrate(empty_url)
    assert catalog(engine) == migrated_catalog


@pytest.mark.slow
@pytest.mark.parametrize("command", ["alembic", "recovery"])
def test_9_1_sql(engine, empty_url, migrated_catalog, command):
    """The printed statements create the same tables. Nothing is changed when they are printed."""
    before = catalog(engine)
    if command == "alembic":
        statements = alembic("-x", f"url={empty_url}", "upgrade", "head", "--sql")
    else:
        statements = migration_sql(empty_url)
    assert catalog(engine) == before
    with engine.connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
        without_comments = re.sub(r"^--.*$", "", statements, flags=re.MULTILINE)
        for statement in re.findall(r"((?:\$function\$.*?\$function\$|.)*?);\n", without_comments, re.DOTALL):
            connection.exec_driver_sql(statement)
    migrate(empty_url)  # On SQLite, this also turns on WAL, which no transaction can do.
    assert catalog(engine) == migrated_catalog


@pytest.mark.slow
def test_9_1_a_prefix_beside_other_tables(engine, empty_url):
    """With a prefix, tables of the same names and a host application's own `alembic_version` stay as they are."""
    run(engine, "CREATE TABLE tasks (id integer)", "CREATE TABLE alembic_version (version_num text)")
    before = catalog(engine)
    alembic("-x", f"url={empty_url}", "-x", "prefix=our_", "upgrade", "head")
    Queue.open(empty_url, table_prefix="our_").close()
    assert [entry for entry in catalog(engine) if "our_" not in str(entry)] == before


TAKEN = {
    "table": "CREATE TABLE outbox (id integer)",
    "view": "CREATE VIEW outbox AS SELECT 1 AS id",
    "index": "CREATE INDEX ix_outbox_lease ON host (id)",
}


@pytest.mark.parametrize("kind", TAKEN)
def test_9_1_a_name_that_is_taken(engine, empty_url, kind):
    """The error says to choose a prefix. Nothing is changed."""
    run(engine, "CREATE TABLE host (id integer)", TAKEN[kind])
    before = catalog(engine)
    with pytest.raises(Misconfigured, match="table_prefix"):
        migrate(empty_url)
    assert catalog(engine) == before
    migrate(empty_url, table_prefix="our_")


@pytest.mark.parametrize(
    ("change", "advice"),
    [
        ("DROP TABLE recovery_version", "table_prefix"),
        ("DROP TABLE tokens", "cannot be upgraded"),
    ],
)
def test_9_1_a_version_that_is_not_known(database_url, change, advice):
    """Tables that are incomplete, or without a clear version, are refused and stay as they are."""
    engine = open_engine(database_url)
    run(engine, change)
    before = catalog(engine)
    with pytest.raises((SchemaMismatch, Misconfigured), match=advice):
        migrate(database_url)
    assert catalog(engine) == before
    engine.dispose()


@only_postgresql
def test_9_1_a_role_that_may_not_create_tables(engine, empty_url):
    """The error names the right that is missing."""
    role = f"{engine.url.database}_guest"
    run(engine, "REVOKE CREATE ON SCHEMA public FROM PUBLIC", f"CREATE ROLE {role} LOGIN PASSWORD 'x'")
    try:
        with pytest.raises(Misconfigured, match="CREATE"):
            migrate(sa.make_url(empty_url).set(username=role, password="x"))
        assert catalog(engine) == []
    finally:
        run(engine, f"DROP ROLE {role}")


@only_sqlite
def test_9_1_files_that_cannot_be_used(engine, empty_url, tmp_path):
    """A file that can only be read, or that is no database, stays as it is. With mode=ro, none is created."""
    run(engine, "CREATE TABLE host (id integer)")
    with pytest.raises(ReadOnly):
        migrate(f"{empty_url}?mode=ro")
    with pytest.raises((ReadOnly, SchemaMismatch)):
        migrate(f"sqlite:///{tmp_path}/missing.db?mode=ro")
    assert not (tmp_path / "missing.db").exists()
    (tmp_path / "text.db").write_text("This is no database. " * 100)
    with pytest.raises(Misconfigured):
        migrate(f"sqlite:///{tmp_path}/text.db")


@only_sqlite
def test_9_1_a_rebuilt_table_keeps_what_its_owner_has_added(empty_url):
    samples.load("0.1.0-schema-0001", empty_url)
    samples.run_script(
        empty_url,
        "CREATE TABLE audit (task REFERENCES tasks ON DELETE CASCADE, note); INSERT INTO audit VALUES (1, 'old');"
        "CREATE VIEW notes AS SELECT note FROM audit JOIN tasks ON number = task; CREATE INDEX mine ON tasks (owner);"
        "CREATE TRIGGER noted AFTER INSERT ON Tasks BEGIN INSERT INTO audit VALUES (NEW.number, ':new'); END;",
    )
    migrate(empty_url)
    with Queue.open(empty_url, principal="me") as queue:
        queue.send("default", {})
        with queue.engine.begin() as connection:
            connection.exec_driver_sql("DROP INDEX mine")
            assert set(connection.exec_driver_sql("SELECT note FROM notes").scalars()) == {"old", ":new"}
