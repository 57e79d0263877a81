"""Store the excerpts of large payloads and results, and build the SQL that reads them in place of the large text."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from functools import cache
from itertools import accumulate
from typing import Any, Final

import sqlalchemy as sa

from recovery.model.excerpts import BATCH_BYTES_MAX, excerpt_of, is_large
from recovery.repositories.sql.common import Sql, among_parameter, by_number, is_among, joined_by_number
from recovery.storage.backends.sql import is_same, stored_byte_length
from recovery.storage.schema import Tables

PAYLOAD: Final = "payload"
RESULT: Final = "result"
COPIED_COLUMNS: Final = ("hops", "parent", "root", "traceparent", "title", "carried")
"""The columns of the inbox that SQLite can reach only by reading through the payload before them."""
STATEMENT_CHARACTERS_MAX: Final = 2 * 1024 * 1024
"""The size of the payloads that one INSERT takes. For several rows, both databases first make a copy of all of them."""


class ExcerptSql(Sql):
    """Writes and deletes excerpts."""

    def add(self, part: str, texts: Iterable[tuple[int, str]]) -> None:
        """Store an excerpt of each text that is large. `texts` has the numbers of stored tasks, with their JSON."""
        for number, text in texts:
            if is_large(text):
                excerpts = self.tables.excerpts
                # SQLite reuses task numbers, and this table may hold rows of tasks that have been purged.
                self.execute(sa.delete(excerpts).where(excerpts.c.number == number, excerpts.c.part == part))
                values = {"size_bytes": len(text.encode()), "excerpt": excerpt_of(text)}
                self.execute(_insert(self.tables, part), of_number=number, **values)

    def count_in_batch(self, numbers: Sequence[int]) -> int:
        """Return how many of these tasks, from the first on, fit into one batch with their large texts."""
        excerpts = self.tables.excerpts
        sizes = sa.select(excerpts.c.number, sa.func.sum(excerpts.c.size_bytes)).group_by(excerpts.c.number)
        sizes = sizes.where(is_among(excerpts.c.number, "numbers", is_one=len(numbers) == 1))
        rows: Any = self.execute(sizes, **among_parameter("numbers", numbers)).all()
        size_by_number = dict(rows)
        return count_fitting([size_by_number.get(number, 0) for number in numbers])

    def delete_stale(self) -> None:
        """Delete the excerpts of tasks that release 0.11.0 has purged, which does not know this table."""
        excerpts = self.tables.excerpts
        received_at = by_number(self.tables.tasks.c.received_at, self.tables.tasks, excerpts)
        self.execute(sa.delete(excerpts).where(received_at.is_distinct_from(excerpts.c.received_at)))


def count_fitting(sizes: Sequence[int]) -> int:
    """Return how many items of these sizes in bytes, from the first on, fit into one batch. The first always does."""
    return max(sum(total <= BATCH_BYTES_MAX for total in accumulate(sizes)), min(len(sizes), 1))


def split_by_payload(rows: Iterable[dict[str, Any]]) -> Iterator[list[dict[str, Any]]]:
    """Split new rows of the inbox, in their order, into those of each INSERT. A long payload gets its own."""
    part: list[dict[str, Any]] = []
    characters = 0
    for row in rows:
        characters += len(row[PAYLOAD])
        if part and characters > STATEMENT_CHARACTERS_MAX:
            yield part
            part = []
            characters = len(row[PAYLOAD])
        part.append(row)
    yield part


def is_excerpt_of(excerpts: sa.FromClause, tasks: sa.FromClause, part: str) -> sa.ColumnElement[bool]:
    """Build the SQL condition that a row is the excerpt of a task's payload, or of its result."""
    is_current = excerpts.c.received_at == tasks.c.received_at
    return is_same(excerpts.c.number, tasks.c.number) & (excerpts.c.part == sa.literal_column(f"'{part}'")) & is_current


def or_excerpt(tables: Tables, column: sa.Column[Any]) -> sa.ColumnElement[Any]:
    """Build SQL for a payload, a result or a copied column, which does not read a large text. It needs `tasks`."""
    name = column.name if column.name in COPIED_COLUMNS else "excerpt"
    stored = _stored(tables, name, tables.tasks, RESULT if column.name == RESULT else PAYLOAD)
    # If the copy is NULL, so is the original, and SQLite sees that at the start of the row.
    return sa.func.coalesce(stored, column)


def size_of(tables: Tables, column: sa.Column[str], tasks: sa.FromClause) -> sa.ColumnElement[int]:
    """Build SQL for the size in bytes of a task's payload or result, which does not read a large text."""
    return stored_byte_length(column, _stored(tables, "size_bytes", tasks, column.name))


def _stored(tables: Tables, name: str, tasks: sa.FromClause, part: str) -> sa.ScalarSelect[Any]:
    excerpts = tables.excerpts
    return sa.select(excerpts.c[name]).where(is_excerpt_of(excerpts, tasks, part)).correlate(tasks).scalar_subquery()


@cache
def _insert(tables: Tables, part: str) -> sa.Insert:
    tasks = tables.tasks
    values: dict[str, Any] = {"number": tasks.c.number, "part": sa.literal(part), "received_at": tasks.c.received_at}
    values |= {name: sa.bindparam(name, type_=tables.excerpts.c[name].type) for name in ("size_bytes", "excerpt")}
    if part == PAYLOAD:
        values |= {name: tables.inbox.c[name] for name in COPIED_COLUMNS}
    row = sa.select(*values.values()).select_from(joined_by_number(tasks, tables.inbox))
    return sa.insert(tables.excerpts).from_select(list(values), row.where(tasks.c.number == sa.bindparam("of_number")))
