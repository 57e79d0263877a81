"""Keep all of a queue's tables and functions with one owner, whichever role migrates them (clause 9.1)."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final

import sqlalchemy as sa

from recovery.storage.backends.postgresql.functions import NAME_PATTERN
from recovery.storage.schema import Tables

# The owner of `tasks` is the owner of the queue.
OBJECTS: Final = """SELECT object.*, tasks.relnamespace AS namespace, tasks.relowner AS queue_owner
FROM pg_class AS tasks, LATERAL (
    SELECT oid, 'TABLE' AS kind, CAST(relnamespace AS regnamespace) || '.' || relname AS name, relowner AS owner
    FROM pg_class WHERE relnamespace = tasks.relnamespace AND relname IN ({table_names})
    UNION ALL
    SELECT oid, 'FUNCTION', CAST(pronamespace AS regnamespace) || '.' || proname, proowner
    FROM pg_proc WHERE pronamespace = tasks.relnamespace AND proname ~ '^{prefix}{function_pattern}$'
) AS object
WHERE tasks.oid = to_regclass('{tasks}')"""
REMEMBER: Final = """SELECT
    set_config('recovery.owner', coalesce(CAST(CAST(min(queue_owner) AS regrole) AS text), '-'), true),
    set_config('recovery.existing', coalesce(CAST(array_agg(oid) AS text), '{{}}'), true)
FROM ({objects}) AS objects"""
# The statements that give a table the privileges that it would have had if that role had created it.
DEFAULT_GRANTS: Final = """SELECT 'GRANT ' || string_agg(privilege_type, ', ') || ' ON ' || {object}.name || ' TO '
    || coalesce(CAST(CAST(nullif(grantee, 0) AS regrole) AS text), 'PUBLIC')
FROM pg_default_acl, aclexplode(defaclacl)
WHERE {object}.kind = 'TABLE' AND defaclobjtype = 'r' AND defaclrole = {role} AND grantee <> {role}
AND defaclnamespace IN (0, {object}.namespace) GROUP BY grantee"""
HAND_OVER: Final = """DO $$
DECLARE
    created record;
    statement text;
    old_owner regrole := current_setting('recovery.owner');
BEGIN
    FOR created IN SELECT * FROM ({objects}) AS objects
        WHERE old_owner <> 0 AND owner <> old_owner AND oid <> ALL (CAST(current_setting('recovery.existing') AS oid[]))
    LOOP
        FOR statement IN {grants} LOOP
            EXECUTE statement;
        END LOOP;
        EXECUTE 'ALTER ' || created.kind || ' ' || created.name || ' OWNER TO ' || old_owner;
    END LOOP;
END $$"""
WITH_OTHER_OWNER: Final = """SELECT kind, name, CAST(CAST(queue_owner AS regrole) AS text) AS queue_owner,
    kind = 'TABLE' AND NOT has_table_privilege(oid, 'SELECT') AS is_unreadable, ARRAY({grants}) AS grants
FROM ({objects}) AS objects WHERE owner <> queue_owner ORDER BY kind DESC, name"""


@contextmanager
def keeping_owner(execute: Callable[[str], object], tables: Tables) -> Iterator[None]:
    """Give the tables and functions that the block creates to the queue's owner. This also works in printed SQL."""
    execute(REMEMBER.format(objects=_objects(tables)))
    yield
    execute(
        HAND_OVER.format(objects=_objects(tables), grants=DEFAULT_GRANTS.format(object="created", role="old_owner"))
    )


def with_other_owner(connection: sa.Connection, tables: Tables) -> list[sa.Row[Any]]:
    """Return the tables and functions that do not belong to the queue's owner."""
    grants = DEFAULT_GRANTS.format(object="objects", role="objects.queue_owner")
    return list(connection.execute(sa.text(WITH_OTHER_OWNER.format(objects=_objects(tables), grants=grants))))


def functions_of(connection: sa.Connection, tables: Tables) -> dict[str, bool]:
    """Return the qualified names of a queue's stored functions, and whether `PUBLIC` may execute each."""
    query = f"SELECT name, has_function_privilege('public', oid, 'EXECUTE') FROM ({_objects(tables)}) AS objects"
    rows = connection.execute(sa.text(f"{query} WHERE kind = 'FUNCTION'"))
    return {row.name: row.has_function_privilege for row in rows}


def _objects(tables: Tables) -> str:
    return OBJECTS.format(
        table_names=", ".join(f"'{name}'" for name in tables.names()),
        prefix=tables.prefix,
        function_pattern=NAME_PATTERN,
        tasks=tables.tasks.name if tables.schema is None else f'"{tables.schema}".{tables.tasks.name}',
    )
