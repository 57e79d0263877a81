"""Views that act on all tasks that match a filter: retry them, cancel them, or mark them as dealt with.

After the user confirms, the browser submits a form once for each batch of tasks. The form holds all the state, so any
process of the service can handle the next batch. A form can arrive twice, so its tasks are counted by their state, and
not by which request has changed them.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Container, Iterator
from dataclasses import replace
from itertools import islice
from typing import Any, Final

import sqlalchemy as sa
from starlette.requests import Request
from starlette.responses import Response

from recovery.errors import NotFound, RateLimited, RecoveryError, WrongState
from recovery.http.problems import NOT_FOUND, Problem
from recovery.http.requests import number_of
from recovery.http.service import actor, own_filter
from recovery.http.views.links import UNSETTLED, resolved, selection_in
from recovery.http.views.site import Site
from recovery.http.views.task import can_retry
from recovery.model.access.rates import parse_rate
from recovery.model.cut_texts import masked_text
from recovery.model.filters import COUNTED_MAX, TaskFilter
from recovery.model.labels import label
from recovery.model.messages import Access, Actor, AuthContext, Task
from recovery.model.states import CANCELLED, OPEN, RETRYING, TASK_BAD_ENDS, TASK_OPEN
from recovery.operations.activity import database_time
from recovery.queue import Queue, database_runtime
from recovery.queue.selection import (
    RETRY_BATCH,
    BulkCancel,
    awaits_retry,
    matching_tasks,
    retry_batch_size,
    spares_started,
    to_cancel,
)
from recovery.repositories.sql.retries.retrying import RetrySql, SkipReason
from recovery.repositories.sql.unit import Unit
from recovery.short_ids import SHORT_ID_CHARACTERS, short_id
from recovery.storage.settings import Settings

ACTION_STATES: Final[dict[str, tuple[str | None, ...]]] = {
    "retry": (*TASK_BAD_ENDS, CANCELLED),
    "close": (*TASK_BAD_ENDS, CANCELLED),
    "cancel": (None, OPEN, *TASK_OPEN, RETRYING),
}
"""The task states by which the list may be filtered for each bulk action. None means no state filter."""
EXAMPLES_MAX: Final = 5
WARNED_MAX: Final = 100


async def confirm(site: Site, request: Request, access: Access) -> Response:
    """Show the confirmation page for a bulk action, with the number of matching tasks."""
    call = site.service.call
    selection = await selection_in(site.service, request, access)
    action, wanted = _checked_action(request, TaskFilter.from_texts(selection.real), access)
    # The form stores the filter with absolute times, and the current time as a cutoff, so later tasks are not affected.
    shown_at = await site.read(database_time)
    now = math.nextafter(shown_at, math.inf)
    bound = "until" if action == "cancel" else "ended_until"
    wanted = replace(wanted, **{bound: min(wanted.arguments().get(bound, now), now)})
    tasks = islice(_matching_tasks(site.service.queue, action, wanted, access), COUNTED_MAX + 1)
    listed = await call(lambda: [(task.task_id, label(task), _confirmation_of(task, action, wanted)) for task in tasks])
    names = {task_id: name for task_id, name, _ in listed}
    task_ids = list(names)[:COUNTED_MAX]
    skips = await site.read(_skips, task_ids, actor(access), by_index=True) if action == "retry" and task_ids else {}
    affected = [task_id for task_id in task_ids if task_id not in skips]
    examples = await call(lambda: list(filter(None, map(site.service.queue.task, affected[:EXAMPLES_MAX]))))
    fields = wanted.arguments() | selection.parameters_of("tenant", "cause")
    fields |= {"total": len(names), "shown_at": shown_at}
    # Remember the confirmed ids. An open task can start to match the filter later, for example because another task is
    # cancelled.
    fields["confirmed"] = "-".join(confirmation for _, _, confirmation in listed[:COUNTED_MAX])
    values: dict[str, Any] = {
        "action": action,
        "wanted": selection.shown,
        "parameters": selection.parameters | ({UNSETTLED: "1"} if UNSETTLED in request.query_params else {}),
        "fields": fields,
        "examples": examples,
        "counted_max": COUNTED_MAX,
        "skipped_count": len(skips),
        "skipped": [
            {"task_id": task_id, "name": names[task_id], "why": skips[task_id].value}
            for task_id in islice(filter(skips.__contains__, task_ids), WARNED_MAX)
        ],
    }
    warnings = await call(site.service.queue.retry_warnings, affected if action == "retry" else ())
    ids_by_warnings: dict[tuple[str, ...], list[str]] = {}
    for task_id, lines in warnings.items():
        ids_by_warnings.setdefault(tuple(lines), []).append(task_id)
    values["warned"] = [(ids, names[ids[0]], lines) for lines, ids in islice(ids_by_warnings.items(), WARNED_MAX)]
    values["more_warned"] = sum(map(len, islice(ids_by_warnings.values(), WARNED_MAX, None)))
    return await site.render("confirm", request, access, **values, **await site.details(examples, access))


def _skips(connection: sa.Connection, settings: Settings, task_ids: list[str], by: Actor) -> dict[str, SkipReason]:
    return RetrySql(Unit(connection, settings)).bulk_skips(task_ids, by)


async def act(site: Site, request: Request, access: Access, form: dict[str, str]) -> Response:
    """Apply a bulk action, such as retry or cancel, to the next batch of matching tasks, and show the progress."""
    call = site.service.call
    queue = site.service.queue
    fields: dict[str, Any] = dict(form)
    selection = await resolved(site.service, form, form, access)
    action, wanted = _checked_action(request, TaskFilter.from_texts(selection.real, number_of), access)
    fields |= {name: _count(fields, name) for name in ("total", "changed", "refused")}
    after = await site.service.find_visible(fields["after"], access) if "after" in fields else None
    has_rate_limit = action == "retry" and access.rate is not None
    size = min(RETRY_BATCH, parse_rate(access.rate).messages) if has_rate_limit else RETRY_BATCH
    if action == "retry":
        size = await call(retry_batch_size, queue, wanted, size)
    confirmed = set(fields.get("confirmed", "").split("-"))
    matches = _matching_tasks(queue, action, wanted, access, after, confirmed)
    chosen = (task for task in matches if action != "cancel" or _confirmation_of(task, action, wanted) in confirmed)
    is_held = False
    try:
        if action == "cancel":
            count, has_more = await call(
                _cancel, queue, wanted, islice(chosen, COUNTED_MAX), actor(access), fields.get("why")
            )
            fields["changed"] += count
            if not has_more and fields["changed"] < min(fields["total"], COUNTED_MAX):
                shown_at = number_of(fields.get("shown_at", "0"), "shown_at")
                fields["changed"] = await call(_count_cancelled, queue, wanted, confirmed, shown_at)
        else:
            batch = await call(lambda: {task.task_id: awaits_retry(task) for task in islice(chosen, size + 1)})
            has_more = len(batch) > size
            if batch:
                await _retry_or_resolve(site, action, dict(islice(batch.items(), size)), fields, access)
    except RateLimited:
        has_more = is_held = True
    values: dict[str, Any] = {"action": action, "fields": fields, "has_more": has_more, "counted_max": COUNTED_MAX}
    return await site.render("progress", request, access, is_held=is_held, **values)


async def _retry_or_resolve(
    site: Site, action: str, batch: dict[str, bool], fields: dict[str, Any], access: Access
) -> None:
    """Retry or resolve those tasks of a batch for which it has True. Record the progress in the form's `fields`."""
    call = site.service.call
    queue = site.service.queue
    by = actor(access)
    why = fields.get("why")
    task_ids = [task_id for task_id, is_due in batch.items() if is_due]
    if action == "retry" and task_ids:
        await site.service.use_rate(access, len(task_ids))
    refusals = await call(_retry if action == "retry" else _close, queue, task_ids, by, why) if task_ids else {}
    errors = await call(lambda: [error for key, error in refusals.items() if not _is_done(queue.task(key), action)])
    fields["changed"] += len(batch) - len(errors)
    fields["refused"] += len(errors)
    fields["after"] = list(batch)[-1]
    if errors:
        fields["error"] = masked_text(str(errors[0]))


def _is_done(task: Task | None, action: str) -> bool:
    """Return whether a task has been retried, or for the action `close`, resolved."""
    return task is not None and (task.retried_as if action == "retry" else task.resolved_at) is not None


def _count_cancelled(queue: Queue, wanted: TaskFilter, confirmed: set[str], since: float) -> int:
    short_ids = {confirmation[:SHORT_ID_CHARACTERS] for confirmation in confirmed}
    cancelled = TaskFilter(state=CANCELLED, queue=wanted.queue, sender=wanted.sender, ended_since=since)
    return sum(short_id(task.task_id) in short_ids for task in matching_tasks(queue, cancelled, with_retried=True))


def _confirmation_of(task: Task, action: str, wanted: TaskFilter) -> str:
    """Return the text by which the form remembers a task. It changes if a task that should be waiting is claimed."""
    return short_id(task.task_id) + (str(task.fence) if action == "cancel" and spares_started(wanted) else "")


def _cancel(queue: Queue, wanted: TaskFilter, tasks: Iterator[Task], by: Actor, why: str | None) -> tuple[int, bool]:
    """Cancel all plain pending tasks, and one batch of the others. Return their number, and whether any are left."""
    bulk = BulkCancel(queue, wanted)
    deque(bulk.listing(tasks), maxlen=0)
    count = sum(map(len, bulk.cancel_batches(by, why)))
    others = (task_id for task_id in islice(bulk.fences, RETRY_BATCH) if not bulk.spared_task(task_id))
    return count + sum(queue.cancel(task_id, by, why) for task_id in others), len(bulk.fences) > RETRY_BATCH


def _retry(queue: Queue, task_ids: list[str], by: Actor, why: str | None) -> dict[str, RecoveryError]:
    """Retry a batch of tasks, and return the errors for those that were refused."""
    refused: dict[str, RecoveryError] = {}
    # A task that only an operator may retry must not stop the other tasks from being retried.
    if isinstance(by, AuthContext):
        plans = database_runtime(queue).retry_plans(task_ids).items()
        refused = {task_id: refusal for task_id, plan in plans if (refusal := plan.refusal_for(by.principal))}
    allowed = [task_id for task_id in task_ids if task_id not in refused]
    acks = zip(allowed, queue.retry_batch(allowed, by, why, only_named=True), strict=True)
    return refused | {task_id: ack for task_id, ack in acks if isinstance(ack, RecoveryError)}


def _close(queue: Queue, task_ids: list[str], by: Actor, why: str | None) -> dict[str, RecoveryError]:
    errors: dict[str, RecoveryError] = {}
    for task_id in task_ids:
        try:
            queue.resolve(task_id, by=by, why=why)
        except (NotFound, WrongState) as error:
            errors[task_id] = error
    return errors


def _checked_action(request: Request, wanted: TaskFilter, access: Access) -> tuple[str, TaskFilter]:
    action = request.path_params["action"]
    own = own_filter(wanted, access)
    if action not in ACTION_STATES or own is None or (action == "close" and not access.operates):
        raise Problem(404, NOT_FOUND)
    if not wanted.arguments() or wanted.state not in ACTION_STATES[action]:
        states = ", ".join(filter(None, ACTION_STATES[action]))
        raise Problem(422, f"To {action} tasks, filter the list by one of these states: {states}.", "state")
    return action, own


def _matching_tasks(
    queue: Queue,
    action: str,
    wanted: TaskFilter,
    access: Access,
    after: Task | None = None,
    confirmed: Container[str] = (),
) -> Iterator[Task]:
    """Yield the tasks to act on. The confirmed ones keep their place in a batch after they are retried or resolved."""
    if action == "cancel":  # Cancelled tasks no longer match the filter, so each batch starts from the beginning.
        return to_cancel(queue, wanted)
    return (
        task
        for task in matching_tasks(queue, wanted, after, newest=False, with_retried=True)
        if (awaits_retry(task) and can_retry(task, access))
        or (short_id(task.task_id) in confirmed and _is_done(task, action))
    )


def _count(fields: dict[str, str], name: str) -> int:
    try:
        return int(fields.get(name, "0"))
    except ValueError as error:
        raise Problem(422, f"{name} must be a whole number.", name) from error
