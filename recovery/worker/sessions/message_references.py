"""Decides whether an application's statement needs the row of a message that is only noted (clause 4.33)."""

from __future__ import annotations

import re
from typing import Final

import sqlalchemy as sa

_IDENTIFIER: Final = r'(?:"[^"]+"|[^\W\d]\w*)'
_SCHEMA: Final = rf"(?:{_IDENTIFIER}\.)?"
_WRITTEN_TABLE: Final = re.compile(rf"(?i)\b(?:INTO|UPDATE)\s+(?:ONLY\s+|OR\s+\w+\s+)?({_SCHEMA}{_IDENTIFIER})")
_DEPENDS: Final = {
    # A deferred foreign key is checked at the commit, when the message has been written anyway.
    "postgresql": sa.text(
        "SELECT to_regclass(:name) = to_regclass(:inbox) OR EXISTS (SELECT FROM pg_constraint JOIN pg_attribute"
        " ON attrelid = confrelid AND attnum = ANY (confkey) WHERE conrelid = to_regclass(:name)"
        " AND confrelid = to_regclass(:inbox) AND attname = :column AND NOT condeferred)"
    ),
    "sqlite": sa.text(
        "SELECT EXISTS (SELECT 1 FROM pragma_foreign_key_list(:name)"
        ' WHERE lower("table") = :inbox AND lower("to") = :column)'
    ),
}


class MessageReferences:
    """Looks up foreign keys in the database's catalog, and remembers them for one attempt."""

    def __init__(self) -> None:
        self._answers: dict[tuple[str, sa.Table, str], bool] = {}

    def is_needed(self, connection: sa.Connection, statement: str, inbox: sa.Table, column: str) -> bool:
        """Return whether a statement uses the inbox, or writes to a table with a foreign key to this column of it."""
        names = _WRITTEN_TABLE.findall(statement) + re.findall(
            rf'(?i){_SCHEMA}(?:"{inbox.name}"|\b{inbox.name}\b)', statement
        )
        return any(self._depends(connection, name, inbox, column) for name in names)

    def _depends(self, connection: sa.Connection, name: str, inbox: sa.Table, column: str) -> bool:
        if connection.dialect.name == "sqlite":
            name = name.rpartition(".")[2].strip('"').lower()
            if name == inbox.name:
                return True
        if (name, inbox, column) not in self._answers:
            inbox_name = ".".join(filter(None, (connection.schema_for_object(inbox), inbox.name)))
            parameters = {"name": name, "inbox": inbox_name, "column": column}
            self._answers[name, inbox, column] = bool(connection.scalar(_DEPENDS[connection.dialect.name], parameters))
        return self._answers[name, inbox, column]
