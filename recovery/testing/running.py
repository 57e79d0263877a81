"""Helpers that run handlers in a test, with the real worker, a temporary database and a manual clock."""

from __future__ import annotations

import asyncio
import math
import secrets
import signal
import tempfile
import time
from collections.abc import Callable, Coroutine, Iterator, Mapping, Sequence
from concurrent.futures import Executor, Future
from contextlib import contextmanager
from copy import copy
from dataclasses import replace
from functools import cache
from pathlib import Path
from typing import Any, Final, overload

from recovery.app.application import App
from recovery.app.database_choice import sending_to
from recovery.errors import NotFound
from recovery.handlers import Handler
from recovery.model import states
from recovery.model.encoding import canonical
from recovery.model.messages import Claim, Payload, Task
from recovery.model.tenants import TENANT_OR_NONE
from recovery.queue import Queue, database_runtime
from recovery.queue.async_methods import AsyncMethods
from recovery.queue.async_queue import AsyncQueue
from recovery.queue.methods import Methods
from recovery.queue.queue import PrincipalMethods
from recovery.repositories.sql.limits.start_limits import LimitSql
from recovery.repositories.sql.unit import Unit
from recovery.storage.clock import ManualClock
from recovery.storage.migrate import migrate
from recovery.testing.redirecting import is_redirected
from recovery.worker import Outcome, Worker
from recovery.worker.execution.scheduler import Scheduler
from recovery.worker.execution.state import WorkerState

Answers = Mapping[str, str] | Callable[[Task], str | None] | None
RECHECK_SECONDS: Final = 0.02


@contextmanager
def temporary_queue(**settings: Any) -> Iterator[Queue]:
    """Open a test queue on a new SQLite file. By default, it acts as the user `test` and has a `ManualClock`.

    While the queue is open, all task functions send their tasks to it.
    """
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "recovery.db").write_bytes(_empty_database())
        settings = {"principal": "test", "clock": ManualClock(round(time.time())), **settings}
        with Queue.open(f"sqlite:///{folder}/recovery.db", **settings) as queue, sending_to(queue):
            yield queue


@cache
def _empty_database() -> bytes:
    with tempfile.TemporaryDirectory() as folder:
        migrate(f"sqlite:///{folder}/recovery.db")
        return Path(folder, "recovery.db").read_bytes()


def run_claimable(
    queue: Queue,
    handler: Handler | App,
    *,
    queues: Sequence[str] | None = None,
    hooks: bool = True,
    schedules: bool = True,
) -> list[Outcome]:
    """Run every task that is claimable now, and any follow-up tasks. Return the outcome of each attempt.

    The clock does not move. To reach a retry or a delayed task, advance the clock and call this again. `hooks=False`
    skips the App's `on_start` and `on_stop` hooks. Schedules fire as in a worker, unless you pass `schedules=False`.
    """
    outcomes: list[Outcome] = []
    worker = _DrainingWorker(queue, handler, hooks=hooks, schedules=schedules, queues=queues, report=outcomes.append)
    worker.run(drain=True)
    return outcomes


async def run_claimable_async(
    queue: Queue | AsyncQueue,
    handler: Handler | App,
    *,
    queues: Sequence[str] | None = None,
    hooks: bool = True,
    schedules: bool = True,
) -> list[Outcome]:
    """Run every task that is claimable now, like `run_claimable`, but in an async test's event loop."""
    outcomes: list[Outcome] = []
    worker = _DrainingWorker(queue, handler, hooks=hooks, schedules=schedules, queues=queues, report=outcomes.append)
    await worker.run_async(drain=True)
    return outcomes


def run_request(
    queue: Queue,
    app: App,
    task_id: str,
    *,
    answers: Answers = None,
    stubs: Mapping[str, Handler] | None = None,
    events: Mapping[str, Payload] | None = None,
    schedules: bool = True,
) -> Task:
    """Run a task and its child tasks in a test, and return the task.

    This returns when the task ends, or when it waits for something that the test does not supply.

    - `answers` maps each person's name to their answer. It can also be a function that takes the question, and returns
      the answer or None.
    - `stubs` maps queues to handlers. For this run only, they are added to the App's handlers or replace them.
    - `events` maps event names to payloads. Each event is emitted when a task waits for it, from the sender that the
      task expects.
    - `schedules=False` fires no schedules.

    A `ManualClock` is advanced past sleeps, delays, backoffs and rate limits. If you pass `events`, even an empty dict,
    a task that waits for an unlisted event times out.
    """
    if queue.task(task_id) is None:
        raise NotFound(task_id)
    worker = _RequestWorker(queue, _with_stubs(app, stubs) if stubs else app, schedules=schedules)
    worker.follow(task_id, answers, events)
    worker.run(drain=True)
    return queue.explain(task_id).task


async def run_request_async(
    queue: Queue | AsyncQueue,
    app: App,
    task_id: str,
    *,
    answers: Answers = None,
    stubs: Mapping[str, Handler] | None = None,
    events: Mapping[str, Payload] | None = None,
    schedules: bool = True,
) -> Task:
    """Run a task and its child tasks, like `run_request`, but in an async test's event loop."""
    worker = _RequestWorker(queue, _with_stubs(app, stubs) if stubs else app, schedules=schedules)
    if await asyncio.to_thread(worker.queue.task, task_id) is None:
        raise NotFound(task_id)
    worker.follow(task_id, answers, events)
    await worker.run_async(drain=True)
    explanation = await asyncio.to_thread(worker.queue.explain, task_id)
    return explanation.task


def _with_stubs(app: App, stubs: Mapping[str, Handler]) -> App:
    app = copy(app)
    app.routes = {name: route for name, route in app.routes.items() if name not in stubs}
    for name, stub in stubs.items():
        app.handler(name)(stub)
    return app


def _without_lifespan(handler: Handler | App) -> Handler | App:
    if isinstance(handler, App):
        handler = copy(handler)
        handler.start_hooks = []
        handler.stop_hooks = []
    return handler


@overload
def sent(queue: Methods, to: str | None = None) -> list[Task]: ...
@overload
def sent(queue: AsyncMethods, to: str | None = None) -> Coroutine[Any, Any, list[Task]]: ...
def sent(queue: Methods | AsyncMethods, to: str | None = None) -> list[Task] | Coroutine[Any, Any, list[Task]]:
    """Return the tasks that were sent to one queue, or to any queue, in order and regardless of their state.

    To include tasks that a session has not committed yet, pass `queue.on(session)` as the first argument. With an
    `AsyncQueue` or an async session, await the result.
    """
    if isinstance(queue, AsyncMethods):
        return _sent_async(queue, to)
    tasks: list[Task] = []
    while page := queue.tasks(queue=to, newest=False, after=tasks[-1] if tasks else None):
        tasks += page
    return tasks


async def _sent_async(queue: AsyncMethods, to: str | None) -> list[Task]:
    tasks: list[Task] = []
    while page := await queue.tasks(queue=to, newest=False, after=tasks[-1] if tasks else None):
        tasks += page
    return tasks


def make_claim(**fields: Any) -> Claim:
    """Return a fake claim, so that a test can call a function with `claim=True` directly: `export(make_claim(), 7)`.

    By default, the claim is for the first of three attempts. Keyword arguments such as `attempt=3` override its fields.
    The claim is not stored.
    """
    sender = fields.get("sender", "test")
    message_id = fields.get("message_id", secrets.token_hex(12))
    now = time.time()
    fields.setdefault("received_at", now)
    if fields.get("tenant") is not None:
        fields["tenant"] = TENANT_OR_NONE.check(fields["tenant"], "tenant")
    claim = Claim(canonical.task_id(sender, message_id), "test", 1, 1, {}, now + 60, now + 3_600, sender, message_id)
    return replace(claim, **{"max_attempts": 3, **fields})


class _InlineExecutor(Executor):
    """An executor that runs each submitted call immediately, in the calling thread."""

    def submit(self, call: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        future: Future[Any] = Future()
        try:
            future.set_result(call(*args, **kwargs))
        except Exception as error:  # noqa: BLE001 - the caller gets it from the future
            future.set_exception(error)
        return future


class _DrainingState(WorkerState):
    """The state of a test worker that stops as soon as no task is claimable."""

    def has_open(self) -> bool:
        return False

    # Unlike a normal worker, keep claiming after a jump of the clock, which a handler can cause in a test.
    def may_claim(self) -> bool:
        return not self.stopping


class _RequestState(_DrainingState):
    """Keeps a workflow moving during `run_request()`.

    Whenever no task can run, this class answers a question, emits an event or advances the clock.
    """

    task_id: str
    answer_to: Callable[[Task], str | None]
    events: Mapping[str, Payload] | None
    rechecks_left = 20
    """The remaining number of times to try again when a task is claimable, but was not claimed.

    A claim skips a task that a late renewal has locked, so another try can succeed. The limit prevents an endless loop
    on the tasks of a paused queue.
    """

    def has_open(self) -> bool:
        is_open = self.queue.explain(self.task_id).task.state in states.TASK_OPEN
        can_continue = is_open and (self._answer() or self._emit() or self._advance())
        if can_continue:
            self.run.announce_work()
        return can_continue

    def _answer(self) -> bool:
        for question in self.queue.questions():
            if (answer := self.answer_to(question)) is not None:
                self.queue.answer(question.task_id, answer, by=question.queue)
                return True
        return False

    def _emit(self) -> bool:
        for wait in self._open_waits():
            for name, payload in (self.events or {}).items():
                if name in wait.awaited_events:
                    sender = PrincipalMethods(self.queue, wait.payload["sender"], operates=False)
                    if not sender.emit(name, payload, to=wait.queue).duplicate:
                        return True
        return False

    def _open_waits(self) -> list[Task]:
        tasks = [] if self.events is None else sent(self.queue)
        return [task for task in tasks if task.awaited_events and task.state == states.BLOCKED]

    def _advance(self) -> bool:
        if self._clock is None:
            return False
        pending = [task for task in sent(self.queue) if task.state == states.PENDING and task.queue in self.queues]
        claimable = {task.queue for task in pending if task.available_at <= self._clock.now}
        limited = self._seconds_until_starts(claimable) if claimable and not self.queue.runtime.is_service else {}
        limited |= self._seconds_of_batch_pauses(claimable)
        if self.rechecks_left and claimable - limited.keys():
            self.rechecks_left -= 1
            time.sleep(RECHECK_SECONDS)
            return True
        waits = [task.available_at - self._clock.now for task in pending if task.available_at > self._clock.now]
        waits += [task.deadline - self._clock.now for task in self._open_waits() if task.deadline > self._clock.now]
        waits += limited.values()
        self._clock.advance(min(waits, default=0.0))
        return bool(waits)

    def _seconds_of_batch_pauses(self, queues: set[str]) -> dict[str, float]:
        """Map each of these queues whose function with `batch=` is paused to the seconds until the pause ends."""
        merging = (name for name in queues if self.slots_of[name].merging)
        ends = {name: self.slots_of[name].health[name].stopped_until() for name in merging}
        return {name: end - self.now() for name, end in ends.items() if self.now() < end < math.inf}

    def _seconds_until_starts(self, queues: set[str]) -> dict[str, float]:
        """Map each throttled queue to the number of seconds until it may start another task."""
        rows = database_runtime(self.queue).read(
            lambda connection: LimitSql(Unit(connection, self.queue.settings)).of_queues(queues)
        )
        return {name: row.readiness()[1] or 0.0 for name, row in rows.items() if row.free_slots() and not row.starts()}


class _DrainingWorker(Worker):
    """The worker that runs handlers in tests.

    Under `redirect()`, it shares one database connection with the handlers. To avoid concurrent use of that connection,
    it runs one task at a time and renews no leases.
    """

    _state_class = _DrainingState

    def __init__(
        self, queue: Queue | AsyncQueue, handler: Handler | App, *, schedules: bool, hooks: bool = True, **options: Any
    ) -> None:
        super().__init__(queue, handler if hooks else _without_lifespan(handler), owner="test", **options)
        self.chores.fires_schedules = schedules
        self.hook_tasks.is_in_test = True
        if is_redirected(self.queue):
            self.is_always_inline = True
            self.execution_state.renews_claims = False
            self._inline_step_threads = _InlineExecutor()  # An in-memory database may refuse other threads.

    async def _serve(self, scheduler: Scheduler) -> None:
        if not is_redirected(self.queue):
            return await super()._serve(scheduler)
        # Make one call at a time, so that nothing else uses the connection while a handler runs.
        state = self.execution_state
        while not state.stopping:
            for slots in (*state.batchers, None):
                state.only_slots = slots
                scheduler = self._new_scheduler(asyncio.get_running_loop(), is_inline=False, drain=False, once=True)
                await super()._serve(scheduler)
                if scheduler.has_claimed:
                    break
            if not (scheduler.has_claimed or await asyncio.to_thread(self._has_more_work)):
                break
        return None

    def _has_more_work(self) -> bool:
        return self.execution_state.has_open() or self.chores.has_hook_work()

    def _on_signal(self, number: int, _frame: object) -> None:
        """Handle a stop signal such as SIGTERM by terminating the test process at once.

        A graceful stop would wait for the running handler, which may be hanging.
        """
        signal.signal(number, signal.SIG_DFL)
        signal.raise_signal(number)


class _RequestWorker(_DrainingWorker):
    execution_state: _RequestState
    _state_class = _RequestState

    def follow(self, task_id: str, answers: Answers, events: Mapping[str, Payload] | None) -> None:
        """Make this worker run until a task has ended. The arguments are those of `run_request`."""
        state = self.execution_state
        state.task_id = task_id
        state.events = events
        state.answer_to = answers if callable(answers) else lambda question: (answers or {}).get(question.queue)
