"""The tables exist, but a clean-up has deleted the row with their revision (9.2)."""

import pytest
import sqlalchemy as sa

import recovery
from recovery import Misconfigured, Queue, SchemaMismatch, migrate
from tests.migrations.autogenerate.alembic_project import Application
from tests.migrations.samples import run_script

pytestmark = pytest.mark.slow
EMPTY = "recovery_version is empty"


@pytest.fixture
def database_url(empty_url):
    migrate(empty_url)
    run_script(empty_url, "DELETE FROM recovery_version")
    return empty_url


def test_9_2_commands_name_the_empty_version_table(command, backend, tmp_path):
    other_url = f"sqlite:///{tmp_path}/other.db"
    migrate(other_url)
    (command.folder / "eager.py").write_text(
        "import recovery\napp = recovery.App(principal='me')\napp.get_queue().limit('default', rate='600/minute')\n"
    )
    for arguments in (
        ["status"],
        ["status", "--app", "eager:app"],
        ["doctor"],
        ["work", "--handler", "json:dumps"],
        ["migrate"],
        ["migrate", "--down-to", "base", "--discard"],
        ["move", "--to", other_url],
        ["move", "--url", other_url, "--to", command.url],
    ):
        ended = command.end(command.start(*arguments))
        assert ended.code != 0, arguments
        assert EMPTY in " ".join((ended.out + ended.err).split()), arguments
    if backend == "sqlite":
        backup = command.end(command.start("backup", tmp_path / "backup.db"))
        assert (backup.code, EMPTY in backup.err) == (0, True)


def test_9_2_the_suggested_statement_repairs_the_tables(empty_url, backend):
    where = {"schema": "jobs", "table_prefix": "my_"}
    migrate(empty_url, **where)
    run_script(empty_url, f"DELETE FROM {'jobs.' if backend == 'postgresql' else ''}my_recovery_version")
    with pytest.raises(Misconfigured, match=EMPTY):
        migrate(empty_url, **where)
    with pytest.raises(SchemaMismatch, match=EMPTY) as refused:
        Queue.open(empty_url, **where)
    run_script(empty_url, str(refused.value).partition("run: ")[2])
    Queue.open(empty_url, **where).close()


def test_9_2_no_revision_is_guessed_for_older_tables(database_url):
    run_script(database_url, "DROP TABLE task_backlog_limits")
    with pytest.raises(SchemaMismatch, match=EMPTY) as refused:
        Queue.open(database_url)
    assert "INSERT" not in str(refused.value)


def test_9_2_an_empty_version_table_alone_is_no_obstacle(empty_url):
    run_script(empty_url, "CREATE TABLE recovery_version (version_num VARCHAR(32) PRIMARY KEY)")
    migrate(empty_url)


def test_9_2_a_lazy_queue_names_it_in_memory_too():
    engine = sa.create_engine("sqlite://", poolclass=sa.NullPool)
    with engine.begin() as connection, Queue.open("sqlite://", lazy=True, principal="me") as queue:
        migrate(connection)
        connection.exec_driver_sql("DELETE FROM recovery_version")
        with pytest.raises(SchemaMismatch, match=EMPTY):
            queue.on(connection).send("default", {})


@pytest.mark.filterwarnings("ignore:Skipped unsupported reflection of expression-based index")
def test_9_2_repositories_and_your_alembic_keep_working(database_url, tmp_path, caplog):
    engine = sa.create_engine(database_url, poolclass=sa.NullPool)
    with engine.begin() as connection:
        assert recovery.TaskRepository(connection).claim("worker") is None
    application = Application(tmp_path, engine, recovery.alembic_autogenerate)
    application.write('recovery.alembic_downgrade("base", discard=True)')
    for run in (application.upgrade, application.autogenerate):
        caplog.clear()
        run()
        assert EMPTY in caplog.text
