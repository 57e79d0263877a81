"""Select tasks by a filter, so that the command line and the web page can list, retry, close or cancel them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Final

from recovery.model.argument_search import MASKED_LINK, UPLOAD
from recovery.model.excerpts import BATCH_BYTES_MAX
from recovery.model.filters import TaskFilter
from recovery.model.inputs.new_messages import HOOK_PREFIX
from recovery.model.messages import Actor, Task
from recovery.model.states import (
    ASKED,
    BLOCKED,
    CANCELLED,
    OPEN,
    OUTCOME_UNKNOWN,
    PENDING,
    REPLACED_BY,
    RUNNING,
    SKIPPED_FOR,
    SKIPPED_FOR_OPEN,
    SUSPENDED,
)
from recovery.queue import database_runtime
from recovery.queue.queue import Queue
from recovery.storage.settings import WEEK_SECONDS

RETRY_BATCH: Final = 200
"""The number of tasks to retry per batch. It is small because each retry copies a payload."""
CANCEL_BATCH: Final = 500
CANCEL_ORDER: Final = (BLOCKED, SUSPENDED, PENDING, RUNNING, ASKED, OPEN)
"""The order in which a bulk cancellation goes through the task states.

Blocked and suspended tasks come first. Otherwise, cancelling the task that they are waiting for would let them run.
The last pass finds the tasks that the others missed, because they changed their state meanwhile.
"""


def matching_tasks(
    queue: Queue, wanted: TaskFilter, after: Task | None = None, *, newest: bool = True, with_retried: bool = False
) -> Iterator[Task]:
    """Yield all tasks that match the filter. By default, the newest come first and retried tasks are omitted."""
    while page := queue.tasks(**wanted.arguments(), newest=newest, after=after):
        yield from (task for task in page if with_retried or task.retried_as is None)
        after = page[-1]


def to_list(queue: Queue, wanted: TaskFilter, after: Task | None = None) -> Iterator[Task]:
    """Yield the tasks to show in a task list, newest first."""
    return matching_tasks(queue, wanted, after, with_retried=lists_retried(wanted))


def search_note(queue: Queue, wanted: TaskFilter) -> str | None:
    """Return a sentence for the user if a search that sees only excerpts may have missed tasks."""
    if wanted.argument is None or queue.runtime.is_service:  # A service searches the whole payloads.
        return None
    count = database_runtime(queue).large_payloads(wanted).task_count
    return f"The search skipped the long values in {count:,} large payload{'s' * (count > 1)}." if count else None


def why_nothing_matches(wanted: TaskFilter) -> str:
    """Return advice if a search has something that cannot match, or else an empty text."""
    text = wanted.argument or wanted.text or ""
    is_vague = MASKED_LINK.search(text) or UPLOAD.search(text)
    return "A masked link or a size matches no task. Search for another argument." if is_vague else ""


def retry_batch_size(queue: Queue, wanted: TaskFilter, count_max: int = RETRY_BATCH) -> int:
    """Return how many of the tasks that match a filter to retry in one transaction. Large ones make it fewer."""
    bytes_max = database_runtime(queue).large_payloads(wanted).bytes_max
    return max(1, min(count_max, BATCH_BYTES_MAX // max(bytes_max, 1)))


def lists_retried(wanted: TaskFilter) -> bool:
    """Return whether a task list should also show old tasks that a manual retry has replaced."""
    # A list for a time range serves as a history, so it includes them. The exception is a filter with a state and no
    # end time, such as `--state failed --since 1h`, where the user wants to see what still needs action.
    has_start = (wanted.since, wanted.ended_since) != (None, None)
    has_end = (wanted.until, wanted.ended_until) != (None, None)
    return has_end or (has_start and wanted.state is None)


def to_retry(queue: Queue, wanted: TaskFilter, after: Task | None = None, *, newest: bool = True) -> Iterator[Task]:
    """Yield the tasks that a bulk `retry` or `resolve` should act on: those that match and are not yet dealt with."""
    return filter(awaits_retry, matching_tasks(queue, wanted, after, newest=newest))


def awaits_retry(task: Task) -> bool:
    """Return whether an unsuccessful task is not yet dealt with.

    Child tasks are left out, because they are retried with their workflow. So are those that `if_open` has dropped.
    """
    return task.caller is None and task.retried_as is None and task.resolved_at is None and not _is_dropped(task)


def with_unknown_outcome(queue: Queue, task_ids: list[str]) -> list[str]:
    """Return those of these requests that have a call with an unknown outcome, at any depth (clause 11.36)."""
    requests = {_request_of(queue, call) for call in matching_tasks(queue, TaskFilter(state=OUTCOME_UNKNOWN))}
    for at in range(0, len(task_ids), RETRY_BATCH):
        warned = queue.retry_warnings(task_ids[at : at + RETRY_BATCH]).keys() - requests
        requests.update(task_id for task_id in warned if _repeats_unlisted_call(queue, task_id))
    return [task_id for task_id in task_ids if task_id in requests]


def _request_of(queue: Queue, task: Task) -> str:
    """Return the id of the latest retry of a call's outermost caller."""
    while (next_id := task.caller or task.retried_as) and (following := queue.task(next_id)):
        task = following
    return task.task_id


def _repeats_unlisted_call(queue: Queue, task_id: str) -> bool:
    """Return whether a retry would repeat a call that the filter no longer finds, because it is dismissed or old."""
    explanation = queue.explain(task_id)
    calls = filter(None, (queue.task(str(step.task_id)) for step in explanation.uncertain_calls))
    return any(call.resolved_at or (call.ended_at or 0.0) < explanation.as_of - WEEK_SECONDS for call in calls)


def _is_dropped(task: Task) -> bool:
    # A stored task may lack `superseded_by`, so read its reason. That wording is part of the contract.
    has_reason = (task.reason or "").startswith((SKIPPED_FOR, SKIPPED_FOR_OPEN, REPLACED_BY))
    return has_reason and task.state == CANCELLED and task.key is not None


def to_cancel(queue: Queue, wanted: TaskFilter) -> Iterator[Task]:
    """Yield the tasks that match a filter, for a bulk cancellation. A filter without a state matches all open tasks.

    A child task is skipped if its workflow also matches, because cancelling the workflow cancels the child. The
    tasks of `on_abandoned` hooks clean up after a cancellation, so they match only by their queue or function.
    """
    seen = set()
    children = {}
    for state in CANCEL_ORDER if wanted.state in (None, OPEN) else [wanted.state]:
        for task in matching_tasks(queue, replace(wanted, state=state), newest=state not in (SUSPENDED, PENDING)):
            if task.message_id.startswith(HOOK_PREFIX) and wanted.function is None and wanted.queue is None:
                continue
            if task.caller is not None:
                children[task.task_id] = task
            elif task.task_id not in seen:
                yield task
            seen.add(task.task_id)
    # Children come last, because cancelling one before its workflow would wake the workflow.
    yield from (task for task in children.values() if task.caller not in seen)


def spares_started(wanted: TaskFilter) -> bool:
    """Return whether a bulk cancellation is only for waiting tasks, and so must spare those that start meanwhile."""
    return wanted.state not in (None, OPEN, RUNNING)


class BulkCancel:
    """Remembers the tasks that were listed for a bulk cancellation, and cancels the plain ones ahead of the workers."""

    def __init__(self, queue: Queue, wanted: TaskFilter) -> None:
        self._queue = queue
        self._wanted = wanted
        self.fences: dict[str, int] = {}
        """The listed tasks that no batch has cancelled, by id. The caller cancels these one by one."""
        self._claim_order: dict[str, tuple[int, float]] = {}

    def listing(self, tasks: Iterable[Task]) -> Iterator[Task]:
        """Yield the tasks, and remember each."""
        for task in tasks:
            self.fences[task.task_id] = task.fence
            if task.state == PENDING and task.key is None and task.caller is None:
                self._claim_order[task.task_id] = (-task.priority, task.available_at)
            yield task

    def cancel_batches(self, by: Actor, why: str | None) -> Iterator[list[str]]:
        """Cancel pending tasks without a key or a caller, starting with the next to run. Yield each batch's ids."""
        if self._queue.runtime.is_service:
            return
        task_ids = sorted(self._claim_order, key=self._claim_order.__getitem__)
        for at in range(0, len(task_ids), CANCEL_BATCH):
            batch = {task_id: self.fences[task_id] for task_id in task_ids[at : at + CANCEL_BATCH]}
            cancelled = database_runtime(self._queue).cancel_unclaimed(batch, by, why)
            for task_id in cancelled:
                del self.fences[task_id]
            yield [task_id for task_id in batch if task_id in cancelled]

    def spared_task(self, task_id: str) -> Task | None:
        """Return an open task if it must be spared, because it was claimed after it had been listed."""
        # Compare fences instead of states, because a workflow that has started is pending again while it sleeps.
        task = self._queue.task(task_id) if spares_started(self._wanted) else None
        return task if task is not None and task.ended_at is None and task.fence != self.fences[task_id] else None
