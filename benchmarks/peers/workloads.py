"""What the scenarios `example`, `fleet` and `send-cost` do with every queue. The adapters supply workers and sends."""

import itertools
import math
import multiprocessing.connection
import random
import signal
import statistics
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from driver import COUNTED, MARKS, TASKS_WRONG, WORKERS_CONNECTIONS, Worker, counter, mark, marks, wait_until  # type: ignore[import-not-found]

CREATE_ORDERS = "CREATE TABLE orders (id integer PRIMARY KEY, state text)"
FILL_ORDERS = (
    "WITH RECURSIVE numbers (id) AS (SELECT 0 UNION ALL SELECT id + 1 FROM numbers WHERE id + 1 < {count})"
    " INSERT INTO orders SELECT id, 'new' FROM numbers"
)
INSERT_ORDER = "INSERT INTO orders VALUES ({id}, 'new')"
CONFIRM_ORDER = "UPDATE orders SET state = 'confirmed' WHERE id = {id} AND state = 'new'"
UNCONFIRMED_ORDERS = "SELECT count(*) FROM orders WHERE state <> 'confirmed'"
BACKLOG_WARM_UP_TASKS = 150
"""recovery prepares new statements after 100 tasks."""
WARM_UP_REQUESTS = 15
REQUEST_PAUSE_SECONDS = 0.03
"""A process that sends more often than this saves some of its notices."""
FLEET_WARM_UP_SHARE = 1.2
"""Of the timed sends. With the usual sizes, each worker has then seen the others at its second heartbeat."""
BURSTS = 3
BURST_HOLD_SECONDS = 1.0
"""How long each task of a burst occupies its slot, so that one worker cannot start them all."""
SETTLE_SECONDS = 0.5
POLL_SECONDS = 0.05
SEND_TURNS = 5
SINGLE_SENDS_SHARE = 0.05
"""How many transactions with one send a turn has, as a share of the messages in a large transaction."""

Results = Iterator[dict[str, float]]

_task_numbers = itertools.count(1)
_counting = threading.Lock()


def backlog_size(tasks: int) -> int:
    """How many tasks a backlog needs, so that so many can be measured in its middle."""
    return 2 * BACKLOG_WARM_UP_TASKS + tasks


def count_task(tasks: int) -> None:
    """Call this in each task of a backlog. The worker stands still before and after the measured tasks."""
    with _counting:  # Otherwise, the other threads would run tasks while the clock is stopped.
        if next(_task_numbers) in (BACKLOG_WARM_UP_TASKS, BACKLOG_WARM_UP_TASKS + tasks):
            mark(time.monotonic())
            wait_until(Path(f"go-{len(marks())}").exists)
            mark(time.monotonic())


def measure_backlog(
    url: str, worker: Worker, count_unconfirmed: Callable[[], int], *, tasks: int, counts_connections: bool = False
) -> Results:
    """Time a worker whose handler calls `count_task`, and wait until it has confirmed every order."""
    worker.wait_until(marks, POLL_SECONDS)
    yield {}
    cpu_before = worker.cpu_seconds() if find_spec("psutil") else None
    Path("go-1").touch()
    worker.wait_until(lambda: len(marks()) == 3, POLL_SECONDS)
    _, started, ended = marks()
    figures = {"tasks_per_second": tasks / (ended - started)}
    if cpu_before is not None:
        figures["worker_cpu_us_per_task"] = 1e6 * (worker.cpu_seconds() - cpu_before) / tasks
    yield {**figures, COUNTED: tasks}
    Path("go-3").touch()
    worker.wait_until(lambda: not count_unconfirmed(), POLL_SECONDS)
    if counts_connections:
        time.sleep(SETTLE_SECONDS)  # A worker may begin to listen only when it is idle.
        yield {"connections": float(counter(url, WORKERS_CONNECTIONS)())}


def measure_requests(request: Callable[[int, bool], object], tasks: int) -> Results:
    """Make requests that store an order, first without a task and then with one."""
    order_ids = itertools.count()

    def make_requests(count: int, sends: bool) -> None:
        for _ in range(count):
            request(next(order_ids), sends)
            time.sleep(REQUEST_PAUSE_SECONDS)

    for sends in (False, True):
        make_requests(WARM_UP_REQUESTS, sends)
        yield {}
        make_requests(tasks, sends)
        yield {"sends_per_request": int(sends), COUNTED: tasks}


def arguments_of(number: int) -> dict[str, object]:
    """The arguments of a message in `send-cost`."""
    return {"order_id": number, "event": "order.confirmed"}


def measure_sends(
    commit: Callable[[Any, Sequence[Any]], object], send: object, send_all: object, tasks: int
) -> Iterator[dict[str, object]]:
    """Measure this process's CPU time for each message. `commit(send, items)` sends each item, in one transaction."""

    def singly(numbers: range) -> None:
        for number in numbers:
            commit(send, [number])

    kinds: dict[str, tuple[Callable[[range], object], int]] = {
        "1": (singly, math.ceil(tasks * SINGLE_SENDS_SHARE)),
        f"{tasks:,} one by one": (lambda numbers: commit(send, numbers), tasks),
        f"{tasks:,} at once": (lambda numbers: commit(send_all, [numbers]), tasks),
    }
    for sends, (run, count) in kinds.items():
        run(range(min(count, WARM_UP_REQUESTS)))
        seconds = []
        for _ in range(SEND_TURNS):
            started = time.process_time()
            run(range(count))
            seconds.append(time.process_time() - started)
        yield {"sends": sends, "cpu_us_per_message": 1e6 * statistics.median(seconds) / count}


def in_processes(count: int, work: Callable[[], object]) -> None:
    """Run so many copies of a worker until SIGTERM."""
    processes = [multiprocessing.get_context("fork").Process(target=work, daemon=True) for _ in range(count)]
    for process in processes:
        process.start()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())  # An exit ends the daemons too.
    multiprocessing.connection.wait([process.sentinel for process in processes])


def mark_start(sent_at: float) -> None:
    """Call this first in each task of a fleet."""
    mark(time.monotonic() - sent_at)


def measure_fleet(
    url: str,
    worker: Worker,
    count_ready: Callable[[], int],
    send: Callable[[Sequence[dict[str, float]]], object],
    *,
    tasks: int,
    processes: int,
    rate: int,
    burst: int,
) -> Results:
    """Measure idle workers. `send` stores in one transaction a task for each `sent_at` and `hold_seconds`."""
    worker.wait_until(lambda: count_ready() >= processes, POLL_SECONDS)
    _send_steadily(worker, send, round(FLEET_WARM_UP_SHARE * tasks), rate)
    bursts = [_send_burst(worker, send, burst) for _ in range(BURSTS if burst else 0)]
    count_connections = counter(url, WORKERS_CONNECTIONS)
    yield {}
    cpu_before = worker.cpu_seconds()
    waits = _send_steadily(worker, send, tasks, rate)
    yield {
        "worker_cpu_ms_per_task": 1000 * (worker.cpu_seconds() - cpu_before) / tasks,
        "connections_per_process": count_connections() / processes,
        "wait_median_ms": 1000 * statistics.median(waits),
        "wait_max_ms": 1000 * max(waits),
        **({"burst_ms": 1000 * statistics.median(bursts)} if bursts else {}),
        COUNTED: tasks,
    }


def _send_steadily(worker: Worker, send: Callable[..., object], count: int, rate: int) -> list[float]:
    """Send at random times, which are the same for every queue. Return how long each task waited."""
    chance = random.Random(0)
    started = time.monotonic()
    for offset_seconds in sorted(chance.uniform(0, count / rate) for _ in range(count)):
        time.sleep(max(0.0, started + offset_seconds - time.monotonic()))
        send([{"sent_at": time.monotonic(), "hold_seconds": 0.0}])
    return _collect_waits(worker, count, SETTLE_SECONDS)


def _send_burst(worker: Worker, send: Callable[..., object], count: int) -> float:
    """Return the seconds from the send until the last task has started."""
    send([{"sent_at": time.monotonic(), "hold_seconds": BURST_HOLD_SECONDS}] * count)
    return max(_collect_waits(worker, count, BURST_HOLD_SECONDS + SETTLE_SECONDS))


def _collect_waits(worker: Worker, count: int, settle_seconds: float) -> list[float]:
    worker.wait_until(lambda: len(marks()) >= count, POLL_SECONDS)
    time.sleep(settle_seconds)
    waits: list[float] = marks()
    if len(waits) > count:
        print(f"{len(waits) - count:,} of {count:,} tasks were claimed twice.", file=sys.stderr)
        sys.exit(TASKS_WRONG)
    MARKS.unlink()
    return waits
