"""How a client and a service of different releases work together.

A client ignores fields that it does not know, and a service refuses them. The shapes that earlier releases need
are in `recovery.compat.wire`.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import is_dataclass
from enum import Enum
from functools import cache
from types import UnionType
from typing import Any, Final, TypeVar, get_args, get_origin, get_type_hints
from urllib.parse import quote

from recovery.model.messages import Task

T = TypeVar("T")

PROTOCOL: Final = 7
STRICT_FIELDS: Final = 2
"""The first protocol whose service refuses an unknown field instead of ignoring it."""
NAMED_STEPS: Final = 3
"""The first protocol with names, arguments and notes of steps, and with the warnings of a retry."""
APPROVALS: Final = 4
"""The first protocol with which a worker can insist on approval."""
COSTS: Final = 4
"""The first protocol with costs and budgets."""
FUNCTION_FILTER: Final = 5
"""The first protocol that lists tasks by function and by the state `open`."""
STEP_FACTS: Final = 5
"""The first protocol that records cleanups, and the beginning of a `once`."""
EVENTS: Final = 5
"""The first protocol with events."""
QUEUE_LIMITS: Final = 5
"""The first protocol with the limits of queues."""
INCIDENTS: Final = 6
"""The first protocol with tracebacks, slots, the overview, the workload, counts, and filters by error."""
UNPAUSES: Final = 7
"""The first protocol with which a paused worker learns of `unpause`."""
CAUSES: Final = 7
"""The first protocol with which a worker names the cause of a failure."""
ARGUMENT_FILTER: Final = 7
"""The first protocol that lists tasks by an argument."""
CARRIED_VALUES: Final = 7
"""The first protocol with the carried values of a message, and with `keep`."""
TOLD_LIMITS: Final = ("lease_seconds", "json_bytes_max", "attempts_max", "chain_tasks_max")
"""The settings of a service that its workers have to know."""


def in_path(name: str) -> str:
    """Return a name as a part of a path. Unescaped, `.` and `..` would be resolved on the way."""
    return quote(name, safe="").replace(".", "%2E")


def from_json(kind: type[T], answer: Mapping[str, Any]) -> T:
    """Return an answer as a dataclass. Unknown fields are ignored, and missing ones get their defaults."""
    if kind is Task and "task" in answer:
        answer = {**answer, "task_id": answer["task"]}
    return kind(**{name: _decode(hint, answer[name]) for name, hint in _hints(kind).items() if name in answer})


_hints: Final[Any] = cache(get_type_hints)


def _decode(hint: Any, value: Any) -> Any:
    if value is None:
        return None
    if get_origin(hint) is UnionType:
        return _decode(get_args(hint)[0], value)
    if get_origin(hint) is tuple:
        return tuple(_decode(get_args(hint)[0], item) for item in value)
    if isinstance(hint, type) and issubclass(hint, Enum):  # A newer service can have more members.
        return next((member for member in hint if member.value == value), value)
    return from_json(hint, value) if isinstance(hint, type) and is_dataclass(hint) else value
