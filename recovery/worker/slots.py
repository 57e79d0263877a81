"""The slots of one handler: how many tasks to claim for it, and which of its queues the worker has paused."""

from __future__ import annotations

import inspect
import math
from dataclasses import dataclass, field
from typing import Any, Final

from recovery import handlers
from recovery.app import Route, payload_parser
from recovery.model.exchange import Demand
from recovery.model.messages import Claim
from recovery.worker.attempt import Ending, Kind
from recovery.worker.loop import logger
from recovery.worker.replay import current_replay
from recovery.worker.steps import AsyncSteps, Steps

FAILURES_MAX: Final = 5
"""When so many different tasks have failed in a row, the reason is probably not in the tasks."""
PAUSES: Final = (60.0, 600.0)
"""How many seconds a worker then pauses the queue: at first, and at most."""


@dataclass
class QueueHealth:
    """How the tasks of one queue have fared in this worker."""

    failed_ids: set[str] = field(default_factory=set)
    pause_seconds: float = 0.0
    """The length of the last pause for failures. Until a task succeeds, they run one at a time."""
    paused_until: float = -math.inf
    reason: str = ""
    is_postponed: bool = False
    running: int = 0


class Slots:
    """A route at work. Only the scheduler changes it."""

    def __init__(self, route: Route, count: int, timeout_seconds: float | None, pause_after: int) -> None:
        self.handler, self.queues, self.backoff = route.handler, route.queues, route.backoff
        self.count = self.free = route.slots or count
        self.timeout_seconds = timeout_seconds if route.timeout_seconds is None else route.timeout_seconds
        self.pause_after = pause_after if route.pause_after is None else route.pause_after
        self.is_async = any(map(inspect.iscoroutinefunction, (self.handler, type(self.handler).__call__)))
        self.health = {queue: QueueHealth() for queue in route.queues}
        self.may_have_work = True
        self._wants_claim = handlers.wants_claim(route.handler)
        self.takes_steps = handlers.wants_task(route.handler)
        awaits_steps = self.is_async or inspect.iscoroutinefunction(inspect.unwrap(self.handler))
        self._new_task: type[Steps | AsyncSteps] = AsyncSteps if awaits_steps else Steps
        self._parse = payload_parser(route.handler) if route.validates else None

    def call(self, claim: Claim) -> Any:
        """Call the handler."""
        payload = claim.payload if self._parse is None else self._parse(claim.payload)
        if self.takes_steps:
            options = {"claim": claim} if self._wants_claim else {}
            return self.handler(payload, task=self._new_task(current_replay()), **options)
        return self.handler(payload, claim=claim) if self._wants_claim else self.handler(payload)

    def unpaused_queues(self, now: float) -> list[str]:
        """Return the queues whose tasks this worker claims now."""
        return [queue for queue, health in self.health.items() if health.paused_until <= now]

    def demands(self, now: float, limit: int) -> list[Demand]:
        """Return what to claim for up to `limit` free slots."""
        free = min(self.free, limit)
        if free <= 0 or not self.may_have_work:
            return []
        queues = self.unpaused_queues(now)
        healthy = tuple(queue for queue in queues if not self.health[queue].pause_seconds)
        on_trial = tuple(queue for queue in queues if queue not in healthy and not self.health[queue].running)
        if free == 1:
            return [Demand(healthy + on_trial, 1)] if healthy or on_trial else []
        demands = (Demand(healthy, free - bool(on_trial)), Demand(on_trial, 1))
        return [demand for demand in demands if demand.queues]

    def occupy(self, claim: Claim) -> None:
        """Give a slot to a task."""
        self.free -= 1
        self.health[claim.queue].running += 1

    def vacate(self, claim: Claim, ending: Ending, now: float, *, counts_failures: bool) -> bool:
        """Free the slot of a task. Return whether that has paused its queue, or ended a pause."""
        self.free += 1
        health = self.health[claim.queue]
        health.running -= 1
        if ending.kind is Kind.DONE or ending.kind is Kind.SUSPENDED:
            return bool(health.failed_ids) and _recover(health, now)
        if ending.pause is not None:
            seconds = PAUSES[0] if ending.pause.seconds is None else ending.pause.seconds
            if health.is_postponed and health.paused_until > now and health.paused_until + 1 >= now + seconds:
                return False  # The other slots find out the same.
            return self._pause(claim.queue, now, seconds, str(ending.pause), is_postponed=True)
        if ending.kind is not Kind.FAILED or not (counts_failures and self.pause_after):
            return False
        health.failed_ids.add(claim.task_id)
        if len(health.failed_ids) < self.pause_after or health.paused_until > now:
            return False
        health.pause_seconds = min(health.pause_seconds * 2 or PAUSES[0], PAUSES[1])
        reason = f"{len(health.failed_ids)} tasks have failed in a row, the last one with {ending.error}."
        return self._pause(claim.queue, now, health.pause_seconds, reason, is_postponed=False)

    def _pause(self, queue: str, now: float, seconds: float, reason: str, *, is_postponed: bool) -> bool:
        health = self.health[queue]
        health.paused_until, health.reason, health.is_postponed = now + seconds, reason, is_postponed
        length = "until it is restarted" if math.isinf(seconds) else f"for {seconds:.0f} s"
        logger.warning("%s This worker pauses %r %s.", reason, queue, length)
        return True


def _recover(health: QueueHealth, now: float) -> bool:
    """A success ends a pause for failures: with many slots, tasks that fail just end sooner than the others."""
    health.failed_ids.clear()
    health.pause_seconds = 0.0
    if health.is_postponed or health.paused_until <= now:
        return False
    health.paused_until = now
    return True
