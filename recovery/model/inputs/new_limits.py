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

    rate: str | None = None
    running: int | None = None
    fair: bool = False
    per_tenant: int | None = None
    backlog: int | Unchanged | None = UNCHANGED

    def __post_init__(self) -> None:
        set_fields(self, rate=checked_rate(self.rate))
        if self.running is not None:
            checked_int(self.running, "running", 1, RUNNING_MAX)
        if self.backlog is not None and self.backlog is not UNCHANGED:
            checked_int(self.backlog, "backlog", 1, BACKLOG_MAX)
        if type(self.fair) is not bool:
            raise InvalidEnvelope("fair must be True or False.", field="fair")
        if self.per_tenant is not None:
            checked_int(self.per_tenant, "per_tenant", 1, RUNNING_MAX)
            set_fields(self, fair=True)  # Clause 17.10.


START_LIMITS: Final = tuple(each.name for each in fields(NewLimits) if each.name != "backlog")
"""The names of the limits that apply to claims. They are replaced together."""


def start_limits_of(source: object) -> dict[str, Any]:
    """Return those of the `START_LIMITS` that are set, from any object that has them as attributes."""
    values = {name: getattr(source, name) for name in START_LIMITS}
    return {name: value for name, value in values.items() if value is not None and value is not False}
