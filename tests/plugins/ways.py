"""The three ways in which a worker runs a function: in the main thread, in threads, and as coroutines."""

import functools
from dataclasses import dataclass

import pytest

from recovery import App

WAYS = ("main thread", "threads", "coroutines")


@dataclass
class Way:
    name: str
    app: App

    def task(self, **options):
        """Register a plain function, or a coroutine function that calls it."""

        def register(function):
            @functools.wraps(function)
            async def coroutine(*args, **kwargs):
                return function(*args, **kwargs)

            return self.app.task(coroutine if self.name == "coroutines" else function, **options)

        return register


@pytest.fixture(params=WAYS)
def way(request):
    app = App()
    app.queue("default", slots=1 if request.param == "main thread" else 3)
    return Way(request.param, app)
