"""Startup checks for the expiry, retention and schedule options of task functions (clauses 4.19, 4.34 and 8.22)."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from recovery.app.application import FunctionRoutes, Route, task_functions
from recovery.errors import Misconfigured
from recovery.model.durations import span
from recovery.model.intervals import Interval
from recovery.model.messages import ExtendableAttempts
from recovery.model.options import EXPIRES_IN
from recovery.queue import Queue
from recovery.storage.log import warn_once
from recovery.storage.settings import DEFAULT_BACKOFF, Backoff, checked_backoff

GROWING_WAITS_MAX: Final = 100
"""The number of attempts after which every backoff has reached its maximum delay."""
IDLE_OPTIONS: Final = {
    "keep": (
        "The keep option of {names} deletes nothing until the replies are delivered. If nobody reads them, set "
        "reply_to=None. If you run `recovery deliver`, set reply_to=recovery.SENDER."
    ),
    "zone": "The App's zone does not apply to {names}, because every= counts in UTC. For a local time of day, use "
    'cron=. Otherwise, add zone="UTC".',
}


def check_idle_options(routes: Sequence[Route | FunctionRoutes]) -> None:
    """Log one warning for each option that does not take effect in some task functions."""
    for option, warning in IDLE_OPTIONS.items():
        names = sorted({function.name for route, function in task_functions(routes) if option in route.idle_options})
        if names:
            others = f" and {len(names) - 3} more" if names[3:] else ""
            warn_once(warning.format(names=", ".join(names[:3]) + others))


def check_deadlines(queue: Queue, routes: Sequence[Route | FunctionRoutes]) -> None:
    """Log a warning for each task function whose tasks would expire before the `max_attempts` that it names."""
    # A service applies its own backoff, which the worker cannot read.
    default = Backoff(0) if queue.runtime.is_service else checked_backoff(queue.settings.backoff, "backoff")
    for route, function in task_functions(routes):
        if type(function.max_attempts) is ExtendableAttempts:
            continue
        backoff = route.backoff or default
        if backoff == DEFAULT_BACKOFF and isinstance(route.cron, Interval) and not route.overlap:
            backoff = replace(backoff, cap=min(backoff.cap, route.cron.seconds))
        expires_in = function._defaults.get("expires_in", EXPIRES_IN)
        longest_seconds = _total_seconds(replace(backoff, jitter=False), function.max_attempts - 1)
        shortest_seconds = longest_seconds / 2 if backoff.jitter else longest_seconds
        if shortest_seconds >= expires_in:
            warn_once(
                f"The {function.max_attempts} attempts of {function.name} cannot fit before its deadline: the backoff "
                f"between them adds up to as much as {span(longest_seconds)}, but its tasks expire after "
                f"{span(expires_in)}. Raise its expires_in, or lower its max_attempts or backoff."
            )


def check_keep(queue: Queue, routes: Sequence[Route | FunctionRoutes]) -> None:
    """Raise Misconfigured if a task function's retention period (`keep`) exceeds the `retention_seconds` setting.

    Sending a task to such a function would always fail.
    """
    if queue.runtime.is_service:
        return
    retention_seconds = queue.settings.retention_seconds
    for _, function in task_functions(routes):
        if function._defaults.get("keep", 0) > retention_seconds:
            raise Misconfigured(
                f"The keep option of {function.name} is longer than this worker's retention, which is "
                f"{span(retention_seconds)}. Lower keep, or raise --retention."
            )


def _total_seconds(backoff: Backoff, wait_count: int) -> float:
    waits = [backoff.seconds(attempt + 1) for attempt in range(min(wait_count, GROWING_WAITS_MAX))]
    return sum(waits) + (wait_count - len(waits)) * backoff.seconds(GROWING_WAITS_MAX)
