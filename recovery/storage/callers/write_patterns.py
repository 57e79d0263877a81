"""Tells from the text of an application's SQL statement whether it writes.

There are three patterns, because each caller asks a different question, and pays a different price for a wrong answer.
"""

import re
from typing import Any, Final

import sqlalchemy as sa

COMMENTS: Final = r"(?:\s|--[^\n]*|/\*.*?\*/)*+"
_CHANGE: Final = "(?:INSERT|UPDATE|DELETE|MERGE|REPLACE)"

CHANGES_ROWS: Final = re.compile(rf"(?is){COMMENTS}(?:WITH\b.*[()]\s*)?(?:{_CHANGE}|TRUNCATE)\s")
"""For uncommitted changes, which fail a task. It leaves out DDL, such as a harmless temporary table."""

CHANGES_DATABASE: Final = re.compile(
    rf"(?is){COMMENTS}(?:{_CHANGE}|CREATE|ALTER|DROP|TRUNCATE|WITH\b.*[()]\s*{_CHANGE}\s)"
)
"""For a function with a session. It includes DDL, which a commit or a rollback affects like any other work."""

NEEDS_SQLITE_TRANSACTION: Final = re.compile(
    rf"""{COMMENTS}
    (?: INSERT | UPDATE | DELETE | REPLACE | CREATE | ALTER | DROP | (?P<savepoint>SAVEPOINT) | ANALYZE | REINDEX
      | WITH\b.*\)\s*(?:INSERT|UPDATE|DELETE|REPLACE)\s
      | PRAGMA\s+(?:\w+\.)?(?:user_version|application_id|defer_foreign_keys)\s*[=(]
      | PRAGMA\s/\*\sFOR\sUPDATE
    )""",
    re.IGNORECASE | re.DOTALL | re.VERBOSE,
)
"""For the delayed BEGIN of a prepared engine. It has only SQLite's syntax, but also statements that change no data."""


def has_changed_rows(connection: sa.Connection, cursor: Any, statement: str) -> bool:
    """Return whether the statement that has just run has changed a row."""
    # With RETURNING, SQLite counts rows only when they are fetched.
    has_rows = cursor.rowcount or (cursor.description and connection.dialect.name == "sqlite")
    return bool(has_rows and CHANGES_ROWS.match(statement))
