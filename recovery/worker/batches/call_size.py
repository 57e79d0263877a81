"""Decides how many items the next call of a function with `batch=` may get (clause 4.46)."""

from __future__ import annotations

import math
from typing import Final

SMALLER_SECONDS: Final = 600.0
"""The longest time for which calls stay smaller after one has timed out."""
QUICK_SHARE: Final = 1 / 3
"""The share of its timeout within which a call must end for twice as many items to fit."""
POSTPONEMENTS_MAX: Final = 3
TRUSTED_CALLS: Final = 20
"""How many calls keep a size that a provider has accepted between two larger calls that it has postponed."""


class CallSize:
    """Halves calls that time out or keep losing tasks, and tries smaller ones while calls are postponed."""

    def __init__(self, batch: int, timeout_seconds: float | None) -> None:
        self._batch = self._items = self._ceiling = batch
        self._quick_seconds = QUICK_SHARE * (timeout_seconds or math.inf)
        self._halved_at = -math.inf
        self._has_just_doubled = False
        self._losses = 0
        self._postponements = 0
        self._small_items = 0
        self._small_calls_left = 0
        self._does_small_fit = False

    def items(self, now: float) -> int:
        """Return the most items that a call may get now."""
        if now >= self._halved_at + SMALLER_SECONDS:
            self._items = self._ceiling = self._batch
        return min(self._items, self._small_items) if self._small_calls_left else self._items

    def notice_success(self, items: int, largest_task: int, seconds: float) -> None:
        """Double the size after a quick call that had no room for another task."""
        self._losses = self._postponements = 0
        self._small_calls_left = max(0, self._small_calls_left - 1)
        self._does_small_fit = items <= self._small_items
        if not self._does_small_fit:
            self._small_items = self._small_calls_left = 0
        if items + largest_task > self._items:
            self._has_just_doubled = seconds < self._quick_seconds and self._items < self._ceiling
            if self._has_just_doubled:
                self._items = min(2 * self._items, self._ceiling)

    def notice_timeout(self, items: int, now: float) -> None:
        """Halve the size, unless the call was far from full and so timed out for another reason."""
        if items // 2 < self._items // 4:
            return
        self._halve(items, now)
        if self._has_just_doubled:  # Doubling again would time out again.
            self._ceiling = self._items
        self._has_just_doubled = False

    def notice_loss(self, items: int, now: float) -> None:
        """Halve the size if this is not the first call in a row that a cancelled task has rolled back."""
        self._losses += 1
        if self._losses > 1:
            self._halve(items, now)

    def notice_postponement(self, items: int) -> None:
        """Try one smaller call now and then. Staying small would waste the requests of a rate limit."""
        self._postponements += 1
        self._small_calls_left = 0
        if self._does_small_fit and items > self._small_items:
            self._small_calls_left = TRUSTED_CALLS
            return
        self._does_small_fit = False
        if self._postponements % POSTPONEMENTS_MAX == 0:
            self._small_items = self._items >> (self._postponements // POSTPONEMENTS_MAX)
            self._small_calls_left = int(self._small_items > 0)

    def _halve(self, items: int, now: float) -> None:
        self._items = max(1, min(self._items, items // 2))
        self._halved_at = now
