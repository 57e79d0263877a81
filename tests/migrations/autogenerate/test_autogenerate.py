"""An application's own Alembic beside the tables of recovery, and in charge of them (9.13)."""

import sys
from argparse import Namespace

import pytest
import sqlalchemy as sa
from alembic import command
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext
from alembic.util import CommandError

from recovery import (
    Misconfigured,
    Queue,
    SchemaMismatch,
    alembic_autogenerate,
    alembic_filter,
    alembic_upgrade,
    migrate,
)
from recovery.storage.schema import VERSION
from tests.migrations import samples
from tests.migrations.autogenerate.alembic_project import Application
from tests.migrations.catalogs import catalog_of
from tests.migrations.engines import ENGINES, each, plain_engine, table_names
from tests.migrations.samples import check_rows, opened
from tests.package.environments import run
from tests.plugins.databases import only_postgresql, only_sqlite

# If the application has no table of its own, Alembic reflects all tables, whatever the filter says.
pytestmark = pytest.mark.filterwarnings("ignore:Skipped unsupported reflection of expression-based index")
CREATE_ORDERS = 'op.create_table("orders", sa.Column("id", sa.Integer))'
WITHOUT_PLUGIN = {"autogenerate_plugins": ["alembic.autogenerate.*", "~alembic.autogenerate.recovery"]}


@pytest.mark.slow
def test_autogenerate_sees_only_the_applications_tables(engine, database_url):
    def dropped(include_name):
        with engine.connect() as connection:
            context = MigrationContext.configure(connection, opts={"include_name": include_name, **WITHOUT_PLUGIN})
            return sorted((change, table.name) for change, table in compare_metadata(context, sa.MetaData()))

    with engine.begin() as connection:
        connection.exec_driver_sql("CREATE TABLE orders (number INTEGER)")
        connection.exec_driver_sql("CREATE TABLE users (number INTEGER)")
    assert dropped(alembic_filter()) == [("remove_table", "orders"), ("remove_table", "users")]
    migrate(database_url, table_prefix="second_")
    assert dropped(alembic_filter("", "second_", include_name=lambda name, *_: name != "orders")) == [
        ("remove_table", "users")
    ]


@pytest.mark.slow
@only_postgresql
def test_9_13_the_filter_with_include_schemas(empty_url, tmp_path):
    """Tables of the same names in other schemas are the application's."""
    migrate(empty_url, schema="jobs")
    samples.run_script(empty_url, "CREATE TABLE tasks (); CREATE SCHEMA mail; CREATE TABLE mail.inbox ()")
    engine = plain_engine(empty_url)
    application = Application(tmp_path, engine, include_schemas=True, include_name=alembic_filter(), **WITHOUT_PLUGIN)
    sa.Table("tasks", application.metadata)
    sa.Table("inbox", application.metadata, schema="mail")
    application.check()
    with engine.connect() as connection:
        options = {"include_schemas": True, "include_name": alembic_filter(schema="jobs"), **WITHOUT_PLUGIN}
        changes = compare_metadata(MigrationContext.configure(connection, opts=options), sa.MetaData())
    assert "jobs" not in {table.schema for _, table in changes}


@pytest.mark.slow
@each(ENGINES)
def test_9_13_one_history(empty_url, tmp_path, driver, options):
    """`check` notices the missing tables, autogenerate writes the call, and a downgrade keeps their tasks."""
    where = {"schema": "jobs", "table_prefix": "q_"}
    engine = plain_engine(empty_url, driver, **options)
    application = Application(tmp_path, engine, lambda: alembic_autogenerate(**where), include_schemas=True)
    with pytest.raises(CommandError, match=f"upgrade_recovery_tables.*{VERSION}"):
        application.check()
    sa.Table("tasks", application.metadata, sa.Column("id", sa.Integer))
    revision = application.autogenerate()
    assert f'recovery.alembic_upgrade("{VERSION}", schema="jobs", table_prefix="q_")' in revision.read_text()
    application.upgrade()
    application.check()
    with Queue.open(empty_url, principal="me", **where) as queue:
        task_id = queue.send("default", {}).task_id
        command.downgrade(application.config, "base")
        revision.unlink()
        assert "alembic_upgrade" in application.autogenerate().read_text()  # The next database needs it.
        application.upgrade()
        assert queue.claim("worker").task_id == task_id


@pytest.mark.slow
@pytest.mark.parametrize("way", ["connection", "sql"])
def test_9_13_a_new_release(empty_url, database_url, tmp_path, way):
    """The old call keeps its meaning, and the new one says where it begins, for `--sql`."""
    application = Application(tmp_path, plain_engine(empty_url), alembic_autogenerate)
    application.write('recovery.alembic_upgrade("0006")')
    application.upgrade()
    with pytest.raises(SchemaMismatch, match="revision 0006"):
        Queue.open(empty_url)
    revision = application.autogenerate()
    assert f'recovery.alembic_upgrade("{VERSION}", from_revision="0006")' in revision.read_text()
    if way == "sql":
        samples.run_script(empty_url, application.sql(f"{_previous(revision)}:head"))
    else:
        application.upgrade()
    application.check()
    assert [entry for entry in catalog_of(empty_url) if "alembic" not in str(entry)] == catalog_of(database_url)


def _previous(revision):
    return revision.read_text().partition("Revises: ")[2].split()[0]


@pytest.mark.slow
def test_9_13_sql_creates_the_schema_and_goes_on_outside_of_it(empty_url, tmp_path):
    application = Application(tmp_path, plain_engine(empty_url))
    application.write(f'recovery.alembic_upgrade("{VERSION}", schema="jobs")', CREATE_ORDERS)
    samples.run_script(empty_url, application.sql("head"))
    Queue.open(empty_url, schema="jobs").close()
    assert {"orders", "alembic_version"} <= set(table_names(empty_url))


@pytest.mark.slow
@pytest.mark.parametrize("release", samples.OLDEST)
def test_9_13_the_tables_of_a_release_join_the_history(empty_url, tmp_path, release):
    told = samples.load(release, empty_url)
    application = Application(tmp_path, plain_engine(empty_url), alembic_autogenerate, **WITHOUT_PLUGIN)
    assert "drop_" not in application.autogenerate().read_text()
    application.upgrade()
    with opened(empty_url) as queue:
        check_rows(queue, release, told)


@pytest.mark.slow
@each(ENGINES)
def test_9_13_a_revision_that_fails_takes_the_tables_back(empty_url, tmp_path, driver, options):
    application = Application(tmp_path, plain_engine(empty_url, driver, **options))
    application.write(f'recovery.alembic_upgrade("{VERSION}")', "1 / 0")
    with pytest.raises(ZeroDivisionError):
        application.upgrade()
    assert set(table_names(empty_url)) <= {"alembic_version"}


@pytest.mark.slow
@pytest.mark.parametrize("argument", ["op.get_bind().engine.url", "op.get_bind()"])
def test_9_1_migrate_leaves_a_running_alembic_intact(empty_url, tmp_path, argument):
    application = Application(tmp_path, plain_engine(empty_url))
    application.write(f"recovery.migrate({argument})", CREATE_ORDERS, "from alembic import context", "context.config")
    application.upgrade()
    assert {"orders", "tasks"} <= set(table_names(empty_url))


@only_sqlite
def test_9_13_the_applications_hooks_keep_working(empty_url, tmp_path):
    """Its hook sees our call, so that it does not drop the revision as empty. Only autogenerate gets one."""
    seen = []
    samples.run_script(empty_url, "CREATE TABLE hidden (id integer)")
    application = Application(
        tmp_path,
        plain_engine(empty_url),
        alembic_autogenerate,
        include_name=lambda name, *_: name != "hidden",
        process_revision_directives=lambda _, __, scripts: seen.append(len(scripts[0].upgrade_ops.ops)),
    )
    application.config.set_main_option("revision_environment", "true")
    application.write("pass")
    application.upgrade()
    application.autogenerate()
    assert seen == [0, 1]


@only_sqlite
def test_9_13_mistakes(empty_url, tmp_path):
    """Each error says what to write."""
    with pytest.raises(Misconfigured, match=r"use recovery\.migrate"):
        alembic_upgrade(VERSION)
    with pytest.raises(Misconfigured, match=r"after context\.configure"):
        alembic_autogenerate()
    for revision in ("head", 11, None):
        with pytest.raises(Misconfigured, match=f'"0001" to "{VERSION}"'):
            alembic_upgrade(revision)
    application = Application(tmp_path, plain_engine(empty_url), lambda: alembic_autogenerate(schema="jobs"))
    sa.Table("tokens", application.metadata, sa.Column("id", sa.Integer))
    with pytest.raises(Misconfigured, match=r"Your table tokens.*table_prefix"):
        application.autogenerate()
    application.write('recovery.alembic_upgrade("9999")')
    with pytest.raises(SchemaMismatch, match="knows only"):
        application.upgrade()


@pytest.mark.slow
def test_9_13_one_line_in_the_log(empty_url, tmp_path, caplog):
    """The revisions of recovery do not look like the application's own history."""
    engine = sa.create_engine(empty_url.replace("postgresql:", "postgresql+psycopg2:"))
    application = Application(tmp_path, engine)
    application.write(f'recovery.alembic_upgrade("{VERSION}")')
    application.write(CREATE_ORDERS)
    with caplog.at_level("INFO", "alembic"):
        application.upgrade()
    engine.dispose()
    lines = [line for line in caplog.messages if line.startswith("Running") or "recovery" in line]
    assert [line.split()[0] for line in lines] == ["Running", "Upgrading", "Running"]


@pytest.mark.slow
@pytest.mark.parametrize("second", [{"table_prefix": "mail_"}, {"schema": "mail"}], ids=["prefix", "schema"])
def test_9_13_each_queue_needs_a_call_of_its_own(empty_url, tmp_path, backend, second):
    """The second one exists only in the developer's database. On SQLite, a schema makes no second queue."""
    application = Application(tmp_path, plain_engine(empty_url), alembic_autogenerate)
    application.autogenerate()
    application.upgrade()
    migrate(empty_url, **second)
    application.config.attributes["line"] = lambda: (alembic_autogenerate(), alembic_autogenerate(**second))
    if backend == "postgresql" or "table_prefix" in second:
        with pytest.raises(CommandError, match="upgrade_recovery_tables"):
            application.check()
        (call,) = (line for line in application.autogenerate().read_text().splitlines() if "alembic_upgrade" in line)
        assert '="mail' in call
        assert "from_revision" not in call
        application.upgrade()
    application.check()


@pytest.mark.slow
@only_sqlite
@pytest.mark.parametrize("arguments", ["table_prefix=PREFIX", '**{"table_prefix": PREFIX}'])
def test_9_13_a_call_may_compute_its_prefix(empty_url, tmp_path, arguments):
    application = Application(tmp_path, plain_engine(empty_url), lambda: alembic_autogenerate(table_prefix="q_"))
    application.write('PREFIX = "q_"', f'recovery.alembic_upgrade("{VERSION}", {arguments})')
    application.upgrade()
    application.check()


@pytest.mark.slow
def test_9_13_the_generated_downgrade_deletes_tasks_only_on_request(empty_url, tmp_path, caplog):
    application = Application(tmp_path, plain_engine(empty_url), alembic_autogenerate)
    sa.Table("orders", application.metadata, sa.Column("id", sa.Integer))
    assert f'alembic_downgrade("base", from_revision="{VERSION}")' in application.autogenerate().read_text()
    application.upgrade()
    with Queue.open(empty_url, principal="me") as queue:
        queue.send("default", {})
        command.downgrade(application.config, "base")
        assert queue.count_tasks() == 1
    assert "orders" not in table_names(empty_url)
    assert "discard=True" in caplog.text
    assert "-x discard=true" in caplog.text
    application.upgrade()
    application.config.cmd_opts = Namespace(x=["discard=true"])
    command.downgrade(application.config, "base")
    assert table_names(empty_url) == ["alembic_version"]


@pytest.mark.release(part="versions")
@pytest.mark.filterwarnings("ignore:autogenerate skipping")
def test_9_13_a_generated_history_passes_pytest_alembic(new_database, tmp_path, monkeypatch, pytestconfig):
    # It is installed apart, because its plugin would take part in collecting this project's own tests.
    run(
        sys.executable,
        "-m",
        "pip",
        "install",
        "--no-deps",
        "--target",
        tmp_path / "lib",
        "pytest-alembic>=0.12",
        cwd=tmp_path,
    )
    monkeypatch.syspath_prepend(tmp_path / "lib")
    pytestconfig.addinivalue_line("markers", "alembic")
    import pytest_alembic
    from pytest_alembic.tests import default, experimental

    application = Application(tmp_path, plain_engine(new_database()), alembic_autogenerate)
    sa.Table("orders", application.metadata, sa.Column("id", sa.Integer))
    with monkeypatch.context() as earlier:
        earlier.setattr("recovery.storage.upgrades.autogenerate.VERSION", "0016")
        application.autogenerate()
    application.upgrade()
    assert 'alembic_downgrade("0016"' in application.autogenerate().read_text()
    config = pytest_alembic.Config(alembic_config=application.config)
    for check in (
        default.test_single_head_revision,
        default.test_upgrade,
        default.test_model_definitions_match_ddl,
        default.test_up_down_consistency,
        experimental.test_downgrade_leaves_no_trace,
    ):
        with pytest_alembic.runner(config, plain_engine(new_database())) as runner:
            check(runner)


SENDERS = {
    "repository": 'recovery.InboxRepository(op.get_bind(), recovery.Settings(principal="me"))',
    "queue": 'recovery.Queue.open(op.get_bind().engine.url, lazy=True, principal="me").on(op.get_bind())',
    "function": (
        'recovery.App(url=op.get_bind().engine.url, principal="me").task(lambda a, b: 1, name="f").on(op.get_bind())'
    ),
}
OPENS_A_QUEUE = 'with recovery.Queue.open(op.get_bind().engine.url, principal="me") as queue: queue.on(op.get_bind())'


@pytest.mark.slow
@pytest.mark.parametrize("sender", [*SENDERS.values(), OPENS_A_QUEUE], ids=[*SENDERS, "own connection"])
def test_9_13_a_pending_revision_that_sends_gets_advice_that_works(empty_url, tmp_path, sender):
    """The generated upgrade comes after it, so running Alembic again would fail in the same way."""
    application = Application(tmp_path, plain_engine(empty_url))
    application.write('recovery.alembic_upgrade("0025")')
    application.upgrade()
    application.write(f'{sender}.send("backfill", {{}})')
    application.write(f'recovery.alembic_upgrade("{VERSION}", from_revision="0025")')
    with pytest.raises(SchemaMismatch, match=r"First run `recovery migrate .*`, and then run Alembic again") as raised:
        application.upgrade()
    assert sa.make_url(empty_url).database in str(raised.value)
    # Alembic keeps the context of a revision that has failed, although nothing runs any more.
    with pytest.raises(SchemaMismatch, match="Upgrade with your application's Alembic if it manages them"):
        Queue.open(empty_url)
    migrate(empty_url)
    application.upgrade()
    with Queue.open(empty_url) as queue:
        assert queue.count_tasks() == 1


@pytest.mark.slow
@pytest.mark.parametrize("sender", SENDERS.values(), ids=SENDERS)
def test_9_13_an_old_revision_can_send_to_tables_of_the_same_run(empty_url, tmp_path, sender):
    """Also when a test suite runs the history again with the same engine."""
    application = Application(tmp_path, plain_engine(empty_url))
    application.write('recovery.alembic_upgrade("0023")')
    application.upgrade()
    application.write(f'{sender}.send("backfill", {{}})')
    with pytest.raises(SchemaMismatch, match="revision 0023"):
        application.upgrade()
    for _ in range(2):
        samples.run_script(empty_url, "".join(f"DROP TABLE {name};" for name in table_names(empty_url)))
        application.upgrade()
        with Queue.open(empty_url) as queue:
            assert queue.count_tasks() == 1


@pytest.mark.slow
@only_postgresql
@pytest.mark.parametrize("helper", ["filter", "autogenerate"])
def test_9_13_the_helpers_ignore_a_schema_translate_map(empty_url, tmp_path, helper):
    """Like Alembic's own comparison, and like the upgrade, they look at the tables where those really are."""
    samples.run_script(empty_url, "CREATE SCHEMA tenant; CREATE SCHEMA history")
    engine = plain_engine(empty_url).execution_options(schema_translate_map={None: "tenant"})
    options = {"include_name": alembic_filter()} if helper == "filter" else {"line": alembic_autogenerate}
    application = Application(tmp_path, engine, version_table_schema="history", **options)
    application.write(f'recovery.alembic_upgrade("{VERSION}")')
    application.upgrade()
    application.check()


@pytest.mark.slow
@only_postgresql
def test_9_13_autogenerate_finds_a_tenants_tables_through_the_map(empty_url, tmp_path):
    samples.run_script(empty_url, "CREATE SCHEMA tenant")
    engine = plain_engine(empty_url).execution_options(schema_translate_map={None: "tenant"})
    application = Application(tmp_path, engine, alembic_autogenerate, version_table_schema="tenant")
    application.write(f'recovery.alembic_upgrade("{VERSION}", schema=op.get_context().version_table_schema)')
    application.upgrade()
    application.check()
