"""Retry or cancel all tasks of a filter: a confirmation, then one batch per request, which shows the progress.

The form carries all state, so any process of the service can take the next batch.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from dataclasses import replace
from itertools import islice
from typing import Any, Final

from starlette.requests import Request
from starlette.responses import Response

from recovery.errors import RateLimited, RecoveryError
from recovery.http.problems import NOT_FOUND, Problem
from recovery.http.requests import number_of
from recovery.http.service import actor
from recovery.http.views.forms import checked_form, filter_texts, own_filter
from recovery.http.views.site import Site
from recovery.http.views.task import can_retry
from recovery.model.filters import CRITERIA, TaskFilter
from recovery.model.messages import Access, Task
from recovery.model.rates import parse_rate
from recovery.model.states import CANCELLED, RETRYING, TASK_BAD_ENDS, TASK_OPEN
from recovery.operations.activity import database_time
from recovery.queue import Queue
from recovery.queue.selection import RETRY_BATCH, to_cancel, to_retry

ACTION_STATES: Final[dict[str, tuple[str | None, ...]]] = {
    "retry": (*TASK_BAD_ENDS, CANCELLED),
    "cancel": (None, *TASK_OPEN, RETRYING),
}
"""The states that the filter of each action may name."""
COUNTED_MAX: Final = 10_000
EXAMPLES_MAX: Final = 5


async def confirm(site: Site, request: Request, access: Access) -> Response:
    """Say how many tasks fit. The form fixes the filter's times, so that later tasks are left alone."""
    texts = filter_texts(request)
    action, wanted = _checked(request, TaskFilter.from_texts(texts), access)
    now = math.nextafter(await site.read(database_time), math.inf)
    bound = "ended_until" if action == "retry" else "until"
    wanted = replace(wanted, **{bound: min(wanted.arguments().get(bound, now), now)})
    tasks = islice(_chosen(site.service.queue, action, wanted, access), COUNTED_MAX + 1)
    examples = await site.service.call(lambda: list(islice(tasks, EXAMPLES_MAX)))
    total = len(examples) + await site.service.call(lambda: sum(1 for _ in tasks))
    values: dict[str, Any] = {"action": action, "wanted": texts, "criteria": CRITERIA, "examples": examples}
    values |= {"fields": wanted.arguments() | {"total": total}, "counted_max": COUNTED_MAX}
    return await site.render("confirm", request, access, **values, **await site.details(examples, access))


async def act(site: Site, request: Request, access: Access) -> Response:
    """Retry or cancel the next batch."""
    call, queue = site.service.call, site.service.queue
    fields: dict[str, Any] = await checked_form(request)
    action, wanted = _checked(request, TaskFilter.from_texts(fields, number_of), access)
    fields |= {name: _count(fields, name) for name in ("total", "changed", "refused")}
    after = await site.service.find_visible(fields["after"], access) if "after" in fields else None
    is_rated = action == "retry" and access.rate is not None
    size = min(RETRY_BATCH, parse_rate(access.rate).messages) if is_rated else RETRY_BATCH
    tasks = islice(_chosen(queue, action, wanted, access, after), size + 1)
    task_ids = await call(lambda: [task.task_id for task in tasks])
    has_more, is_held = len(task_ids) > size, False
    try:
        if task_ids:
            await _change(site, action, task_ids[:size], fields, access)
    except RateLimited:
        has_more = is_held = True
    values: dict[str, Any] = {"action": action, "fields": fields, "has_more": has_more, "counted_max": COUNTED_MAX}
    return await site.render("progress", request, access, wanted=filter_texts(request), is_held=is_held, **values)


async def _change(site: Site, action: str, task_ids: list[str], fields: dict[str, Any], access: Access) -> None:
    """Retry or cancel a batch, and note the outcome in the fields of the next form."""
    call, queue = site.service.call, site.service.queue
    by, why = actor(access), fields.get("why")
    if action == "cancel":
        fields["changed"] += await call(lambda: sum(queue.cancel(task_id, by, why) for task_id in task_ids))
        return
    await site.service.use_rate(access, len(task_ids))
    errors = [ack for ack in await call(queue.retry_batch, task_ids, by, why) if isinstance(ack, RecoveryError)]
    fields["changed"] += len(task_ids) - len(errors)
    fields["refused"] += len(errors)
    fields["after"] = task_ids[-1]
    if errors:
        fields["error"] = str(errors[0])


def _checked(request: Request, wanted: TaskFilter, access: Access) -> tuple[str, TaskFilter]:
    action, own = request.path_params["action"], own_filter(wanted, access)
    if action not in ACTION_STATES or own is None:
        raise Problem(404, NOT_FOUND)
    if not wanted.arguments() or wanted.state not in ACTION_STATES[action]:
        states = ", ".join(filter(None, ACTION_STATES[action]))
        raise Problem(422, f"To {action} tasks, filter the list by one of these states: {states}.", "state")
    return action, own


def _chosen(queue: Queue, action: str, wanted: TaskFilter, access: Access, after: Task | None = None) -> Iterator[Task]:
    if action == "cancel":  # Cancelled tasks leave the filter, so each batch starts from the top.
        return to_cancel(queue, wanted)
    return (task for task in to_retry(queue, wanted, after, newest=False) if can_retry(task, access))


def _count(fields: dict[str, str], name: str) -> int:
    try:
        return int(fields.get(name, "0"))
    except ValueError as error:
        raise Problem(422, f"{name} must be a whole number.", name) from error
