"""A billing function whose provider can be down, and a fleet of workers that run it."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from queue import SimpleQueue

import pytest

from recovery import App, Backoff
from recovery.worker import Worker

TICK_SECONDS = 5


@pytest.fixture
def shop(open_queue):
    return open_queue(principal="shop", lease_seconds=3600)


@pytest.fixture
def start(shop, clock, monkeypatch):
    with ExitStack() as stack:

        def start(handler, count=1):
            workers = [Worker(shop, handler, owner=f"w{number}") for number in range(count)]
            return stack.enter_context(Fleet(clock, workers, monkeypatch).running())

        yield start


class Fleet:
    """Real workers that take turns. An idle worker would advance the manual clock, so its turn ends there instead."""

    def __init__(self, clock, workers, monkeypatch):
        self.clock = clock
        self._advance = type(clock).advance
        self._workers = workers
        self._idle = SimpleQueue()
        self._turns = []
        monkeypatch.setattr(type(clock), "advance", lambda *_: self._wait_for_turn())

    def _wait_for_turn(self):
        turn = threading.Event()
        self._idle.put(turn)
        turn.wait(60)

    @contextmanager
    def running(self):
        with ThreadPoolExecutor(len(self._workers)) as threads:
            runs = [threads.submit(worker.run) for worker in self._workers]
            try:
                self._turns = [self._idle.get(timeout=60) for _ in runs]
                yield self
            finally:
                for worker in self._workers:
                    worker.stop()
                for turn in self._turns:
                    turn.set()
            for run in runs:
                run.result()

    def live(self, seconds=TICK_SECONDS, tick_seconds=TICK_SECONDS):
        """Let time pass. At each tick, another worker goes first."""
        for _ in range(seconds // tick_seconds):
            self._advance(self.clock, tick_seconds)
            for index, turn in enumerate(self._turns):
                turn.set()
                self._turns[index] = self._idle.get(timeout=60)
            self._turns.append(self._turns.pop(0))


class Billing:
    """A function or a handler that fails for bad records, and for all records while `error` is set."""

    def __init__(self, queue, kind="function", slots=1):
        self.queue = queue
        self.error = None
        self.first_started_at = {}
        self.app = App()
        backoff = Backoff(15, 4, 3600)
        if kind == "function":
            options = {"name": "bill", "claim": True, "backoff": backoff, "max_attempts": 3}
            self.app.task(lambda claim, is_bad: self.bill(claim), **options)
            self.app.queue("default", slots=slots)
        else:
            self.app.handler("default", backoff=backoff, slots=slots)(lambda payload, claim: self.bill(claim))

    def bill(self, claim):
        self.first_started_at.setdefault(claim.task_id, self.queue.settings.clock.now)
        if self.error or claim.payload["is_bad"]:
            raise self.error or KeyError("no tax rate")

    def send(self, count=1, *, is_bad=False, **options):
        payload = {"recovery:function": "bill", "is_bad": is_bad}
        return [self.queue.send("default", payload, **options).task_id for _ in range(count)]
