"""Autogenerate leaves the queue's tables alone, with no line in `env.py` (9.13)."""

import sys

import pytest
import sqlalchemy as sa
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext

from recovery import Misconfigured, Queue, alembic_autogenerate, alembic_filter, migrate, move
from tests.migrations import samples
from tests.migrations.autogenerate.alembic_project import Application
from tests.migrations.engines import plain_engine, table_names
from tests.package.environments import run
from tests.plugins.databases import only_postgresql, only_sqlite

# If the application has no table of its own, Alembic reflects all tables, whatever the filter says.
pytestmark = pytest.mark.filterwarnings("ignore:Skipped unsupported reflection of expression-based index")
WITHOUT_A_QUEUE = """
import sys
import sqlalchemy as sa
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext

with sa.create_engine("sqlite://").connect() as connection:
    for name in ("tasks", "inbox", "password_recovery_version"):
        connection.exec_driver_sql(f"CREATE TABLE {name} (id integer)")
    print(len(compare_metadata(MigrationContext.configure(connection), sa.MetaData())))
print(*[name for name in sys.modules if name.startswith("recovery")])
"""


def changes(url, metadata=None, before="SELECT 1", **options):
    """Return what autogenerate proposes, as pairs of the change and its table."""
    with plain_engine(url).connect() as connection:
        connection.exec_driver_sql(before)
        differences = compare_metadata(MigrationContext.configure(connection, opts=options), metadata or sa.MetaData())
    return sorted((kind, details[1] if "column" in kind else details[0].fullname) for kind, *details in differences)


def model(name, *columns, schema=None):
    table = sa.Table(name, sa.MetaData(), *(sa.Column(column, sa.Integer) for column in columns), schema=schema)
    return table.metadata


def test_9_13_an_ordinary_env_keeps_a_waiting_task(database_url, tmp_path):
    application = Application(tmp_path, plain_engine(database_url))
    sa.Table("orders", application.metadata, sa.Column("id", sa.Integer))
    with Queue.open(database_url, principal="shop") as queue:
        task_id = queue.send("default", {}).task_id
        application.autogenerate()
        application.upgrade()
        application.check()
        assert queue.claim("worker").task_id == task_id
    assert "orders" in table_names(database_url)


@pytest.mark.slow
@only_sqlite
def test_9_13_without_a_queue_nothing_is_hidden_or_imported(backend, tmp_path):
    assert run(sys.executable, "-c", WITHOUT_A_QUEUE, cwd=tmp_path).splitlines() == ["3", "recovery_alembic"]


@pytest.mark.slow
def test_9_13_your_tables_with_our_names_are_compared_beside_prefixed_queues(empty_url):
    for prefix in ("jobs_", "task_"):
        migrate(empty_url, table_prefix=prefix)
    for name in ("tasks", "inbox", "task_logs", "jobs_effects"):
        samples.run_script(empty_url, f"CREATE TABLE {name} (id integer)")
    assert changes(empty_url, [model("tasks", "id", "title"), model("tokens", "id")]) == [
        ("add_column", "tasks"),
        ("add_table", "tokens"),
        ("remove_table", "inbox"),
        ("remove_table", "jobs_effects"),
        ("remove_table", "task_logs"),
    ]


@pytest.mark.slow
@only_postgresql
@pytest.mark.parametrize(
    "options",
    [{"include_schemas": True}, {"before": "SET search_path = public, jobs"}],
    ids=["include_schemas", "search_path"],
)
def test_9_13_your_tables_with_our_names_are_compared_beside_a_queue_in_a_schema(empty_url, options):
    migrate(empty_url, schema="jobs")
    migrate(empty_url, schema="jobs", table_prefix="mail_")
    samples.run_script(empty_url, "CREATE TABLE tasks (id integer); CREATE TABLE inbox (id integer)")
    proposed = changes(empty_url, model("tasks", "id", "title"), **options)
    assert proposed == [("add_column", "tasks"), ("remove_table", "inbox")]


@pytest.mark.slow
@pytest.mark.parametrize("release", samples.OLDEST)
def test_9_13_the_tables_of_a_release_are_hidden(empty_url, release):
    samples.load(release, empty_url)
    assert changes(empty_url) == []


@pytest.mark.slow
@pytest.mark.parametrize("options", [{}, {"include_name": alembic_filter()}], ids=["alone", "with the filter"])
def test_9_13_models_that_map_our_tables_change_nothing(database_url, backend, options):
    reflected = sa.MetaData()
    reflected.reflect(plain_engine(database_url))
    assert changes(database_url, reflected, **options) == []
    default = {"sqlite": "main", "postgresql": "public"}[backend]
    for schema in (None, default):
        assert changes(database_url, model("tasks", "number", "state", schema=schema), **options) == []


@pytest.mark.slow
def test_9_13_models_may_map_columns_that_the_next_upgrade_adds(database_url, new_database):
    reflected = sa.MetaData()
    reflected.reflect(plain_engine(database_url))
    older = new_database()
    samples.load("0.2.0", older)
    assert changes(older, reflected) == []


def test_9_13_a_model_that_needs_one_of_our_names_is_refused(database_url):
    """Hiding it would leave the model without its table."""
    with pytest.raises(Misconfigured, match=r"Your table tasks .* Rename it"):
        changes(database_url, model("tasks", "id", "state"))


def test_9_13_your_own_filters_still_apply(database_url):
    for name in ("orders", "users", "carts"):
        samples.run_script(database_url, f"CREATE TABLE {name} (id integer)")
    filters = {
        "include_name": lambda name, *_: name != "orders",
        "include_object": lambda _table, name, *_: name != "users",
    }
    assert changes(database_url, **filters) == [("remove_table", "carts")]


@pytest.mark.slow
@pytest.mark.parametrize("line", [lambda: None, alembic_autogenerate], ids=["no line", "alembic_autogenerate"])
def test_9_13_a_table_that_a_newer_release_may_have_added_is_not_dropped(database_url, tmp_path, line):
    samples.run_script(database_url, "UPDATE recovery_version SET version_num = '9999'")
    application = Application(tmp_path, plain_engine(database_url), line)
    sa.Table("orders", application.metadata, sa.Column("id", sa.Integer))
    revision = application.autogenerate()
    assert "create_table('orders'" in revision.read_text()
    revision.unlink()
    samples.run_script(database_url, "CREATE TABLE task_novelties (id integer)")
    with pytest.raises(Misconfigured, match=r"task_novelties.*revision 9999.*Upgrade recovery"):
        application.autogenerate()
    assert not list(tmp_path.glob("history/versions/*.py"))


@pytest.mark.slow
def test_9_13_a_newer_queue_with_a_prefix_lets_you_drop_other_tables(empty_url):
    migrate(empty_url, table_prefix="jobs_")
    samples.run_script(empty_url, "UPDATE jobs_recovery_version SET version_num = '9999'; CREATE TABLE carts (id int)")
    assert changes(empty_url) == [("remove_table", "carts")]


WITH_ALEMBIC_UTILS = """
import sys, recovery, sqlalchemy as sa
from alembic.autogenerate import produce_migrations
from alembic.migration import MigrationContext
from alembic_utils.pg_view import PGView
from alembic_utils.replaceable_entity import register_entities

register_entities([PGView(schema=schema, signature="answer", definition="SELECT 42") for schema in ("public", "jobs")])
options = {"include_schemas": False}
if sys.argv[2] == "filter":
    options["autogenerate_plugins"] = ["alembic.autogenerate.*", "~alembic.autogenerate.recovery"]
    options["include_name"] = recovery.alembic_filter()
with sa.create_engine(sys.argv[1]).connect() as connection:
    script = produce_migrations(MigrationContext.configure(connection, opts=options), sa.MetaData())
print(*sorted(operation.target.signature for operation in script.upgrade_ops.ops))
"""


@only_postgresql
@pytest.mark.slow
@pytest.mark.parametrize("way", ["plug-in", "filter"])
def test_9_13_alembic_utils_compares_only_the_applications_functions(empty_url, tmp_path, way):
    migrate(empty_url)
    migrate(empty_url, schema="jobs", table_prefix="shop_")
    move(empty_url, f"sqlite:///{tmp_path}/target.db")
    samples.run_script(empty_url, "CREATE FUNCTION recovery_rate_2024() RETURNS int LANGUAGE sql AS 'SELECT 1'")
    samples.run_script(empty_url, "GRANT SELECT ON tasks TO pg_monitor")
    url = plain_engine(empty_url).url.render_as_string(hide_password=False)
    assert run(sys.executable, "-c", WITH_ALEMBIC_UTILS, url, way).split() == [
        "answer",
        "answer",
        "recovery_rate_2024()",
    ]
