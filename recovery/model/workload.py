"""How much work arrives and ends, and how long it takes."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from recovery.model.messages import WorkerSlots, WorkerStatus


@dataclass(frozen=True, slots=True)
class QueueFlow:
    """How many tasks of a queue became claimable, and how many ended, in the last minute.

    `slots` counts the slots of the live workers that serve the queue, and `busy_slots` those that run a task, of this
    queue or of another. Both are None if a worker does not report its slots. `is_estimate` marks sampled counts.
    """

    queue: str
    arrived: int
    ended: int
    slots: int | None = None
    busy_slots: int | None = None
    is_estimate: bool = False


@dataclass(frozen=True, slots=True)
class FunctionStats:
    """The tasks of a task function that ended in the last hour. `failed` includes expired tasks.

    The run times are those of the last run of each done task. `is_estimate` marks figures that come from a sample.
    """

    function: str
    done: int
    failed: int
    median_seconds: float | None = None
    p95_seconds: float | None = None
    is_estimate: bool = False


@dataclass(frozen=True, slots=True)
class Workload:
    """The flow of each active queue, and the task functions, those with the most failures and tasks first.

    `deleted_early` names the queues in which `keep` has deleted tasks. Counts of done tasks leave those out.
    """

    as_of: float
    queues: tuple[QueueFlow, ...] = ()
    functions: tuple[FunctionStats, ...] = ()
    deleted_early: tuple[str, ...] = ()


def deleted_early_note(queues: Iterable[str]) -> str:
    """Return the sentence that stands beside counts which miss the tasks that `keep` has deleted."""
    return f"Counts leave out the done tasks that keep has deleted in {', '.join(map(repr, queues))}."


def slots_of(queue: str, workers: Iterable[WorkerStatus]) -> WorkerSlots | None:
    """Add up the slots that may run the tasks of a queue. Return None if there are none, or not all are reported."""
    serving = [worker for worker in workers if worker.is_alive and queue in worker.queues]
    groups = [slots for worker in serving for slots in worker.slots if queue in slots.queues]
    if not serving or not all(worker.slots for worker in serving):
        return None
    return WorkerSlots((queue,), sum(slots.count for slots in groups), sum(slots.busy for slots in groups))


def busy_text(slots: WorkerSlots) -> str:
    """Say how many of the slots are busy."""
    return f"{slots.busy} of {slots.count} slots are busy"
