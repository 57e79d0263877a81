"""The types for workload statistics: queue throughput, slot usage and the run times of task functions."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from recovery.model.messages import WorkerSlots, WorkerStatus


@dataclass(frozen=True, slots=True)
class QueueFlow:
    """One queue's traffic in the last minute: how many tasks became claimable, and how many ended.

    - `slots`: the total slots of the live workers that serve the queue. None if a worker does not report its slots.
    - `busy_slots`: how many of those slots are running a task from any queue. None whenever `slots` is None.
    - `is_estimate`: True if the counts come from a sample.
    """

    queue: str
    arrived: int
    ended: int
    slots: int | None = None
    busy_slots: int | None = None
    is_estimate: bool = False


@dataclass(frozen=True, slots=True)
class FunctionStats:
    """Statistics for one task function over the last hour.

    `failed` counts tasks, including expired ones. `failed_attempts` also counts the failures that are retried. The run
    times cover only the last run of each successful task. `is_estimate` is True if the figures come from a sample.
    """

    function: str
    done: int
    failed: int
    median_seconds: float | None = None
    p95_seconds: float | None = None
    is_estimate: bool = False
    failed_attempts: int = 0


@dataclass(frozen=True, slots=True)
class Workload:
    """Recent statistics for each active queue and each task function.

    - `functions`: sorted by most failures, then by most successes.
    - `deleted_early`: the queues whose counts of done tasks are too low, because some tasks were sent with a short
      retention period (`keep=`) and are already deleted.
    """

    as_of: float
    queues: tuple[QueueFlow, ...] = ()
    functions: tuple[FunctionStats, ...] = ()
    deleted_early: tuple[str, ...] = ()


def deleted_early_note(queues: Iterable[str]) -> str:
    """Return a footnote warning that these queues' counts are too low, because `keep=` has deleted done tasks early."""
    return f"Counts leave out the done tasks that keep has deleted in {', '.join(map(repr, queues))}."


def slots_of(queue: str, workers: Iterable[WorkerStatus]) -> WorkerSlots | None:
    """Sum the total and busy slots of the live workers that serve a queue.

    Return None if no live worker serves the queue, or if one of them does not report its slots.
    """
    serving = [worker for worker in workers if worker.is_alive and queue in worker.queues]
    groups = [slots for worker in serving for slots in worker.slots if queue in slots.queues]
    if not serving or not all(worker.slots for worker in serving):
        return None
    return WorkerSlots((queue,), sum(slots.count for slots in groups), sum(slots.busy for slots in groups))


def busy_text(slots: WorkerSlots) -> str:
    """Format slot usage for display, such as `3 of 8 slots are busy`."""
    return f"{slots.busy} of {slots.count} slots are busy"
