"""Hide the queue's tables from an application's Alembic autogenerate, and let it write the calls that upgrade them."""

from __future__ import annotations

import ast
import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import sqlalchemy as sa

from recovery.errors import Misconfigured
from recovery.storage import backends
from recovery.storage.backends.postgresql.functions import NAME_PATTERN
from recovery.storage.backends.postgresql.migrations import shadowed_names
from recovery.storage.callers.execution_options import without_schema_map
from recovery.storage.database import is_unreadable, stored_revision, warn_of_lost_revision
from recovery.storage.migrate import tables_for
from recovery.storage.schema import PREFIX, VERSION, Tables
from recovery.storage.settings import Settings
from recovery.storage.upgrades import alembic_internals, first_release
from recovery.storage.upgrades.downgrade_checks import BASE

if TYPE_CHECKING:
    from alembic.autogenerate.api import AutogenContext
    from alembic.runtime.migration import MigrationContext

NEWER_TABLES: Final = (
    "Autogenerate would drop the table {name}, which may be recovery's: its tables are at revision {revision}, from a "
    "newer release. Upgrade recovery, and try again."
)
SAME_NAME: Final = (
    "Your table {name} has a name that recovery needs. Rename it, or give recovery a table_prefix or, on PostgreSQL, a "
    "schema."
)
ROUTINE: Final = re.compile(rf"[^(]*\.\w*({NAME_PATTERN}|recovery_moved)(\(|$)")
"""Matches the name under which alembic-utils compares a stored function, or the trigger that closes a moved queue."""
IncludeName = Callable[[str | None, Any, Any], bool]


def hide_queue(comparison: AutogenContext, prefix: str, schema: str | None) -> None:
    """Leave one queue's tables out of a running comparison. The plug-in `recovery_alembic` calls this.

    `schema` is None for the tables on the search path. The comparison raises Misconfigured if a model needs the name of
    one of the tables, or if it would drop a table that a newer release may have added.
    """
    if not PREFIX.match(prefix):
        return
    connection = comparison.connection
    assert connection is not None
    tables = Tables(prefix)
    names = _own_names(connection, tables, schema)
    revision = _readable_revision(connection, tables, schema)
    default = comparison.dialect.default_schema_name

    def is_included_name(name: str | None, type_: str, parent_names: Any) -> bool:
        if granted := _granted_table(name, type_):
            return not (granted[1] in names and granted[0] == (schema or default))
        return not (type_ == "table" and name in names and parent_names["schema_name"] == schema)

    def is_included_object(table: Any, name: str, type_: str, is_dropped: bool, _compared_to: object) -> bool:
        if type_ != "table" or (table.schema or default) != (schema or default):
            return True
        if name in names:
            # A model may map or reflect the queue's table. One with other columns was meant to be a table of its own.
            known = _column_names(comparison.inspector, tables, name, schema)
            if not {column.name for column in table.columns} <= known:
                raise Misconfigured(SAME_NAME.format(name=name))
            return False
        if is_dropped and revision > VERSION and name.startswith(prefix):
            raise Misconfigured(NEWER_TABLES.format(name=name, revision=revision))
        return True

    alembic_internals.add_filters(comparison, is_included_name, is_included_object)


def hide_routines(comparison: AutogenContext) -> None:
    """Leave the functions and triggers of all queues out of a running comparison."""
    alembic_internals.add_filters(comparison, lambda name, type_, _: not _is_routine(name, type_), lambda *_: True)


def _is_routine(name: str | None, type_: str) -> bool:
    return type_ in ("function", "trigger") and ROUTINE.match(name or "") is not None


def _granted_table(name: str | None, type_: str) -> list[str] | None:
    """Return the schema and the table of a grant that alembic-utils compares, or None for any other object."""
    return str(name).partition(": ")[2].split(".")[:2] if type_ == "grant_table" else None


def alembic_filter(
    *table_prefixes: str, schema: str | None = None, include_name: IncludeName | None = None
) -> IncludeName:
    """Return an `include_name` function that hides recovery's tables and stored functions from your Alembic.

    You need it only if you have turned off the plug-in `alembic.autogenerate.recovery`, which does the same.

    In `env.py`, write `context.configure(…, include_name=recovery.alembic_filter())`. Pass each `table_prefix` that you
    use. If you already have an `include_name` function, pass it here, and it is applied to all other names.

    Pass `schema` only if you call Alembic's `compare_metadata` yourself, which skips `env.py`. Inside `env.py`, the
    filter finds recovery's tables in any schema.
    """
    table_sets = [Settings(table_prefix=prefix, schema=schema).tables for prefix in table_prefixes or ("",)]

    def is_included(name: str | None, type_: Any, parent_names: Any) -> bool:
        granted = _granted_table(name, type_)
        if granted and any(_is_ours(tables, granted[1], granted[0]) for tables in table_sets):
            return False
        if type_ == "table" and any(_is_ours(tables, name, parent_names.get("schema_name")) for tables in table_sets):
            return False
        return not _is_routine(name, type_) and (include_name is None or include_name(name, type_, parent_names))

    return is_included


def alembic_autogenerate(*, schema: str | None = None, table_prefix: str = "") -> None:
    """Let your Alembic keep recovery's tables up to date. Call this in `env.py`, after `context.configure(…)`.

    `alembic check` then fails if the tables are missing or out of date, or if none of your revisions upgrades them to
    this release. In these cases, `--autogenerate` writes calls to `alembic_upgrade` and `alembic_downgrade`.

    Your own `include_name` and `process_revision_directives` keep working.
    """
    migration = _running_context()
    if migration is None:
        raise Misconfigured("Call alembic_autogenerate in env.py, after context.configure(…).")
    if alembic_internals.is_offline(migration) or migration.bind is None:
        return
    tables = tables_for(backends.backend_of(migration.bind), schema, table_prefix)
    opts = alembic_internals.options_of(migration)
    opts["include_name"] = alembic_filter(table_prefix, schema=schema, include_name=opts.get("include_name"))

    def add_call(context: MigrationContext, directives: list[Any]) -> None:
        _refuse_same_names(context, tables)
        if directives:
            _add_call(context, tables, directives[-1], {"schema": schema, "table_prefix": table_prefix or None})

    alembic_internals.on_autogenerate(migration, add_call)


def _add_call(migration: MigrationContext, tables: Tables, script: Any, arguments: dict[str, str | None]) -> None:
    from recovery.storage.upgrades.alembic_operation import MigrateRecoveryTables

    assert migration.bind is not None
    in_scripts = _highest_revision_in_scripts(migration, tables)
    # The application reaches the tables through its schema_translate_map, but an upgrade creates them without it.
    stored = stored_revision(migration.bind, tables)
    with without_schema_map(migration.bind):
        stored = stored or stored_revision(migration.bind, tables)
        warn_of_lost_revision(migration.bind, tables)
    # A developer's database may be ahead of the scripts, after `recovery migrate` or after a script was deleted.
    reached = min(stored or "", in_scripts)
    # Each call comes last, because an application statement that waits for a lock while recovery's tables are locked
    # could deadlock.
    if reached < VERSION:
        call = MigrateRecoveryTables("upgrade", VERSION, arguments | {"from_revision": reached or None})
        script.upgrade_ops_list[-1].ops.append(call)
    if in_scripts < VERSION:
        call = MigrateRecoveryTables("downgrade", in_scripts or BASE, arguments | {"from_revision": VERSION})
        script.downgrade_ops_list[-1].ops.append(call)


def _highest_revision_in_scripts(migration: MigrationContext, tables: Tables) -> str:
    """Return the newest revision of recovery's tables that the application's own Alembic scripts upgrade to.

    For example, this is "0011" if the newest call is `alembic_upgrade("0011")`, and "" if there is no call.
    """
    calls = (call for file in _files() if file.suffix == ".py" for call in _upgrade_calls(file))
    revisions = (_literal(call.get("revision")) for call in calls if _may_refer_to(call, tables, migration))
    return max((revision for revision in revisions if isinstance(revision, str)), default="")


def _files() -> list[Path]:
    from alembic import context

    return [Path(script.path) for script in context.script.walk_revisions()] if context.script else []


def _upgrade_calls(file: Path) -> Iterator[dict[str | None, ast.expr]]:
    """Parse a Python file, and yield the arguments of each `alembic_upgrade` call as a dict of AST nodes."""
    source = file.read_bytes()
    for node in ast.walk(ast.parse(source)) if b"alembic_upgrade" in source else ():
        if isinstance(node, ast.Call) and ast.unparse(node.func).rpartition(".")[2] == "alembic_upgrade":
            positional: dict[str | None, ast.expr] = {"revision": node.args[0]} if node.args else {}
            # A `**kwargs` argument has the key None.
            yield positional | {keyword.arg: keyword.value for keyword in node.keywords}


def _may_refer_to(call: dict[str | None, ast.expr], tables: Tables, migration: MigrationContext) -> bool:
    """Return whether an `alembic_upgrade` call in a script could apply to the given schema and table prefix."""
    assert migration.bind is not None
    own = {"schema": tables.schema or "", "table_prefix": tables.prefix}
    defaults = own if None in call else {"schema": None, "table_prefix": ""}
    # An argument that is not a literal is assumed to match.
    where: dict[str, Any] = {name: _literal(call[name], own[name]) if name in call else defaults[name] for name in own}
    meant = tables_for(backends.backend_of(migration.bind), **where)
    default = migration.dialect.default_schema_name
    return meant.prefix == tables.prefix and (meant.schema or default) == (tables.schema or default)


def _literal(node: ast.expr | None, otherwise: object = None) -> object:
    return node.value if isinstance(node, ast.Constant) else otherwise


def _refuse_same_names(migration: MigrationContext, tables: Tables) -> None:
    target = alembic_internals.options_of(migration).get("target_metadata") or ()
    default = migration.dialect.default_schema_name
    for metadata in (target,) if isinstance(target, sa.MetaData) else target:
        for table in metadata.tables.values():
            if table.name in tables.names() and (table.schema or default) == (tables.schema or default):
                raise Misconfigured(SAME_NAME.format(name=table.name))


def _is_ours(tables: Tables, name: str | None, schema: str | None) -> bool:
    """Return whether a table belongs to recovery rather than to the application."""
    migration = _running_context()
    if migration is None or migration.bind is None:
        return name in tables.names() and schema in (None, tables.schema or "public")
    if name not in (*tables.names(), *_former_names(tables)):
        return False
    # A table with one of recovery's names belongs to the application if its schema has no version table.
    has_queue = sa.inspect(migration.bind).has_table(tables.version.name, schema)
    return has_queue and name in _own_names(migration.bind, tables, schema)


def _own_names(connection: sa.Connection, tables: Tables, schema: str | None) -> set[str]:
    """Return the names that belong to a queue whose version table is in `schema`, or else on the search path."""
    names = set(tables.names())
    if first_release.has_tables(connection, tables.prefix, schema):
        names.update(_former_names(tables))
    return names if schema else names - shadowed_names(connection, tables)


def _former_names(tables: Tables) -> list[str]:
    return [tables.prefix + name for name in first_release.DROPPED]


def _column_names(inspector: sa.Inspector, tables: Tables, name: str, schema: str | None) -> set[str]:
    """Return the columns that one of the queue's tables has now, or will have after an upgrade."""
    stored = inspector.get_columns(name, schema) if inspector.has_table(name, schema) else []
    upgraded = tables.metadata.tables[name].columns if name in tables.metadata.tables else ()
    return {column["name"] for column in stored} | {column.name for column in upgraded}


def _readable_revision(connection: sa.Connection, tables: Tables, schema: str | None) -> str:
    """Return the revision of the queue in a schema, or "" if it is missing or the role may not read it."""
    version = sa.Table(tables.version.name, sa.MetaData(), sa.Column("version_num", sa.Text), schema=schema)
    with without_schema_map(connection):
        return "" if is_unreadable(connection, version) else connection.scalar(sa.select(version)) or ""


def _running_context() -> MigrationContext | None:
    from alembic import context

    try:
        return context.get_context()
    except Exception:  # noqa: BLE001 - Alembic raises a plain Exception before `configure`
        return None
