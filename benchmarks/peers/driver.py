"""Measures one queue in its own environment: `python -m driver ADAPTER ACTION OPTIONS` prints JSON lines.

An adapter is a module beside this one with a function for each action. `enqueue`, `process` and `requests` return
seconds, the others yield results. If its handlers wait, `process` returns a pair: the seconds, and how many handlers
ran at once. The URL is in the environment, because other users can read a process's arguments.

The benchmark reads its meters at each result. An empty result only begins a period, and `COUNTED` in the next one says
how many tasks that period had.
"""

import asyncio
import json
import os
import random
import statistics
import subprocess
import sys
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from importlib import import_module
from pathlib import Path
from typing import Any, Self
from urllib.parse import parse_qsl, urlencode

TASKS_WRONG = 3
"""The exit code if not every task is done."""
COUNTED = "counted"
SECONDS_MAX = 600
WORKERS_CONNECTIONS = (
    "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND application_name = 'worker'"
)
WARM_UP_TASKS = 3
MARKS = Path("marks")
LOG = Path("worker.log")
CONNECTIONS = 8
"""In the pool of each queue on PostgreSQL. With several tasks at once, none was quicker with 1, 2, 4 or 32."""
CALLS = 3
"""Of each request."""
BATCH = 100
"""How many tasks a hand-written loop claims at once."""


def in_threads(call: Callable[[int], object], tasks: int, callers: int) -> float:
    """Call with each number from so many threads, and return the seconds."""
    numbers = iter(range(tasks))

    def caller(_: int) -> None:
        for number in numbers:
            call(number)

    call(-1)  # The first call of a process takes longer than all others.
    with ThreadPoolExecutor(callers) as pool:
        started = time.perf_counter()
        for _ in pool.map(caller, range(callers)):
            pass
        return time.perf_counter() - started


async def in_coroutines(call: Callable[[int], Awaitable[object]], tasks: int, callers: int) -> float:
    """Await a call with each number from so many coroutines, and return the seconds."""
    numbers = iter(range(tasks))

    async def caller() -> None:
        for number in numbers:
            await call(number)

    await call(-1)  # As in `in_threads`.
    started = time.perf_counter()
    await asyncio.gather(*(caller() for _ in range(callers)))
    return time.perf_counter() - started


class Progress:
    """Counts the tasks that ran. Its clock starts with the first, so that the start of the workers does not count."""

    def __init__(self, tasks: int, handler_ms: int = 0) -> None:
        self.tasks = tasks
        self.handler_seconds = handler_ms / 1000
        self.ran = self.running = self.most_running = 0
        self.started = 0.0
        self._lock = threading.Lock()

    def count(self) -> None:
        """Count one task."""
        with self._lock:
            self.started = self.started or time.monotonic()
            self.ran += 1

    def handle(self) -> None:
        """Be a plain handler: count the task, and wait if handlers do."""
        self.count()
        if self.handler_seconds:
            with self._running():
                time.sleep(self.handler_seconds)

    async def handle_async(self) -> None:
        """The same as a coroutine."""
        self.count()
        if self.handler_seconds:
            with self._running():
                await asyncio.sleep(self.handler_seconds)

    @contextmanager
    def _running(self) -> Iterator[None]:
        with self._lock:
            self.running += 1
            self.most_running = max(self.most_running, self.running)
        yield
        with self._lock:
            self.running -= 1

    def wait(self, count_open: Callable[[], int]) -> float | tuple[float, int]:
        """Wait until every task ran and the database has none left, and return what `process` does."""
        wait_until(lambda: self.ran >= self.tasks and not self.running and not count_open())
        seconds = time.monotonic() - self.started
        return (seconds, self.most_running) if self.handler_seconds else seconds


def counter(url: str, statement: str) -> Callable[[], int]:
    """A function that asks PostgreSQL for one number, on a connection of its own."""
    import psycopg

    connection = psycopg.connect(url, autocommit=True)
    return lambda: int(connection.execute(statement).fetchone()[0])  # type: ignore[index]


def connect_asyncpg(url: str, name: str = "sender", *, pool_size: int = 0) -> Any:
    """Return an awaitable for one asyncpg connection, or for a pool of them."""
    import asyncpg  # type: ignore[import-untyped]

    async def skip_reset(_connection: object) -> None:
        """By default, a pool resets a connection after each use, which costs a round trip."""

    address, _, query = url.partition("?")
    options = dict(parse_qsl(query))
    if "hostaddr" in options:  # It leads to the benchmark's proxy, but asyncpg does not know it.
        options["host"] = options.pop("hostaddr")
    arguments = {"dsn": f"{address}?{urlencode(options)}", "server_settings": {"application_name": name}}
    if pool_size:
        return asyncpg.create_pool(**arguments, min_size=pool_size, max_size=pool_size, reset=skip_reset)
    return asyncpg.connect(**arguments)


def wait_until(condition: Callable[[], object], every_seconds: float = 0.005) -> None:
    """Poll until something is true. Raises TimeoutError."""
    until = time.monotonic() + SECONDS_MAX
    while not condition():
        if time.monotonic() > until:
            raise TimeoutError(f"the tasks were not done after {SECONDS_MAX} seconds")
        time.sleep(every_seconds)


def mark(value: float) -> None:
    """Pass a number from a worker's process to the driver."""
    with MARKS.open("a") as file:
        file.write(f"{value}\n")


def marks() -> list[float]:
    """The numbers that the worker has passed."""
    return [float(line) for line in MARKS.read_text().split("\n")[:-1]] if MARKS.exists() else []


class Worker:
    """A Python process that runs until the end of a `with` block."""

    def __init__(self, *arguments: str, **variables: str) -> None:
        with LOG.open("w") as log:
            environment = os.environ | {"PGAPPNAME": "worker"} | variables
            self.process = subprocess.Popen([sys.executable, *arguments], env=environment, stdout=log, stderr=log)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.process.terminate()
        self.process.wait(SECONDS_MAX)

    def wait_until(self, condition: Callable[[], object], every_seconds: float = 0.005) -> None:
        """Poll until something is true. Exits with the worker's last words if it ends before."""
        wait_until(lambda: self.process.poll() is not None or condition(), every_seconds)
        if self.process.returncode is not None:
            sys.exit(f"The worker has ended.\n{LOG.read_text()[-2000:]}")

    def of_each_process(self, read: Callable[[Any], Any]) -> list[Any]:
        """Read something of this process and of each one that it has started, as psutil knows them."""
        import psutil

        parent = psutil.Process(self.process.pid)
        values = []
        for member in (parent, *parent.children(recursive=True)):
            with suppress(psutil.NoSuchProcess):  # The purge comes and goes.
                values.append(read(member))
        return values

    def cpu_seconds(self) -> float:
        """The CPU time of all those processes so far."""
        return float(sum(self.of_each_process(lambda member: sum(member.cpu_times()[:4]))))


def serving(adapter: str, action: str, **options: object) -> Worker:
    """A worker that runs an action of an adapter."""
    return Worker("-m", "driver", adapter, action, json.dumps(options))


def latencies(worker: Worker, send: Callable[[], object], tasks: int) -> list[dict[str, float]]:
    """Send one task at a time to a worker whose handler marks how long each took to reach it."""
    chance = random.Random(0)

    def send_and_wait(number: int) -> None:
        send()
        worker.wait_until(lambda: len(marks()) > number)

    for number in range(WARM_UP_TASKS + tasks):
        send_and_wait(number)
        time.sleep(chance.uniform(0.05, 0.15))  # At random, so that the sender is never in step with a poll.
    seconds = marks()[WARM_UP_TASKS:]
    return [{"median_ms": 1000 * statistics.median(seconds), "max_ms": 1000 * max(seconds)}]


def main(adapter: str, action: str, options_json: str = "{}") -> None:
    """Run an action, and print its results. After each, wait for a line of input, so that drivers can take turns."""
    options = json.loads(options_json)
    results = getattr(import_module(adapter), action)(os.environ["RECOVERY_URL"], **options)
    if action == "enqueue":
        results = [{"callers": options["callers"], "tasks_enqueued_per_second": options["tasks"] / results}]
    elif action == "process":
        seconds, most = results if options.get("handler_ms") else (results, None)
        counted = {} if most is None else {"most_handlers_at_once": float(most)}
        results = [{"tasks": options["tasks"], "tasks_processed_per_second": options["tasks"] / seconds, **counted}]
    elif action == "requests":
        results = [{"requests": options["tasks"], "requests_per_second": options["tasks"] / results}]
    for result in results or ():
        print(json.dumps(result), flush=True)
        sys.stdin.readline()


if __name__ == "__main__":
    main(*sys.argv[1:])
