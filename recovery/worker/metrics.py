"""Prometheus metrics. Task counts are read from the database at each scrape, and workers report their attempts."""

from __future__ import annotations

import math
import os
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from errno import EADDRINUSE
from functools import cache, partial
from typing import Any, Final
from wsgiref.types import StartResponse, WSGIApplication, WSGIEnvironment

from recovery import system
from recovery.errors import Misconfigured
from recovery.model.messages import QueueStatus
from recovery.model.overview import KINDS
from recovery.model.states import TASK_PARKED
from recovery.model.traces import untraced
from recovery.operations.totals import EXACT_TASKS, Totals
from recovery.queue import Queue, database_runtime
from recovery.system import fcntl
from recovery.worker.execution.attempt import Kind, Outcome
from recovery.worker.execution.slots import Slots
from recovery.worker.loop import PAUSE_SECONDS, background_thread, logger
from recovery.worker.pool.processes import write_lines

BUCKETS_SECONDS: Final = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60, 300, 900, 3_600, 21_600)
BEAT_SECONDS: Final = 1.0
FROZEN_SECONDS: Final = 10.0
ESTIMATED: Final = f"is an estimate, up to a minute old, if more than {EXACT_TASKS:,} tasks are stored."


class AttemptPipe:
    """A pipe that carries attempt outcomes from the worker processes to the process that serves the metrics.

    Create it before forking those processes.
    """

    def __init__(self) -> None:
        self._read_end, self._write_end = os.pipe()
        os.set_blocking(self._write_end, False)
        if sys.platform == "linux":
            with suppress(OSError):
                fcntl.fcntl(self._write_end, fcntl.F_SETPIPE_SZ, 1 << 20)

    def announce(self, groups: Sequence[Slots]) -> None:
        """Send the names of a worker's queues and functions to the metrics process, so that their counters start at 0.

        Prometheus would miss the first increase of a counter that is already 1 when it first appears.
        """
        names = ((queue, callee.name) for group in groups for queue in group.queues for callee in group.callees)
        self._write((queue, function, None, None, None, None) for queue, function in names)

    def send(self, outcomes: Sequence[Outcome]) -> None:
        """Send outcomes to the metrics process. They are dropped if the pipe is full, so the worker never blocks."""
        self._write(
            (
                outcome.queue,
                outcome.function,
                outcome.kind,
                outcome.waited_seconds,
                outcome.ran_seconds,
                outcome.cost_usd,
            )
            for outcome in outcomes
        )

    def _write(self, rows: Iterable[Sequence[object]]) -> None:
        lines = ("\t".join("" if value is None else str(value) for value in row) for row in rows)
        with suppress(BlockingIOError):
            write_lines(self._write_end, (f"{line}\n".encode() for line in lines))

    def count_into(self, registry: Any) -> None:
        """Read the task outcomes that the worker processes send, and count them in the Prometheus `registry`.

        This runs forever, in a thread of the process that serves the metrics.
        """
        from prometheus_client import Counter, Histogram, Summary

        attempts = Counter("recovery_attempts", "Attempts by outcome.", ["queue", "outcome"], registry=registry)
        costs = Counter("recovery_cost_usd", "The cost reported by runs, in US dollars.", ["queue"], registry=registry)
        texts = {
            "waiting": "The time from when a task becomes claimable until it is claimed.",
            "running": "The time from the claim until the handler returns.",
        }
        waiting, running = (
            Histogram(f"recovery_{name}_seconds", text, ["queue"], buckets=BUCKETS_SECONDS, registry=registry)
            for name, text in texts.items()
        )
        labels = ["queue", "function"]
        function_attempts = Counter(
            "recovery_function_attempts", "Attempts of task functions.", [*labels, "outcome"], registry=registry
        )
        # A summary has no buckets, which matters because an application can have hundreds of functions.
        function_times = Summary("recovery_function_running_seconds", texts["running"], labels, registry=registry)

        @cache
        def series(queue: str, function: str) -> tuple[dict[Kind, list[Any]], Any, list[Any]]:
            """Return the counters and timers for a queue and a task function, creating any missing ones at 0."""
            costs.labels(queue)
            counters = {kind: [attempts.labels(queue, kind.value)] for kind in Kind}
            timers: list[Any] = [running.labels(queue)]
            if function:
                timers.append(function_times.labels(queue, function))
                for kind in Kind:
                    counters[kind].append(function_attempts.labels(queue, function, kind.value))
            return counters, waiting.labels(queue), timers

        for line in os.fdopen(self._read_end, "rb"):
            with suppress(ValueError):  # The previous metrics process may have died after reading half a line.
                queue, function, kind, waited, ran, usd = line[:-1].decode().split("\t")
                counters, waits, timers = series(queue, function)
                for counter in counters[Kind(kind)] if kind else ():
                    counter.inc()
                if waited:
                    waits.observe(float(waited))
                for timer in timers if ran else ():
                    timer.observe(float(ran))
                if usd:
                    costs.labels(queue).inc(float(usd))


def serve(
    open_queue: Callable[[], Queue], address: str, attempts: AttemptPipe | None = None, pulses: Pulses | None = None
) -> int:
    """Serve the metrics and `/healthz` forever, on an address given as `HOST:PORT`, or as `PORT` for localhost."""
    registry = _new_registry()
    if attempts is not None:
        threading.Thread(target=attempts.count_into, args=[registry], daemon=True).start()
    # Start the server first: `open_queue` blocks during a database outage, and `/healthz` must still respond.
    serving = ThreadPoolExecutor(1).submit(_serve_when_port_is_free, address, registry, pulses)
    with open_queue() as queue:
        if not queue.runtime.is_service:  # A token does not permit counting all tasks in the database.
            registry.register(_Collector(queue))
        serving.result()
    return 0


def _serve_when_port_is_free(address: str, registry: Any, pulses: Pulses | None) -> None:
    if not _serve_if_port_is_free(address, registry, pulses):
        logger.warning("The metrics port %s is in use. This worker serves its metrics once it is free.", address)
        while not _serve_if_port_is_free(address, registry, pulses):
            time.sleep(PAUSE_SECONDS)


def check(address: str) -> None:
    """Test the metrics address by starting a server on it, which runs until this process exits.

    Raises Misconfigured if the address is unusable. A port that is in use is not an error, because a worker waits for
    it to become free.
    """
    _serve_if_port_is_free(address, _new_registry(), seconds=0)


def _new_registry() -> Any:
    try:
        from prometheus_client import CollectorRegistry
    except ImportError as error:
        raise Misconfigured("Metrics need the prometheus-client package: pip install prometheus-client") from error
    return CollectorRegistry()


def _serve_if_port_is_free(
    address: str, registry: Any, pulses: Pulses | None = None, seconds: float | None = None
) -> bool:
    from prometheus_client import start_http_server

    host, _, port = address.rpartition(":")
    try:
        server, thread = start_http_server(int(port), addr=host or "127.0.0.1", registry=registry)
    except (OSError, OverflowError, ValueError) as error:
        if getattr(error, "errno", None) == EADDRINUSE:
            return False
        raise Misconfigured(f"The metrics cannot be served on {address}: write PORT or HOST:PORT.") from error
    server.set_app(_with_health(server.get_app(), pulses))
    thread.join(seconds)
    return True


def _with_health(metrics: Any, pulses: Pulses | None) -> WSGIApplication:
    """Wrap the metrics WSGI application so that it also serves `/healthz`.

    The health check does not query the database, because restarting the worker would not fix a database outage.
    """

    def answer(request: WSGIEnvironment, start_response: StartResponse) -> Any:
        if request["PATH_INFO"].rstrip("/") != "/healthz":
            return metrics(request, start_response)
        problem = None if pulses is None else pulses.problem()
        start_response("503 Service Unavailable" if problem else "200 OK", [("Content-Type", "text/plain")])
        return [f"{problem or 'ok'}\n".encode()]

    return answer


class _Collector:
    """A Prometheus collector that reads the numbers of tasks, replies and workers from the database."""

    def __init__(self, queue: Queue) -> None:
        self._queue = queue
        self._totals = Totals(queue.settings)

    def describe(self) -> list[Any]:
        """Return no metric descriptions, so that registering this collector does not query the database."""
        return []

    def collect(self) -> Iterator[Any]:
        """Query the database and return the current metrics."""
        with untraced():
            families = list(self._families())
        return iter(families)

    def _families(self) -> Iterator[Any]:
        from prometheus_client.core import GaugeMetricFamily

        from recovery.operations import attention as reports  # Few programs need the reports, so load them late.

        transactions = database_runtime(self._queue).transactions
        overview = transactions.read(partial(reports.overview, settings=self._queue.settings), by_index=True)
        ended, delivery = transactions.read(self._totals.read, by_index=True)
        # The sample can miss a quiet queue, whose series should not disappear.
        configured_queues = [name for worker in self._queue.workers() for name in worker.queues]
        configured_queues += [schedule.queue for schedule in self._queue.schedules()]
        configured_queues += [webhook.to for webhook in self._queue.webhooks()]
        queues = {name: QueueStatus(name, 0, 0, 0, 0, None, None) for name in (*ended, *configured_queues)}
        queues |= {status.queue: status for status in overview.queues}
        now = time.time()
        tasks = GaugeMetricFamily(
            "recovery_tasks",
            f"Tasks by queue and state. The count of ended tasks {ESTIMATED}",
            labels=["queue", "state"],
        )
        limits = GaugeMetricFamily("recovery_backlog_limit", "How many tasks may wait in a queue.", labels=["queue"])
        ages = GaugeMetricFamily(
            "recovery_oldest_waiting_seconds", "How long the oldest waiting task has been claimable.", labels=["queue"]
        )
        for status in queues.values():
            for state in ("waiting", "later", "running", *TASK_PARKED):
                tasks.add_metric([status.queue, state], getattr(status, state))
            tasks.add_metric([status.queue, "ended"], ended.get(status.queue, 0))
            if status.limit and status.limit.backlog:
                limits.add_metric([status.queue], status.limit.backlog)
            ages.add_metric([status.queue], 0 if status.oldest_at is None else max(0.0, now - status.oldest_at))
        replies = GaugeMetricFamily(
            "recovery_replies", f"Replies by state. The count of pending and sent replies {ESTIMATED}", labels=["state"]
        )
        for state, count in delivery.items():
            replies.add_metric([state], count)
        workers = GaugeMetricFamily("recovery_workers", "Workers that are alive.")
        workers.add_metric([], len(overview.workers))
        attention = GaugeMetricFamily("recovery_attention", "Tasks and replies that need attention.", labels=["kind"])
        for kind in KINDS:
            attention.add_metric([kind], sum(concern.count for concern in overview.attention if concern.kind == kind))
        backlog = GaugeMetricFamily(
            "recovery_replies_to_deliver", "Replies to deliver, excluding those that nobody collects."
        )
        backlog.add_metric([], overview.replies_to_deliver)
        yield from (tasks, limits, ages, replies, workers, attention, backlog)


class Pulses:
    """Records in shared memory when each worker process was last responsive, for the health check.

    Create it before forking the worker processes.
    """

    def __init__(self, count: int) -> None:
        self._times = memoryview(system.shared_memory(8 * count)).cast("d")
        for index in range(count):
            self._times[index] = time.monotonic()

    @contextmanager
    def beating(self, number: int) -> Iterator[None]:
        """Tell the health check once a second that this worker process is responsive, until the `with` block exits."""

        def beat(has_ended: threading.Event) -> None:
            while not has_ended.is_set():
                # Process numbers start at 1.
                self._times[number - 1] = time.monotonic()
                has_ended.wait(BEAT_SECONDS)
            # After the block exits, the process must not be reported as frozen.
            self._times[number - 1] = math.inf

        with background_thread("recovery-pulse", beat):
            yield

    def problem(self) -> str | None:
        """Return an error message if a worker process is frozen, or None if all of them are responsive."""
        oldest = min(range(len(self._times)), key=self._times.__getitem__)
        seconds = time.monotonic() - self._times[oldest]
        return f"Worker process {oldest + 1} has been frozen for {seconds:.0f} s." if seconds > FROZEN_SECONDS else None
