"""An executor whose threads cannot hold up the exit of the process. Python joins those of a `ThreadPoolExecutor`."""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent.futures import Executor, Future
from contextvars import Context
from functools import partial
from queue import SimpleQueue
from typing import Any


class DaemonThreads(Executor):
    """Runs each call at once, in an idle thread or a new one. `shutdown` never waits."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._calls: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self._idle = threading.Semaphore(0)

    def submit(self, call: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        future: Future[Any] = Future()
        self._calls.put(partial(_complete, future, partial(call, *args, **kwargs)))
        if not self._idle.acquire(blocking=False):
            # Since Python 3.14, a thread may inherit the context of the task that starts it.
            Context().run(threading.Thread(target=self._work, name=self._name, daemon=True).start)
        return future

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        self._calls.put(None)

    def _work(self) -> None:
        for call in iter(self._calls.get, None):
            call()
            self._idle.release()
        self._calls.put(None)  # End the next thread too.


def _complete(future: Future[Any], call: Callable[[], Any]) -> None:
    if future.set_running_or_notify_cancel():
        try:
            future.set_result(call())
        except BaseException as error:  # noqa: BLE001 - the caller gets it from the future
            future.set_exception(error)
