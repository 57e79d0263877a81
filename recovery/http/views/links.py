"""Builds and reads the query strings with which links and forms select tasks (clause 8.21).

A query must neither reveal a secret, nor select by a masked text. So a masked tenant or cause comes with a task that
has it, as in `tenant=https://***@host&tenant_of=TASK`. Other masked names get no link.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Final
from urllib.parse import urlencode

from starlette.requests import Request

from recovery.http.problems import Problem
from recovery.http.service import Service, visible_part
from recovery.http.views.forms import filter_texts
from recovery.model.failures import cause_of, masked_cause
from recovery.model.messages import Access, Task
from recovery.model.overview import (
    BAD_END_HOURS,
    FALLING_BEHIND,
    KEY_HELD,
    WILL_EXPIRE,
    Concern,
    FailureGroup,
    Overview,
)
from recovery.model.secrets import MASK, masked_urls
from recovery.model.states import OPEN, OUTCOME_UNKNOWN, PENDING, RETRYING, TASK_BAD_ENDS
from recovery.operations.failure_groups import FailureGroups
from recovery.queue import Queue
from recovery.repositories.sql.unit import Unit

MASKS: Final[Mapping[str, Callable[[str], str]]] = {"tenant": masked_urls, "cause": masked_cause}
"""The criteria that a task can stand for, and how each is masked."""
UNSETTLED: Final = "unsettled"
"""The parameter that restricts a list of failures to those that need attention."""
PAUSES_MAX: Final = 10
"""How many of a queue's paused tenants the overview considers for its list."""
OUTDATED: Final = "This link is out of date, because the task that it refers to is gone. Follow a new link to it."


@dataclass(frozen=True, slots=True)
class Selection:
    """A filter on the page.

    `real` has the criteria to act on, and must never be rendered. `shown` has the same for display. `references` has
    the parameters, such as `tenant_of`, that lead from one to the other.
    """

    real: dict[str, str]
    shown: dict[str, str]
    references: dict[str, str]

    @property
    def parameters(self) -> dict[str, str]:
        """The parameters with which a link selects the same tasks."""
        return self.shown | self.references

    def parameters_of(self, *names: str) -> dict[str, str]:
        """Return the parameters for only some of the criteria."""
        return {name: text for name, text in self.parameters.items() if name.removesuffix("_of") in names}


def is_masked(name: str) -> bool:
    """Return whether the page hides a part of a name."""
    return masked_urls(name) != name


def query_of(task_id: str | None = None, /, **criteria: str | None) -> str | None:
    """Return the query string for some criteria, or None if it would have a secret.

    `task_id` names a task that has the tenant and the cause.
    """
    parameters = {}
    for name, value in criteria.items():
        if not value:
            continue
        parameters[name] = MASKS.get(name, masked_urls)(value)
        if parameters[name] != value:
            if task_id is None or name not in MASKS:
                return None
            parameters[f"{name}_of"] = task_id
    return urlencode(parameters)


def query_of_concern(concern: Concern, task_of_tenant: str | None) -> str | None:
    """Return the query for the tasks of a "Needs attention" entry, or None if no link can select them."""
    if concern.queue is None:
        is_state = concern.kind in (*TASK_BAD_ENDS, RETRYING, OUTCOME_UNKNOWN)
        return query_of(**_needing_attention(concern.kind)) if is_state else None
    state = OPEN if concern.kind in (FALLING_BEHIND, WILL_EXPIRE, KEY_HELD) else PENDING
    return query_of(task_of_tenant, queue=concern.queue, state=state, function=concern.function, tenant=concern.tenant)


def query_of_group(group: FailureGroup, state: str) -> str | None:
    """Return the query for a group of similar failures, or None if no link can select them."""
    criteria = {"function": group.function, "queue": group.queue, "cause": group.cause}
    return query_of(group.task_id, **_needing_attention(state), **criteria)


def _needing_attention(state: str) -> dict[str, str]:
    if state in TASK_BAD_ENDS:
        return {"state": state, "ended_since": f"{BAD_END_HOURS}h", UNSETTLED: "1"}
    return {"state": state}


def tasks_of_tenants(queue: Queue, overview: Overview) -> dict[tuple[str | None, str | None], str]:
    """Return a task's id for each masked tenant on the overview that has one, by its queue and name."""
    tenants = {(status.queue, status.tenant) for status in overview.tenants}
    tenants |= {(concern.queue, concern.tenant) for concern in overview.attention if concern.queue}
    for status in overview.queues:
        pauses = status.limit.paused_tenants if status.limit else ()
        tenants |= {(status.queue, pause.tenant) for pause in pauses[:PAUSES_MAX]}
    return {
        (name, tenant): task.task_id
        for name, tenant in tenants
        if tenant and is_masked(tenant)
        for task in queue.tasks(queue=name, tenant=tenant, limit=1)
    }


async def selection_in(service: Service, request: Request, access: Access) -> Selection:
    """Return the filter in a request's query string."""
    return await resolved(service, filter_texts(request), request.query_params, access)


async def resolved(service: Service, shown: dict[str, str], parameters: Mapping[str, str], access: Access) -> Selection:
    """Look up the real values of the masked criteria. Raises Problem if the task for one is gone."""
    real = dict(shown)
    references = {}
    for name, mask in MASKS.items():
        task_id = parameters.get(f"{name}_of")
        if task_id is None or MASK not in shown.get(name, ""):  # The user may have typed another value.
            continue
        task = await service.call(service.queue.task, task_id)
        if task is None or visible_part(task, access) is None:
            raise Problem(404, OUTDATED)
        candidates = [task.tenant or ""] if name == "tenant" else await service.call(_causes, service, task)
        if matches := [value for value in candidates if mask(value) == shown[name]]:
            real[name] = matches[0]
            references[f"{name}_of"] = task_id
    return Selection(real, shown, references)


def _causes(service: Service, task: Task) -> Iterable[str]:
    """Return the causes that a task has, or had while it was waiting for its next attempt."""
    runtime = service.runtime
    stored = runtime.read(lambda connection: FailureGroups(Unit(connection, runtime.settings)).causes_of(task.task_id))
    return [*stored, cause_of(task.reason), cause_of(task.last_error)]
