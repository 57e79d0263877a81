"""Bookmarks are saved index positions that speed up claims on a busy PostgreSQL queue (clause 3.3).

While a long transaction is open, PostgreSQL keeps the old index entries of tasks that were already claimed. Every claim
would have to scan these dead entries before it reached a claimable task. With a bookmark, a process starts where it
last found tasks or replies.

Starting there can miss a task, for example if its sender commits late. A bookmark therefore expires in less than a
second. It is also dropped as soon as a claim finds fewer rows than it asked for.
"""

from __future__ import annotations

import math
import time
from collections.abc import Hashable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any, Final
from weakref import WeakKeyDictionary

import sqlalchemy as sa

from recovery.model.options import PRIORITY_MAX
from recovery.repositories.sql.rows import ClaimableRow
from recovery.repositories.sql.unit import Unit

BUSY_CLAIMS: Final = 100
"""The number of tasks that a process must claim before it uses a bookmark."""
VALID_SECONDS: Final = 0.9
LATE_SECONDS: Final = 0.25
"""The safety margin for senders that commit late.

In a priority that had no claimable task, the bookmark is set this many seconds in the past, so that the tasks of
shorter transactions are not missed.
"""
BOOKMARKS_MAX: Final = 256
TABLE_ID: Final = sa.column("tableoid", sa.BigInteger)
"""The PostgreSQL column that identifies a row's table.

The name is not enough: if each tenant has its own search path, the same name refers to different tables.
"""
OVERDUE_SINCE: Final = sa.bindparam("overdue_since", type_=sa.Double)


class PositionedRow(ClaimableRow):
    """A locked task or reply, with the columns that determine its position in the claim order."""

    priority: int
    # NULL on SQLite.
    table_id: int | None


@dataclass(slots=True)
class Bookmark:
    """Remembers where in the index the last claim found rows, so that the next claim can skip ahead to there."""

    # Threads share a bookmark without a lock. At worst, a race leaves it at an earlier position.

    claimed_count: int = 0
    valid_until: float = -math.inf
    overdue_since: float = 0.0
    table_id: int | None = None
    priority_min: int = 0
    """The lowest priority of any row claimed since the last search from the start of the index."""
    places: list[tuple[float, int]] = field(default_factory=list)
    """The `available_at` and row number at which the search starts, indexed by priority."""
    has_limits: bool = False
    """Whether the last claim has met a queue with limits, in which a stored function would claim nothing."""

    def move_to(self, rows: Sequence[PositionedRow], *, is_full: bool, is_from_start: bool) -> None:
        """Remember where these rows were in the index, so that the next claim can start scanning there.

        `rows` must be in claim order. If the claim found fewer rows than it wanted (`is_full=False`), the next claim
        scans from the beginning.
        """
        if rows and rows[0].table_id != self.table_id:
            self.valid_until = -math.inf
            self.claimed_count = 0
            self.table_id = rows[0].table_id
        self.claimed_count += len(rows)
        if not is_full:
            self.valid_until = -math.inf
            return
        last = rows[-1]
        if is_from_start:
            self.places = [(0.0, 0)] * (PRIORITY_MAX + 1)
            self.overdue_since = rows[0].now - LATE_SECONDS
            self.valid_until = time.monotonic() + VALID_SECONDS
        self.priority_min = last.priority if is_from_start else min(self.priority_min, last.priority)
        for priority in range(last.priority + 1, PRIORITY_MAX + 1):
            self.places[priority] = (last.now - LATE_SECONDS, 0)
        # Stop at the first row of each priority, not past the rows, because the claiming transaction may roll back.
        for row in reversed(rows):
            self.places[row.priority] = (row.available_at, row.number)


_bookmarks: Final[WeakKeyDictionary[sa.Dialect, Any]] = WeakKeyDictionary()


def start_of(unit: Unit, key: Hashable) -> dict[str, Any]:
    """Return bind parameters that let a claim skip ahead in the index, to where the previous claim found rows.

    Return `{}` if the claim should scan from the beginning. Skipping can miss rows, so repeat the query without these
    parameters if it finds too few.
    """
    bookmark = _bookmark_of(unit, key)
    if bookmark is None or bookmark.claimed_count < BUSY_CLAIMS or time.monotonic() >= bookmark.valid_until:
        return {}
    times, numbers = (f"{{{','.join(map(repr, items))}}}" for items in zip(*bookmark.places, strict=True))
    bounds = {"overdue_since": bookmark.overdue_since, "priority_min": bookmark.priority_min}
    bounds["above_since"] = min((at for at, _ in bookmark.places[bookmark.priority_min + 1 :]), default=0.0)
    return {"times": times, "numbers": numbers, "table_id": bookmark.table_id, **bounds}


def move(unit: Unit, key: Hashable, rows: Sequence[PositionedRow], limit: int, start: Mapping[str, Any]) -> None:
    """Save the index position at which a claim query found its rows, so that the next one can start there."""
    if (bookmark := _bookmark_of(unit, key)) is not None:
        bookmark.move_to(rows, is_full=len(rows) == limit, is_from_start=not start)


def note_limits(unit: Unit, key: Hashable, *, has_limits: bool) -> None:
    """Remember whether a claim has met a queue with limits."""
    if (bookmark := _bookmark_of(unit, key)) is not None:
        bookmark.has_limits = has_limits


def had_limits(unit: Unit, key: Hashable) -> bool:
    """Return whether the last claim has met a queue with limits."""
    bookmark = _bookmark_of(unit, key)
    return bookmark is not None and bookmark.has_limits


def _bookmark_of(unit: Unit, key: Hashable) -> Bookmark | None:
    """Get or create the saved index position from which the next claim can start scanning.

    Return None if the claim must scan from the beginning, as it always does on SQLite.
    """
    if not unit.backend.keeps_dead_rows or unit.settings.clock is not None:
        return None
    if unit.new_holders:  # A task that was just unblocked keeps its `available_at`, which may be before the bookmark.
        return None
    dialect = unit.connection.dialect
    if dialect not in _bookmarks:
        _bookmarks[dialect] = lru_cache(BOOKMARKS_MAX)(lambda *_: Bookmark())
    bookmark: Bookmark = _bookmarks[dialect](unit.settings.tables, key)
    return bookmark


def table_id(dialect: str) -> sa.Label[Any]:
    """Build a column that identifies the queried table, so that a saved index position is used for no other.

    It is PostgreSQL's `tableoid`, which is ambiguous in a join. On SQLite it is NULL.
    """
    return (TABLE_ID if dialect == "postgresql" else sa.literal_column("NULL")).label("table_id")


def has_bookmarked_row(rows: sa.Select[Any]) -> sa.ColumnElement[bool]:
    """Build the SQL condition that a saved index position is usable: the query `rows` finds a row from there on.

    The row must be in the table that the position was saved for, and not in a same-named table of another schema.
    """
    first = rows.with_only_columns(TABLE_ID, maintain_column_froms=True).limit(sa.literal_column("1"))
    return first.scalar_subquery() == sa.bindparam("table_id", type_=sa.BigInteger)


def position_in(priority: sa.ColumnElement[int]) -> tuple[sa.ColumnElement[Any], sa.ColumnElement[Any]]:
    """Build SQL for the saved index position, `(available_at, number)`, at which a claim starts scanning.

    Each task priority has its own position.
    """
    return _array_item("times", sa.Double(), priority), _array_item("numbers", sa.BigInteger(), priority)


def _array_item(name: str, item_type: Any, priority: sa.ColumnElement[int]) -> sa.ColumnElement[Any]:
    """Build the SQL for `name[priority]`, where the bind parameter `name` is an array with one item per priority."""
    items = sa.select(sa.cast(sa.bindparam(name, type_=sa.Text), sa.ARRAY(item_type))).scalar_subquery()
    item: sa.ColumnElement[Any] = sa.type_coerce(items, sa.ARRAY(item_type))[priority + sa.literal_column("1")]
    return item
