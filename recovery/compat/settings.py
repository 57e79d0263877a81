"""Deprecated settings and transaction types of the first release."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

from recovery.compat.deprecation import deprecated, warn


@dataclass(frozen=True, slots=True)
class Kind:
    """The transaction options of the deprecated `queue.run()` method.

    `write` says whether the transaction writes. `repeat` allows running it again if the outcome of COMMIT is unknown.
    """

    write: bool
    repeat: bool
    foreign: bool = False


READ: Final = Kind(write=False, repeat=False)
WRITE: Final = Kind(write=True, repeat=False)
REPEATABLE: Final = Kind(write=True, repeat=True)
EFFECT: Final = Kind(write=True, repeat=True, foreign=True)


@dataclass(frozen=True, slots=True)
class Bounds:
    """The timeouts of a transaction, as returned by the deprecated `Settings.bounds`."""

    busy_seconds: float
    statement_seconds: float = 30.0
    idle_seconds: float = 30.0


class FormerSettings:
    """A mixin that adds the deprecated attributes and methods to `Settings`."""

    __slots__ = ()

    def _apply_deprecated_settings(self: Any) -> None:
        for name in ("lease_seconds", "backoff"):
            if getattr(self, f"delivery_{name}") is None:
                warn(f"delivery_{name}=None", f"Give it the same value as {name}.")
                object.__setattr__(self, f"delivery_{name}", getattr(self, name))
        if self.result_bytes_max is None:
            object.__setattr__(self, "result_bytes_max", self.json_bytes_max)
        elif self.result_bytes_max != self.json_bytes_max:
            warn("result_bytes_max", "Use json_bytes_max, which limits payloads too.")

    @property
    def bounds(self: Any) -> Bounds:
        warn("Settings.bounds", "Use Settings.busy_seconds.")
        return Bounds(self.busy_seconds)

    @deprecated("Use backoff_seconds().")
    def task_wait_seconds(self: Any, attempt: int) -> float:
        return float(self.backoff_seconds(max(attempt, 1)))

    @deprecated("Use delivery_backoff_seconds().")
    def delivery_wait_seconds(self: Any, attempt: int) -> float:
        return float(self.delivery_backoff_seconds(max(attempt, 1)))
