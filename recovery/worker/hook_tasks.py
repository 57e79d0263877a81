"""Turns `on_abandoned` hooks into task functions, and sends their tasks (clause 4.40)."""

from __future__ import annotations

import inspect
import math
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any, Final

from recovery.app.abandoned_hooks import AbandonedHook
from recovery.app.application import App, FunctionRoutes, Route
from recovery.app.task_functions import TaskFunction
from recovery.errors import Misconfigured, RecoveryError
from recovery.handlers import Failed
from recovery.model.chunks import current_details, current_payload
from recovery.model.encoding.details import Details
from recovery.model.exchange import HOOK_QUEUE_SUFFIX
from recovery.model.messages import Claim, Task
from recovery.queue import Queue, database_runtime
from recovery.repositories.sql.tasks.abandoned import (
    AbandonedSql,
    HookSubscription,
    depth_in,
    hook_depth,
    hook_message_id,
)
from recovery.repositories.sql.unit_runner import UnitRunner
from recovery.worker.loop import NO_ANSWER, logger

SEARCH_SECONDS: Final = 5.0
LOOK_BACK_SECONDS: Final = {0.0: 60.0, 60.0: 3_600.0, 3_600.0: math.inf}
"""How far a search looks back, by the seconds between two such searches. An ending can commit long after its time."""
BATCH_TASKS: Final = 100
APP: Final = "app"
NEEDS_DATABASE: Final = (
    "The App has an on_abandoned hook, and a worker with a token cannot search for ended tasks. Give this worker the "
    "URL of the database."
)


class HookTasks:
    """The `on_abandoned` hooks of one worker. `routes` has the worker's routes, with the hooks' functions added."""

    is_in_test = False
    """A test has no deploy, so a hook counts from its registration. Searches wait until no handler is running."""

    def __init__(self, queue: Queue, app: App, routes: Sequence[Route | FunctionRoutes]) -> None:
        self._queue = queue
        self._app = app
        self._hooks: dict[HookSubscription, AbandonedHook] = {}
        self.function_names: set[str | None] = set()
        self.routes = [self._with_hooks(route) for route in routes]
        if app.abandoned_hooks and hook_depth not in app.database.carry:
            app.database.carry = (*app.database.carry, hook_depth)
        if self._hooks and queue.runtime.is_service:
            raise Misconfigured(NEEDS_DATABASE)
        self._created_at = time.monotonic()
        self._deployed_at: dict[HookSubscription, float] = {}
        self._searched_at = dict.fromkeys(LOOK_BACK_SECONDS, -math.inf)
        self._batches: deque[tuple[HookSubscription, Sequence[str]]] = deque()
        self._lock = threading.Lock()
        self._has_found = False

    def _with_hooks(self, route: Route | FunctionRoutes) -> Route | FunctionRoutes:
        queue = route.queues[0]
        app_hooks = self._app.abandoned_hooks
        # A queue of their own keeps hook tasks clear of the other's pause and limits, and of workers without the hook.
        own = FunctionRoutes((queue + HOOK_QUEUE_SUFFIX,))
        if isinstance(route, Route):
            self._add(app_hooks, APP, queue, own, {None: "app_on_abandoned"})
            shared = FunctionRoutes(
                route.queues,
                route.slots,
                route.pause_after,
                pause_all=route.pause_all,
                handler=route,
                prefetch=route.prefetch,
            )
        else:
            shared = route
            for name, function in ((name, each.function) for name, each in route.routes.items()):
                self._add(_hooks_of(function), f"{name}()", queue, own, {name: f"{name}.on_abandoned"}, function)
            if route.routes:
                self._add(app_hooks, APP, queue, own, {name: f"{name}.app_on_abandoned" for name in route.routes})
        self.function_names.update(own.routes)
        # They share the slots, so that a worker with one slot can still interrupt a plain function.
        return (
            replace(shared, queues=route.queues + own.queues, routes=shared.routes | own.routes)
            if own.routes
            else route
        )

    def _add(
        self,
        hooks: Sequence[AbandonedHook],
        owner: str,
        queue: str,
        to: FunctionRoutes,
        names: dict[str | None, str],
        parser: TaskFunction[..., ..., Any] | None = None,
    ) -> None:
        """Add task functions for one owner's hooks. They are named by position, so renaming a hook loses no task."""
        inherited = ("max_attempts", "backoff", "timeout_seconds")
        defaults = {option: value for option, value in self._app.defaults.items() if option in inherited}
        for position, hook in enumerate(hooks, 1):
            suffix = "" if position == 1 else f"_{position}"
            functions = {ended: name + suffix for ended, name in names.items()}
            hook_app = App(defaults=defaults)
            hook_app.routes[to.queues[0]] = to
            options: dict[str, Any] = {**hook.options, "queue": to.queues[0], "claim": True}
            for name in functions.values():
                function = hook_app.task(_task_function(self._app, hook, parser), name=name, **options)
            subscription = HookSubscription(
                owner + suffix, queue, to.queues[0], functions, function.max_attempts, is_of_app=owner == APP
            )
            self._hooks[subscription] = hook

    def send_some(self) -> float:
        """Send the next batch of hook tasks, and return the seconds until this should be called again."""
        if not self._hooks:
            return math.inf
        try:
            self._send_batch()
        except RecoveryError as error:
            if not isinstance(error, NO_ANSWER):  # The worker reports an outage.
                logger.warning("The tasks for on_abandoned could not be sent (retrying shortly): %s", error)
            return SEARCH_SECONDS
        if self.is_in_test:
            return math.inf
        return 0.0 if self._batches else SEARCH_SECONDS

    def may_have_work(self) -> bool:
        """Send hook tasks now, and return whether a draining worker has to look for work again."""
        if not self._hooks:
            return False
        self._send_batch()
        has_found = self._has_found
        self._has_found = False
        return has_found or bool(self._batches)

    def _send_batch(self) -> None:
        units = UnitRunner(database_runtime(self._queue).transactions, self._queue.settings)
        with self._lock:
            if not self._batches:
                self._search(units)
            if self._batches:
                count = units.write(lambda unit: AbandonedSql(unit).send(*self._batches[0]), repeatable=True)
                self._batches.popleft()
                self._has_found |= count > 0

    def _search(self, units: UnitRunner) -> None:
        if not self._deployed_at:
            hooks = sorted(self._hooks, key=lambda hook: hook.subject)  # Two workers must lock in the same order.
            self._deployed_at = units.write(
                lambda unit: {hook: AbandonedSql(unit).deploy(hook, self._age_of(hook)) for hook in hooks},
                repeatable=True,
            )
        clock = self._queue.settings.clock
        now = time.time() if clock is None else clock.now
        due = {every: abs(now - at) for every, at in self._searched_at.items() if abs(now - at) >= every}
        seconds = max(elapsed + LOOK_BACK_SECONDS[every] for every, elapsed in due.items())
        unseen = units.read(lambda unit: AbandonedSql(unit).unseen(self._deployed_at, seconds), by_index=True)
        self._searched_at |= dict.fromkeys(due, now)
        for hook, task_ids in unseen.items():
            self._batches += ((hook, task_ids[at : at + BATCH_TASKS]) for at in range(0, len(task_ids), BATCH_TASKS))

    def _age_of(self, hook: HookSubscription) -> float:
        """Return how long this worker has had a hook. The database may have been unavailable at first."""
        if self._queue.settings.clock is not None:
            return 0.0
        return time.monotonic() - (self._hooks[hook].registered_at if self.is_in_test else self._created_at)


def _hooks_of(function: object) -> tuple[AbandonedHook, ...]:
    """Return a task function's hooks. One that was registered again, for a second queue, keeps those that it had."""
    return _hooks_of(function.function) + function.abandoned_hooks if isinstance(function, TaskFunction) else ()


def _task_function(app: App, hook: AbandonedHook, parser: TaskFunction[..., ..., Any] | None) -> Callable[..., Any]:
    """Return a function that takes a claim, perhaps a session, and a task's id, and calls the hook with that task."""

    def call_hook(session: Sequence[object], task: Task, details: Details | None) -> Any:
        if parser is not None:
            return hook.function(*session, replace(task, payload=parser._as_received(task.payload, details)))
        hook_depth.set(str(depth_in(task.carried) + 1))
        return hook.function(*session, task)

    def call(claim: Claim, *session: object, task_id: str) -> Any:
        abandoned = _still_abandoned(app.get_queue(), claim, task_id)
        answer = abandoned and call_hook(session, *abandoned)
        return answer if inspect.iscoroutine(answer) else None

    async def call_async(claim: Claim, *session: object, task_id: str) -> None:
        queue = app.get_queue()
        if abandoned := await app.database.outside_loop(queue, lambda: _still_abandoned(queue, claim, task_id)):
            await call_hook(session, *abandoned)

    function: Any = call_async if inspect.iscoroutinefunction(hook.function) else call
    names = ("claim", "session", "task_id") if hook.options.get("session") else ("claim", "task_id")
    parameters = [inspect.Parameter(name, inspect.Parameter.POSITIONAL_OR_KEYWORD) for name in names]
    function.__signature__ = inspect.Signature(parameters)
    return function  # type: ignore[no-any-return]


def _still_abandoned(queue: Queue, claim: Claim, task_id: str) -> tuple[Task, Details | None] | None:
    """Return the task that a hook task is about and its details, or None if it was retried or resolved meanwhile."""
    if claim.message_id != hook_message_id(task_id, claim.function or ""):
        raise Failed("only a worker can send the task of an on_abandoned hook", retryable=False)
    if (task := queue.task(task_id)) is None:
        raise Failed("the abandoned task was deleted before its hook could run", retryable=False)
    if task.retried_as is not None or task.resolved_at is not None:
        return None
    runtime = database_runtime(queue)
    checkpoint = runtime.checkpoint_of_task(task_id)
    details = current_details(runtime.details_of_task(task_id), checkpoint)
    return replace(task, payload=current_payload(task.payload, checkpoint)), details
