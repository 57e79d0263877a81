"""What must be stored before a handler is called: the max_attempts of its function, and an approval."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final, TypeVar

from recovery import handlers
from recovery.app import FunctionRoutes, Route
from recovery.errors import Fenced, Misconfigured, RecoveryError
from recovery.model import states
from recovery.model.exchange import LOCKED, Action, Exchange, Update, Updated
from recovery.model.frozen import set_fields
from recovery.model.messages import Duration
from recovery.model.workflows.approvals import Guard
from recovery.queue import Queue
from recovery.worker import endings
from recovery.worker.execution.attempt import POLL_SECONDS, Attempt, Ending, Kind
from recovery.worker.execution.callees import Callee
from recovery.worker.loop import NO_ANSWER, PAUSE_SECONDS

R = TypeVar("R")
NO_ASKER: Final = (
    "To ask for an approval, the worker needs a name. Start it with --as NAME. "
    "If you create a Worker in Python, pass it a queue opened with principal=..."
)
NO_PERSON: Final = "approval_valid_seconds is set, but no approver is named. Add approval=PERSON."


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


def needs_gate(attempt: Attempt) -> bool:
    """Whether `ending_at_gate` has anything to do."""
    return attempt.callee.guard is not None or _lacks_own_attempts(attempt)


def ending_at_gate(queue: Queue, attempt: Attempt) -> Ending | None:
    """Return how an attempt ends before its handler is called, or None if it may begin."""
    problem = "The max_attempts of a task cannot be stored"
    try:
        if _lacks_own_attempts(attempt) and (ending := _store_own_attempts(queue, attempt)) is not None:
            return ending
        problem = "The approval of a task cannot be checked"
        return None if attempt.callee.guard is None else _ending_without_approval(queue, attempt, attempt.callee.guard)
    except Fenced as error:
        return Ending(Kind.LOST, None, error.reason)
    except Exception as error:  # noqa: BLE001 - whatever it is, the handler must not run
        cause = error if isinstance(error, RecoveryError) else handlers.origin(error)
        return endings.of_error(attempt.claim, handlers.WorkerProblem(f"{problem}: {cause}", began=False))


def _lacks_own_attempts(attempt: Attempt) -> bool:
    claim = attempt.claim
    return claim.has_default_attempts and attempt.callee.max_attempts not in (None, claim.max_attempts)


def _store_own_attempts(queue: Queue, attempt: Attempt) -> Ending | None:
    """Store it before the function begins, so that it also holds if this worker dies (clause 4.27)."""
    own = attempt.callee.max_attempts or 1
    if queue.runtime.is_service:
        own = min(own, queue.settings.attempts_max)

    def store() -> Updated | None:
        update = Update(attempt.claim, Action.RENEW, max_attempts=own)
        (answer,) = queue.runtime.exchange(Exchange(attempt.claim.owner, [update])).updated
        return None if answer.state == LOCKED else answer

    answer = _until_answered(attempt, store)
    if answer is None or attempt.interruption is not None:
        return endings.released(attempt.claim, began=False)
    if answer.lease_until is None:
        return Ending(Kind.LOST, None, answer.reason)
    attempt.renew(max(answer.fence, attempt.claim.fence), answer.lease_until, attempt.renewed_at)
    for claim in (attempt.handlers_claim, attempt.claim):
        set_fields(claim, max_attempts=own)
    if attempt.claim.attempt > own:  # A worker of an earlier release has used them up.
        return endings.failed(attempt.claim, states.ATTEMPTS_EXHAUSTED, states.ATTEMPTS_EXHAUSTED, retryable=False)
    return None


def _ending_without_approval(queue: Queue, attempt: Attempt, guard: Guard) -> Ending | None:
    """Return None if the claim now has an `approval`."""
    decision = _until_answered(attempt, lambda: queue.runtime.decide_approval(replace(attempt.claim), guard))
    if decision is not None and decision.approval is None:
        kind = Kind.SUSPENDED if decision.state in states.TASK_OPEN else Kind.PERMANENT
        return Ending(kind, None, decision.reason, stored=Updated(decision.state, attempt.claim.fence))
    if decision is None or attempt.interruption is not None:
        return endings.released(attempt.claim, began=False)
    for claim in (attempt.handlers_claim, attempt.claim):
        set_fields(claim, approval=decision.approval)
    return None


def _until_answered(attempt: Attempt, ask: Callable[[], R | None]) -> R | None:
    """Wait out a locked row, or an outage, which the keeper reports. Return None if the attempt must end first."""
    while not attempt.should_stop():
        try:
            if (answer := ask()) is not None:
                return answer
            time.sleep(POLL_SECONDS)
        except NO_ANSWER:
            time.sleep(PAUSE_SECONDS)
    return None
