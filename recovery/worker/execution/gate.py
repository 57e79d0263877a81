"""Keeps the handlers that insist on approval from the tasks that have none."""

from __future__ import annotations

import time
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from recovery import handlers
from recovery.app import FunctionRoutes, Route
from recovery.compat.claims import update_in_place
from recovery.errors import Fenced, Misconfigured, RecoveryError
from recovery.model import states
from recovery.model.durations import Duration
from recovery.model.exchange import Updated
from recovery.model.workflows.approvals import Decision
from recovery.queue import Queue
from recovery.worker import endings
from recovery.worker.execution.attempt import Attempt, Ending, Kind
from recovery.worker.execution.callees import Callee
from recovery.worker.loop import NO_ANSWER, PAUSE_SECONDS

NO_ASKER: Final = (
    "To ask for an approval, the worker needs a name. Start it with --as NAME, or open its queue with principal=..."
)
NO_PERSON: Final = "A yes has a time for which it is valid, but nobody is asked. Add approval=PERSON."


def guarded(
    route: Route | FunctionRoutes, person: str | None, valid_seconds: Duration | None
) -> Route | FunctionRoutes:
    """Return a route with the worker's options for approvals, where it has none of its own. Raises Misconfigured."""
    if isinstance(route, Route):
        return _guarded_function(route, person, valid_seconds)
    shared = (route.approval or person, route.approval_valid_seconds or valid_seconds)
    functions = {function: _guarded_function(function, *shared) for function in route.routes.values()}
    if route.approval_valid_seconds and not (shared[0] or any(function.approval for function in functions)):
        raise Misconfigured(NO_PERSON)
    return replace(route, routes={name: functions[function] for name, function in route.routes.items()})


def _guarded_function(route: Route, person: str | None, valid_seconds: Duration | None) -> Route:
    if (person := route.approval or person) is not None:
        return replace(route, approval=person, approval_valid_seconds=route.approval_valid_seconds or valid_seconds)
    if route.approval_valid_seconds:
        raise Misconfigured(NO_PERSON)
    return route


def check_guards(queue: Queue, callees: Sequence[Callee], valid_seconds: Duration | None) -> None:
    """Raise Misconfigured if a worker could not ask for its approvals. `valid_seconds` is the worker's own option."""
    people = sorted({callee.guard.person for callee in callees if callee.guard is not None})
    if not people:
        if valid_seconds is not None:
            raise Misconfigured(NO_PERSON)
        return
    if (principal := queue.settings.principal) is None:
        raise Misconfigured(NO_ASKER)
    if principal in people:
        raise Misconfigured(
            f"The worker runs as {principal!r}, and so cannot ask {principal!r} for an approval: nobody may answer "
            "their own question. Give the worker a name of its own with --as."
        )
    queue.runtime.check_approvals(people)


def ending_without_approval(queue: Queue, attempt: Attempt) -> Ending | None:
    """Return how an attempt ends before its handler is called, or None if its claim now has an `approval`."""
    try:
        decision = _decision(queue, attempt)
    except Fenced as error:
        return Ending(Kind.LOST, None, error.reason)
    except Exception as error:  # noqa: BLE001 - whatever it is, the handler must not run
        problem = error if isinstance(error, RecoveryError) else handlers.origin(error)
        pause = handlers.Postponed(f"The approval of a task cannot be checked: {problem}", began=False)
        return endings.of_error(attempt.claim, pause)
    if decision is not None and decision.approval is None:
        kind = Kind.SUSPENDED if decision.state in states.TASK_OPEN else Kind.PERMANENT
        return Ending(kind, None, decision.reason, stored=Updated(decision.state, attempt.claim.fence))
    if decision is None or attempt.interruption is not None:
        return endings.released(attempt.claim, began=False)
    for claim in (attempt.handlers_claim, attempt.claim):
        update_in_place(claim, approval=decision.approval)
    return None


def _decision(queue: Queue, attempt: Attempt) -> Decision | None:
    """Wait out an outage, which the keeper reports. Return None if the attempt must end first."""
    assert attempt.callee.guard is not None
    while not attempt.should_stop():
        try:
            return queue.runtime.decide_approval(replace(attempt.claim), attempt.callee.guard)
        except NO_ANSWER:
            time.sleep(PAUSE_SECONDS)
    return None
