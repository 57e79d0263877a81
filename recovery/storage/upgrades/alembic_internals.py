"""Wrappers around the undocumented parts of Alembic, which `CONTRIBUTING.md` lists.

Importing this module does not load Alembic.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final, TextIO

from recovery.errors import Misconfigured

if TYPE_CHECKING:
    from alembic.autogenerate.api import AutogenContext
    from alembic.runtime.migration import MigrationContext, RevisionStep
    from alembic.script import Script, ScriptDirectory

LOGGER_NAME: Final = "alembic.runtime.migration"
UNSUPPORTED: Final = "recovery may not support this release of Alembic. Upgrade recovery, or use an earlier Alembic."


def running_migration() -> MigrationContext | None:
    """Return the context of the application's Alembic while it runs revisions, and otherwise None."""
    try:
        migration: MigrationContext = sys.modules["alembic.op"].get_context()
    except (KeyError, NameError, AttributeError):
        return None
    return migration


def is_connected(migration: MigrationContext) -> bool:
    """Return whether a context has an open connection. Alembic keeps the context after a revision has failed."""
    return not getattr(migration.bind, "closed", True)


def options_of(migration: MigrationContext) -> dict[str, Any]:
    """Return the arguments of `context.configure(…)`. Autogenerate sees changes to them."""
    return migration.opts


def add_filters(comparison: AutogenContext, for_names: Callable[..., bool], for_objects: Callable[..., bool]) -> None:
    """Add filters to a running comparison. They get what the application's `include_name` and `include_object` pass."""
    comparison._name_filters.append(for_names)
    comparison._object_filters.append(for_objects)


def is_offline(migration: MigrationContext) -> bool:
    """Return whether the SQL is printed instead of run."""
    return migration.as_sql


def has_transactional_ddl(migration: MigrationContext) -> bool:
    """Return whether Alembic itself wraps the revisions in a transaction."""
    return migration.impl.transactional_ddl


def print_sql(migration: MigrationContext, text: str) -> None:
    """Add text to the output of an offline migration, without adding a semicolon."""
    migration.impl.static_output(text.rstrip())


def x_arguments(migration: MigrationContext) -> list[str]:
    """Return the values of Alembic's option `-x`."""
    return getattr(migration.config and migration.config.cmd_opts, "x", None) or []


def command_name(migration: MigrationContext) -> str:
    """Return "upgrade" or "downgrade" for these two commands, and another name for the others."""
    name: str = migration.opts["fn"].__name__
    # A downgrade under an unknown name would run without its checks, and delete data.
    if "destination_rev" in migration.opts and name not in ("upgrade", "downgrade", "do_stamp"):
        raise Misconfigured(f"Alembic's command {name!r} is unknown. {UNSUPPORTED}")
    return name


def planned_scripts(migration: MigrationContext) -> list[Script]:
    """Return the revisions that the running command would apply or undo, in that order."""
    return [step.revision for step in migration.opts["fn"](migration.get_current_heads(), migration)]


def step_of(scripts: ScriptDirectory, script: Script, *, is_upgrade: bool) -> RevisionStep:
    """Return the step that applies or undoes a revision."""
    from alembic.runtime.migration import RevisionStep

    return RevisionStep(scripts.revision_map, script, is_upgrade)


def function_of(step: RevisionStep) -> Callable[[], None]:
    """Return the revision's `upgrade` or `downgrade` function."""
    function: Callable[[], None] = step.migration_fn
    return function


def options_to_run(steps: list[RevisionStep], output: TextIO | None) -> dict[str, Any]:
    """Return the options with which a context runs these steps, or prints their SQL if there is an `output`."""
    return {"fn": lambda *_: steps, "as_sql": output is not None, "output_buffer": output}


def on_autogenerate(migration: MigrationContext, edit: Callable[[MigrationContext, list[Any]], None]) -> None:
    """Let `edit` change the scripts that autogenerate drafts. If Alembic skips it, its command raises Misconfigured."""
    arguments = getattr(migration.opts.get("revision_context"), "command_args", {})
    # If the command is unknown, install the hook anyway. Alembic calls it only when it drafts a revision.
    if not arguments.get("autogenerate", True):
        return
    own_hook = migration.opts.get("process_revision_directives")
    run_migrations = migration.run_migrations
    was_called = False

    def hook(context: MigrationContext, revision: Any, directives: list[Any]) -> None:
        nonlocal was_called
        was_called = True
        edit(context, directives)
        if own_hook is not None:  # The application's hook runs last, because it may discard an empty revision.
            own_hook(context, revision, directives)

    def run_and_check(**keywords: Any) -> None:
        run_migrations(**keywords)
        if not was_called:
            raise Misconfigured(f"Autogenerate has skipped the recovery tables. {UNSUPPORTED}")

    migration.opts["process_revision_directives"] = hook
    if arguments.get("autogenerate"):
        vars(migration)["run_migrations"] = run_and_check
