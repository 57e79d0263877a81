"""What a handler gets as `task`."""

from __future__ import annotations

import asyncio
import inspect
import threading
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator, Sequence
from contextlib import contextmanager
from datetime import datetime
from functools import partial
from typing import Any, Final, ParamSpec, TypedDict, TypeVar, Unpack

from recovery import handlers
from recovery.model.messages import Message, Payload
from recovery.model.validation import KEY_BYTES_MAX
from recovery.worker.replay import Replay, value_of

P = ParamSpec("P")
R = TypeVar("R")
OUT_OF_ORDER: Final = (
    "A step was taken from another thread, from another asyncio task or inside task.once, so its number would depend "
    "on timing. To run calls side by side, use task.call_all."
)
NOT_AWAITED: Final = "An async handler must await each step at once. To run calls side by side, use task.call_all."


class CallOptions(TypedDict, total=False):
    """The options of `Queue.send` that a call takes."""

    deadline: float | datetime
    expires_in: float
    delay: float
    run_at: float | datetime
    priority: int
    max_attempts: int


class Steps:
    """What a handler gets as its parameter `task`.

    A step that has to wait ends the run, and frees the slot. The handler then runs again from the top, and the steps
    that it has taken return their results at once. So effects and all that can vary belong in `once` or in a call.
    """

    def __init__(self, replay: Replay, place: Callable[[], object] = threading.get_ident) -> None:
        self._replay, self._place, self._own_place = replay, place, place()
        self._is_inside_once = False

    def call(self, to: str, payload: Payload, **options: Unpack[CallOptions]) -> Any:
        """Send a task to the queue `to`, wait until it has ended, and return its result. Raises CallFailed.

        The options are `priority`, `max_attempts`, `delay`, `run_at`, `expires_in` and `deadline`, as in `Queue.send`.
        A call never outlives the deadline of its caller.
        """
        return self.call_all([Message(to, payload, **options)])[0]

    def call_all(self, messages: Iterable[Message]) -> list[Any]:
        """Send several tasks, wait until all have ended, and return their results in order.

        Raises CallFailed for the first one that is not done.
        """
        self._check_place()
        listed = list(messages)
        return [value_of(item) for item in self._replay.call(listed)] if listed else []

    def ask(
        self, person: str, question: str, choices: Sequence[str] | None = None, *, expires_in: float | None = None
    ) -> str:
        """Ask a person, wait, and return the answer: one of up to 32 `choices` or, without them, any text.

        Raises CallFailed if the question is cancelled, or has no answer after `expires_in` seconds.
        """
        self._check_place()
        return str(value_of(self._replay.ask(person, question, choices, expires_in)))

    def sleep(self, seconds: float) -> None:
        """Go on after so many seconds, without holding a slot."""
        self._check_place()
        self._replay.sleep(seconds)

    def once(self, function: Callable[P, Any], /, *args: P.args, **kwargs: P.kwargs) -> Any:
        """Call a function, store its result, and return that as decoded from JSON. Later runs get the stored result.

        If the worker dies before the result is stored, the function runs again. If it raises, the attempt fails.
        """
        self._check_place()
        replay, name = self._replay, _name_of(function)
        if (stored := replay.stored_once(name)) is not None:
            return value_of(stored)
        with self._inside_once():
            value = function(*args, **kwargs)
        with replay.guarded():
            return replay.result_of(replay.store_once(name, value))

    @contextmanager
    def _inside_once(self) -> Iterator[None]:
        self._is_inside_once = True
        with self._replay.guarded(is_users_code=True):
            yield
        self._is_inside_once = False

    def _check_place(self) -> None:
        if self._is_inside_once or self._place() != self._own_place:
            self._replay.fail(handlers.Failed(OUT_OF_ORDER, retryable=False))


class AsyncSteps:
    """What an `async def` handler gets as `task`: the methods of `Steps`, each of which it awaits at once."""

    def __init__(self, replay: Replay) -> None:
        self._replay, self._steps = replay, Steps(replay, _asyncio_task)

    def call(self, to: str, payload: Payload, **options: Unpack[CallOptions]) -> Coroutine[Any, Any, Any]:
        """See `Steps.call`."""
        return self._begin(partial(self._steps.call, to, payload, **options))

    def call_all(self, messages: Iterable[Message]) -> Coroutine[Any, Any, list[Any]]:
        """See `Steps.call_all`."""
        return self._begin(partial(self._steps.call_all, messages))

    def ask(
        self, person: str, question: str, choices: Sequence[str] | None = None, *, expires_in: float | None = None
    ) -> Coroutine[Any, Any, str]:
        """See `Steps.ask`."""
        return self._begin(partial(self._steps.ask, person, question, choices, expires_in=expires_in))

    def sleep(self, seconds: float) -> Coroutine[Any, Any, None]:
        """See `Steps.sleep`."""
        return self._begin(partial(self._steps.sleep, seconds))

    def once(self, function: Callable[P, Any], /, *args: P.args, **kwargs: P.kwargs) -> Coroutine[Any, Any, Any]:
        """See `Steps.once`. A coroutine function is awaited, and a plain one runs in a thread."""
        return self._begin(partial(self._once, partial(function, *args, **kwargs)))

    def _begin(self, step: Callable[[], R | Awaitable[R]]) -> Coroutine[Any, Any, R]:
        """Without this check, a forgotten `await` would skip a question in silence."""
        if self._replay.unfinished is not None:
            self._replay.fail(self._replay.unfinished)
        # Behind a decorator, the handler's asyncio task did not exist yet when this object was made.
        self._steps._own_place = self._steps._own_place or _asyncio_task()
        self._replay.unfinished = handlers.Failed(NOT_AWAITED, retryable=False)
        return self._take(step)

    async def _take(self, step: Callable[[], R | Awaitable[R]]) -> R:
        self._replay.unfinished = None
        self._steps._check_place()
        with self._replay.guarded():
            if (future := self._replay.fetch()) is not None:
                await asyncio.wrap_future(future)
        result = step()
        return await result if inspect.isawaitable(result) else result

    async def _once(self, function: Callable[[], Any]) -> Any:
        replay, name = self._replay, _name_of(function)
        if (stored := replay.stored_once(name)) is not None:
            return value_of(stored)
        with self._steps._inside_once():
            value = function() if inspect.iscoroutinefunction(function) else await asyncio.to_thread(function)
            value = await value if inspect.isawaitable(value) else value
        with replay.guarded():
            return await asyncio.wrap_future(replay.store_once(name, value))


def _asyncio_task() -> object:
    return asyncio._get_running_loop() and asyncio.current_task()


def _name_of(function: object) -> str:
    """Only the last part of the name, so that a function can move to another module or class."""
    while isinstance(function, partial):
        function = function.func
    name = str(getattr(function, "__name__", type(function).__name__))
    return name.encode()[:KEY_BYTES_MAX].decode(errors="ignore")
