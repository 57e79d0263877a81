"""Declares and validates the limits that can be set for a queue."""

from __future__ import annotations

from dataclasses import dataclass, fields
from typing import Any, Final

from recovery.errors import InvalidEnvelope
from recovery.model.access.rates import checked_rate
from recovery.model.frozen import set_fields
from recovery.model.queue_limits import BACKLOG_MAX, RUNNING_MAX, UNCHANGED, Unchanged
from recovery.model.validation import checked_int


@dataclass(frozen=True, slots=True, kw_only=True)
class NewLimits:
    """The validated arguments of `Queue.limit`. Raises InvalidEnvelope. `CONTRIBUTING.md` says how to add a limit."""

    rate: str | Unchanged | None = UNCHANGED
    running: int | Unchanged | None = UNCHANGED
    fair: bool | Unchanged | None = UNCHANGED
    per_tenant: int | Unchanged | None = UNCHANGED
    backlog: int | Unchanged | None = UNCHANGED

    def __post_init__(self) -> None:
        if self.rate is not UNCHANGED:
            set_fields(self, rate=checked_rate(self.rate))
        for name, highest in {"running": RUNNING_MAX, "per_tenant": RUNNING_MAX, "backlog": BACKLOG_MAX}.items():
            if getattr(self, name) not in (None, UNCHANGED):
                checked_int(getattr(self, name), name, 1, highest)
        if not isinstance(self.fair, bool | Unchanged | None):
            raise InvalidEnvelope("fair must be True or False.", field="fair")

    def changes(self) -> dict[str, Any]:
        """Return the limits to set, with None for those to remove. Naming none removes all but `backlog`."""
        named = {name: value for name in LIMITS if (value := getattr(self, name)) is not UNCHANGED}
        return {name: value or None for name, value in named.items()} or dict.fromkeys(START_LIMITS)

    def replacement(self) -> dict[str, Any]:
        """Return changes that replace all `START_LIMITS`, unless `backlog` is the only limit to store."""
        changes = self.changes()
        if "backlog" in changes and not any(map(changes.get, START_LIMITS)):
            return {"backlog": changes["backlog"]}
        return dict.fromkeys(START_LIMITS) | changes


LIMITS: Final = tuple(each.name for each in fields(NewLimits))
START_LIMITS: Final = tuple(name for name in LIMITS if name != "backlog")
"""The names of the limits that apply to claims."""


def start_limits_of(source: object) -> dict[str, Any]:
    """Return those of the `START_LIMITS` that are set, from any object that has them as attributes."""
    return {name: value for name in START_LIMITS if (value := getattr(source, name))}
