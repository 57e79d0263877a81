"""The Retry form of a task's page, and what the page says about retries and cleanups (clause 11.8)."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum
from typing import Any, Final

import sqlalchemy as sa

from recovery.http.problems import Problem
from recovery.http.requests import number_of
from recovery.http.service import actor, check_may_send
from recovery.http.views.site import Site
from recovery.model.messages import Access, Task
from recovery.model.states import CANCELLED, DONE
from recovery.queue import Queue, database_runtime
from recovery.queue.resolve_warnings import request_of
from recovery.repositories.sql.entries import RETRY, EntryKind
from recovery.repositories.sql.retries.retry_plans import RetryPlan, RetryPlanSql
from recovery.repositories.sql.unit import Unit
from recovery.storage.settings import Settings

CHOICES: Final = {"from_start": "from the start", "despite_cleanup": "despite the cleanup"}
"""The ways to retry a task after a cleanup: the arguments of `Queue.retry`, and the words for them."""
NEEDS_CHOICE: Final = (
    "This task has taken a cleanup, such as a refund, so nothing was retried. "
    "Choose either “From the start” or “Despite the cleanup”."
)
TOO_LATE: Final = "too_late"
"""The parameter with which a retry's page says that it is not the outcome of the user's form."""


@dataclass(frozen=True, slots=True)
class PastRetry:
    """Who has retried a task, and how. `how` is empty for an ordinary retry."""

    by: str
    is_from_start: bool
    how: str


class Hindrance(StrEnum):
    """Why the result of a failed call does not let its request continue."""

    CANCELLED = "cancelled"
    CLEANUP = "cleanup"


@dataclass(frozen=True, slots=True)
class StoppedRequest:
    """A request that only a retry continues, whatever results its calls get."""

    task_id: str
    hindrance: Hindrance


async def retry(site: Site, task: Task, fields: dict[str, str], access: Access) -> str:
    """Retry a task, unless that has been done already. Return the path of the retry's page."""
    chosen = [name for name in CHOICES if name in fields or name == fields.get("cleanup")]
    retry_id = task.retried_as  # If that retry has failed already, `Queue.retry` would make another.
    if retry_id is None:
        check_may_send(task, access)
        options = await _options(site, task, fields, chosen)
        await site.service.use_rate(access)
        retried = await site.service.call(site.service.queue.retry, task.task_id, actor(access), **options)
        retry_id = retried.task_id
    past = await site.read(past_retry, task.task_id, by_index=True)
    is_own = past is None or (past.by == access.name and past.is_from_start == ("from_start" in chosen))
    return f"/tasks/{retry_id}" if is_own else f"/tasks/{retry_id}?{TOO_LATE}=1"


async def _options(site: Site, task: Task, fields: dict[str, str], chosen: list[str]) -> dict[str, Any]:
    """Return the arguments for `Queue.retry`. Raises Problem if the user must first decide about a cleanup."""
    why = fields.get("why")
    plans = await site.service.call(site.service.runtime.retry_plans, [task.task_id])
    if any(plan.passes_cleanup() for plan in plans.values()):
        if len(chosen) != 1:
            raise Problem(409, NEEDS_CHOICE)
        why = "; ".join(filter(None, (why, CHOICES[chosen[0]])))
    budget_usd = number_of(fields["budget_usd"], "budget_usd") if "budget_usd" in fields else None
    return {"why": why, "budget_usd": budget_usd} | dict.fromkeys(chosen, True)


def past_retry(connection: sa.Connection, settings: Settings, task_id: str) -> PastRetry | None:
    """Return how a task was retried, or None if it was not."""
    plan = RetryPlanSql(Unit(connection, settings)).plans([task_id]).get(task_id)
    if plan is None or not plan.was_retried():
        return None
    entry = next(entry for entry in plan.entries if entry.subject == RETRY)
    is_from_start = entry.kind != EntryKind.CONTINUED
    if is_from_start:
        how = CHOICES["from_start"]
    elif plan.passes_cleanup():
        how = CHOICES["despite_cleanup"]
    else:
        how = "without repeating its finished steps" if plan.steps else ""
    return PastRetry(entry.owner, is_from_start, how)


def stopped_request(queue: Queue, call: Task) -> StoppedRequest | None:
    """Return the request of a call, if a result for that call does not let it continue."""
    plan = _plan_of_request(queue, call)
    if plan is None:
        return None
    if plan.task.state == CANCELLED:
        return StoppedRequest(plan.task.task_id, Hindrance.CANCELLED)
    return StoppedRequest(plan.task.task_id, Hindrance.CLEANUP) if plan.passes_cleanup() else None


def takes_result(queue: Queue, task: Task) -> bool:
    """Return whether an unsuccessful task can be given a result. Only some calls can (clause 11.26)."""
    if task.caller is None:
        return True
    plan = _plan_of_request(queue, task)
    return plan is not None and task.task_id in plan.resolvable_calls()


def _plan_of_request(queue: Queue, call: Task) -> RetryPlan | None:
    """Return the plan for retrying a call's request, or None if that is open or done, or has used the call's result."""
    request = request_of(queue, call)
    if request is None or (call.state == DONE and request.retried_as):
        return None
    return database_runtime(queue).retry_plans([request.task_id]).get(request.task_id)
