"""Simulates a function with `batch=` against scripted providers, with a real worker and a manual clock.

`python -m tests.worker.batches.providers [NAME]...` prints the figures.
"""

import contextlib
import io
import logging
import random
import sys
import time
from dataclasses import dataclass, field
from unittest.mock import patch

from recovery import App, Backoff, Postponed, handlers
from recovery.testing import temporary_queue
from recovery.worker import Worker

TIMEOUT_SECONDS = 10
BAD_PERCENT = frozenset(random.Random(1).sample(range(1_500), 15))


@dataclass
class Provider:
    """Answers a request after `seconds`, unless it `refuses`. Both take the items and the run so far."""

    refuses: object = lambda items, run: False
    seconds: object = lambda items, run: 0.05
    tasks: int = 1_500
    batch: int = 100
    bad: object = ()
    """The items that never succeed. The run ends when all other tasks have ended."""
    arrival_seconds: float = 0
    """The time between two good tasks."""
    at_once: int = 0
    """How many tasks are there from the start, besides leading bad ones. The others have `later_priority`."""
    later_priority: int = 0
    bad_priority: int = 0
    bad_tenant: int = 0


def with_bad_items(bad, **options):
    return Provider(lambda items, run: any(item in bad for item in items), bad=bad, **options)


def with_rate(requests, seconds):
    return Provider(lambda items, run: sum(at > run.seconds - seconds for at, _ in run.answered) >= requests)


def with_bucket(answer_seconds):
    """Allow a burst of five requests, and one more each second."""

    def is_empty(items, run):
        return any(run.seconds - at < count - 4 for count, (at, _) in enumerate(reversed(run.answered), 1))

    return Provider(is_empty, lambda items, run: answer_seconds)


PROVIDERS = {
    "bucket": with_bucket(0.15),
    "far bucket": with_bucket(0.3),
    "outage": Provider(lambda items, run: run.seconds < 3_600),
    "rate": with_rate(5, 5),
    "slow rate": with_rate(3, 60),
    "size": Provider(lambda items, run: len(items) > 30),
    "hang": Provider(seconds=lambda items, run: 600 if run.seconds < 60 else 0.05),
    "halves fit": Provider(seconds=lambda items, run: 0.15 * len(items)),
    "halves fly": Provider(seconds=lambda items, run: 600 if len(items) > 50 else 0.05),
    "one item": with_bad_items({7}, arrival_seconds=0.05),
    "1% bad": with_bad_items(BAD_PERCENT),
    "1,000 bad": with_bad_items(range(1_000)),
    "bad tenant": with_bad_items(range(300), tasks=340, bad_tenant=1, arrival_seconds=5),
    "bad urgent": with_bad_items(range(300), tasks=340, bad_priority=1, arrival_seconds=5),
    "bad import": with_bad_items(range(0, 100, 10), tasks=500, at_once=100, arrival_seconds=0.3, later_priority=1),
    "mostly bad": with_bad_items(set(range(100)) - {20, 50, 80}, tasks=100),
    "batch of 10": with_bad_items(range(300), tasks=320, batch=10),
    "bad around": with_bad_items({*range(30), *range(70, 100)}, tasks=100),
}


@dataclass
class Run:
    seconds: float = 0
    sizes: list = field(default_factory=list)
    """The size of each request."""
    answered: list = field(default_factory=list)
    """The time and the size of each successful request."""
    ended_at: dict = field(default_factory=dict)
    failed: int = 0
    """The good tasks that have failed for good."""
    timed_out: int = 0
    unfinished: set = field(default_factory=set)


def simulate(provider, *, postpones):
    """Run a worker until the good tasks have ended, or for two hours."""
    run = Run(unfinished=set(range(provider.tasks)).difference(provider.bad))
    first_good = min(run.unfinished)
    app = App()

    @app.task(batch=provider.batch, max_attempts=3, timeout_seconds=TIMEOUT_SECONDS, backoff=Backoff(15, 4, 3_600))
    def embed(items: list[int], tenant: int):
        run.sizes.append(len(items))
        run.seconds = clock.now - began_at
        seconds = provider.seconds(items, run)
        clock.advance(min(seconds, TIMEOUT_SECONDS))
        if seconds > TIMEOUT_SECONDS:
            run.timed_out += len(items)
            while True:
                time.sleep(0.001)
                handlers.raise_if_interrupted()
        if provider.refuses(items, run):
            raise Postponed(seconds=5) if postpones else ConnectionError()
        run.answered.append((run.seconds, len(items)))

    def message(item):
        is_bad = item in provider.bad
        delay = max(0, item - max(first_good, provider.at_once)) * provider.arrival_seconds
        priority = provider.later_priority if delay else is_bad * provider.bad_priority
        options = {"message_id": str(item), "delay": delay, "priority": priority}
        return embed.using(**options).message([item], is_bad * provider.bad_tenant)

    def report(outcome):
        item = int(outcome.message_id)
        if outcome.state in ("done", "failed") and item in run.unfinished:
            run.unfinished.remove(item)
            run.ended_at[item] = run.seconds
            run.failed += outcome.state == "failed"
        if not run.unfinished or run.seconds > 7_200:
            worker.stop()

    quick_timeouts = patch("recovery.worker.execution.keeper.POLL_SECONDS", 0.01)
    with temporary_queue(lease_seconds=3_600) as queue, quick_timeouts, contextlib.redirect_stderr(io.StringIO()):
        clock = queue.settings.clock
        began_at = clock.now
        queue.send_all([message(item) for item in range(provider.tasks)])
        worker = Worker(queue, app, report=report)
        worker.run()
    return run


if __name__ == "__main__":
    logging.disable()
    for name in sys.argv[1:] or PROVIDERS:
        for postpones in (False, True):
            run = simulate(PROVIDERS[name], postpones=postpones)
            figures = (
                f"{len(run.sizes):5} requests {run.failed:3} failed {run.timed_out:4} timed out {run.seconds:5.0f} s"
            )
            print(f"{name:10} {'postpones' if postpones else 'raises':9} {figures}", flush=True)  # noqa: T201
