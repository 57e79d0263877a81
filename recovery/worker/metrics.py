"""Metrics for Prometheus. They are read from the database whenever Prometheus asks."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from typing import Any

from recovery.errors import Misconfigured
from recovery.queue import Queue


def serve(open_queue: Callable[[], Queue], address: str) -> int:
    """Serve metrics on `PORT` of this computer, or on `HOST:PORT`, for ever."""
    try:
        from prometheus_client import CollectorRegistry, start_http_server
    except ImportError as error:
        raise Misconfigured("Metrics need an extra: install recovery[metrics].") from error
    host, _, port = address.rpartition(":")
    with open_queue() as queue:
        registry = CollectorRegistry()
        registry.register(_Collector(queue))
        try:
            _, thread = start_http_server(int(port), addr=host or "127.0.0.1", registry=registry)
        except (OSError, OverflowError, ValueError) as error:
            raise Misconfigured(f"The metrics cannot be served on {address}: write PORT or HOST:PORT.") from error
        thread.join()
    return 0


class _Collector:
    """Yields the metrics of a queue."""

    def __init__(self, queue: Queue) -> None:
        self._queue = queue

    def describe(self) -> list[Any]:
        """Say nothing at the start, when the database may be away."""
        return []

    def collect(self) -> Iterator[Any]:
        """Read everything anew."""
        from prometheus_client.core import GaugeMetricFamily

        queues, now = self._queue.queues(), time.time()
        tasks = GaugeMetricFamily("recovery_tasks", "Tasks by queue and state.", labels=["queue", "state"])
        ages = GaugeMetricFamily(
            "recovery_oldest_waiting_seconds", "How long the oldest waiting task has been claimable.", labels=["queue"]
        )
        for status in queues:
            for state in ("waiting", "later", "running", "ended"):
                tasks.add_metric([status.queue, state], getattr(status, state))
            ages.add_metric([status.queue], 0 if status.oldest_at is None else max(0.0, now - status.oldest_at))
        replies = GaugeMetricFamily("recovery_replies", "Replies by state.", labels=["state"])
        for state, count in self._queue.counts().delivery.items():
            replies.add_metric([state], count)
        workers = GaugeMetricFamily("recovery_workers", "Workers that were seen in the last hour.")
        workers.add_metric([], len(self._queue.workers()))
        yield from (tasks, ages, replies, workers)
