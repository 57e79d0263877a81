"""Each undocumented part of Alembic that is used still works as we expect. `CONTRIBUTING.md` lists them."""

import io
import logging
import re
from argparse import Namespace

import pytest
import sqlalchemy as sa
from alembic import command, context
from alembic.autogenerate.api import AutogenContext
from alembic.runtime.migration import MigrationContext
from alembic.script import ScriptDirectory
from alembic.util import CommandError

from recovery import Misconfigured, alembic_autogenerate
from recovery.storage.upgrades import alembic_internals as internals
from tests.migrations.autogenerate.alembic_project import Application
from tests.plugins.commands import ROOT

SECTION = (ROOT / "CONTRIBUTING.md").read_text().partition("## Private Alembic")[2].partition("\n## ")[0]
INTERNAL = re.compile(r"\.(opts|impl|as_sql|cmd_opts|command_args|revision_map|migration_fn|_name_filters)\b")


@pytest.fixture
def application(tmp_path):
    engine = sa.create_engine(f"sqlite:///{tmp_path}/shop.db", poolclass=sa.NullPool)
    return Application(tmp_path, engine, alembic_autogenerate)


def observe(application, function):
    """Call a function with the context of each later command, and collect its results."""
    results = []
    application.config.attributes["line"] = lambda: results.append(function(context.get_context()))
    return results


def test_only_one_module_uses_them():
    files = [*(ROOT / "recovery/storage").rglob("*.py"), ROOT / "migrations/env.py"]
    assert [file.name for file in files if INTERNAL.search(file.read_text("utf-8"))] == ["alembic_internals.py"]


def test_every_listed_part_names_a_test_of_this_file():
    listed = {row.split("|")[-2].strip(" `") for row in SECTION.splitlines() if row.startswith("| `")}
    assert listed
    assert listed <= set(globals())


def test_options(application):
    application.config.attributes["options"]["table_prefix"] = "my_"
    options = observe(application, internals.options_of)
    application.upgrade()
    assert options[0]["table_prefix"] == "my_"
    assert options[0]["target_metadata"] is application.metadata
    sa.Table("orders", sa.MetaData(), sa.Column("id", sa.Integer)).create(application.config.attributes["engine"])
    observe(application, lambda migration: internals.options_of(migration).update(include_name=lambda *_: False))
    application.check()


def test_filters():
    comparison = AutogenContext(MigrationContext.configure(dialect_name="sqlite"))
    internals.add_filters(comparison, lambda name, *_: name == "orders", lambda _table, name, *_: name == "users")
    names = ("orders", "users")
    assert [comparison.run_name_filters(name, "table", {}) for name in names] == [True, False]
    assert [comparison.run_object_filters(None, name, "table", True, None) for name in names] == [False, True]


def test_command_name(application):
    names = observe(application, internals.command_name)
    application.upgrade()
    command.downgrade(application.config, "base")
    command.stamp(application.config, "head")
    command.current(application.config)
    assert names[:2] == ["upgrade", "downgrade"]
    assert not {"upgrade", "downgrade"} & set(names[2:])

    def renamed(migration):
        migration.opts["fn"].__name__ = "go_down"
        internals.command_name(migration)

    observe(application, renamed)
    with pytest.raises(Misconfigured, match="release of Alembic"):
        command.downgrade(application.config, "base")


def test_steps(application):
    application.write("pass")
    scripts = ScriptDirectory.from_config(application.config)
    (script,) = scripts.walk_revisions()
    planned = observe(application, internals.planned_scripts)
    application.upgrade()
    assert planned[0][0].revision == script.revision
    assert internals.function_of(internals.step_of(scripts, script, is_upgrade=False)) is script.module.downgrade
    output = io.StringIO()
    options = internals.options_to_run([internals.step_of(scripts, script, is_upgrade=True)], output)
    MigrationContext.configure(dialect_name="sqlite", opts=options).run_migrations()
    assert f"VALUES ('{script.revision}')" in output.getvalue()


@pytest.mark.parametrize("dialect", ["sqlite", "postgresql"])
def test_offline(dialect):
    output = io.StringIO()
    migration = MigrationContext.configure(dialect_name=dialect, opts=internals.options_to_run([], output))
    internals.print_sql(migration, "SELECT 1;")
    assert output.getvalue().strip() == "SELECT 1;"
    assert internals.is_offline(migration)
    assert internals.has_transactional_ddl(migration) == (dialect == "postgresql")


def test_x_arguments(application):
    application.config.cmd_opts = Namespace(x=["discard=true"])
    arguments = observe(application, lambda migration: (internals.x_arguments(migration), context.get_x_argument()))
    application.upgrade()
    assert arguments == [(["discard=true"], ["discard=true"])]


def test_logger(caplog):
    with caplog.at_level(logging.INFO, "alembic"):
        MigrationContext.configure(dialect_name="sqlite")
    assert internals.LOGGER_NAME in {record.name for record in caplog.records}


def test_check_output(application):
    with pytest.raises(CommandError, match="upgrade_recovery_tables"):
        application.check()


def test_plain_revision(application):
    application.config.set_main_option("revision_environment", "true")
    assert not hasattr(command.revision(application.config).module, "recovery")


def test_9_13_the_upgrade_is_written_if_alembic_hides_its_command(application):
    def hide_command(migration):
        del migration.opts["revision_context"]
        alembic_autogenerate()

    observe(application, hide_command)
    assert "recovery.alembic_upgrade(" in application.autogenerate().read_text()


def test_skipped_hook(application, tmp_path):
    def skip_hook(migration):
        alembic_autogenerate()
        migration.opts["process_revision_directives"] = None

    observe(application, skip_hook)
    application.upgrade()
    for run in (application.check, application.autogenerate):
        with pytest.raises(Misconfigured, match="skipped the recovery tables"):
            run()
    assert not list(tmp_path.glob("history/versions/*.py"))
