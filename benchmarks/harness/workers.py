"""Worker processes that claim and finish every task of a queue, and the check that none was lost or claimed twice."""

from __future__ import annotations

import contextlib
import multiprocessing
import os
import signal
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from functools import cache, partial
from multiprocessing import forkserver
from statistics import fmean
from threading import Barrier, BrokenBarrierError
from typing import Any, NamedTuple, TypeVar

from recovery import Busy, Fenced, Queue
from recovery.cli.commands.evaluation.children import child_environment

from . import handlers, probes, server
from .cpu import CpuMeter
from .databases import Tables, store, unique_name
from .measure import percentile_ms
from .plain_sql import PlainSql
from .repositories import RepositoryClient

LOOP, WORK = "loop", "recovery work"
"""The two kinds of workers, as reports name them."""
REPOSITORY = "TaskRepository"
"""The name of a loop that uses the repository instead of `Queue`."""
RESULT = {"ok": True}
EMPTY_ANSWERS_MAX = 3
START_SECONDS_MAX = 120

R = TypeVar("R")
Client = Queue | RepositoryClient | PlainSql


class TasksWrong(Exception):
    """Tasks were lost or claimed twice."""


@dataclass(frozen=True, slots=True)
class Step:
    """One claim and its finish, of one task or of a batch. Times are those of `time.monotonic`."""

    started: float
    claimed: float
    finished: float
    task_ids: tuple[str, ...]
    tries: int = 1
    """This claim, and those before it that came back empty."""
    lock_seconds: float = 0.0
    process_id: int = field(default_factory=os.getpid)
    cpu_seconds: float = field(default_factory=time.process_time)


@dataclass(frozen=True)
class Plan:
    """What the workers do. Loops claim with a `strategy` in plain SQL, if there is one."""

    processes: int
    batch: int
    threads: int = 1
    payload_bytes: int = 0
    queues: tuple[str, ...] = ("default",)
    handler: str = "nothing"
    strategy: str | None = None
    times_claims: bool = False
    """Whether `recovery work` records its exchanges."""
    uses_transactions: bool = False
    """Whether plain SQL sends BEGIN and COMMIT on PostgreSQL too."""
    uses_repository: bool = False
    combines: bool = False
    """Whether a loop of single tasks calls `finish_and_claim`."""


@dataclass(frozen=True)
class Loops:
    """Processes that loop over `claim` and `finish` whenever they are told to."""

    tables: Tables
    plan: Plan
    queue: Queue
    pool: ProcessPoolExecutor
    tasks_by_process: Counter[int] = field(default_factory=Counter)
    """Of all runs so far."""

    def run(self, count: int) -> dict[str, float]:
        """Let the workers empty a queue of so many new tasks, and return the figures."""
        before = _done(self.queue)
        task_ids = store(self.queue, count, unique_name(), padding_bytes=self.plan.payload_bytes)
        if self.plan.strategy:  # The library's statements do not depend on statistics.
            server.vacuum(self.tables)
        meter = CpuMeter()
        with meter.running():
            by_worker = self.steps()
        steps = [step for own in by_worker for step in own]
        check(self.queue, task_ids, [task_id for step in steps for task_id in step.task_ids], before)
        self.tasks_by_process.update(step.process_id for step in steps for _ in step.task_ids)
        figures = summary(by_worker)
        tries = fmean(step.tries for step in steps)
        if self.plan.strategy:
            figures["tries_per_claim"] = tries
        figures["empty_claims_percent"] = 100 - 100 / tries
        return figures | write_lock_wait(self.tables, steps) | meter.figures(count, steps)

    def steps(self) -> list[list[Step]]:
        """Work until no task is left, and return the steps of each thread."""
        workers = [partial(_work, number) for number in range(self.plan.processes)]
        return [steps for by_thread in self.pool.map(_call, workers) for steps in by_thread]


@contextlib.contextmanager
def loops(tables: Tables, plan: Plan, workers_url: str | None = None) -> Iterator[Loops]:
    """Processes that keep their connections from one run to the next."""
    own = replace(tables, url=workers_url or tables.workers_url)
    with tables.queue() as queue, _pool(plan.processes, own, plan) as pool:
        yield Loops(tables, plan, queue, pool)


def processes_together(count: int, function: Callable[..., list[R]], *arguments: object) -> list[list[R]]:
    """Call a function in so many new processes, with a barrier that they share as its first argument."""
    with _pool(count, *arguments) as pool:
        return list(pool.map(_call, [function] * count))


def _pool(count: int, *shared: object) -> ProcessPoolExecutor:
    context = multiprocessing.get_context("forkserver")
    _start_fork_server()
    return ProcessPoolExecutor(count, context, _remember, (context.Barrier(count), *shared))


def _start_fork_server() -> None:
    """`multiprocessing` takes no environment for it, so ours is changed while it starts."""
    forkserver.set_forkserver_preload([__name__, "psycopg"])  # It skips a module that is not installed.
    before = dict(os.environ)
    os.environ.update(child_environment())
    try:
        forkserver.ensure_running()
    finally:
        for name in os.environ.keys() - before.keys():
            del os.environ[name]
        os.environ.update(before)


_shared: Any = None


def _remember(*shared: Any) -> None:
    global _shared
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # The parent reports Ctrl-C.
    probes.time_write_lock()
    _shared = shared


def open_client(tables: Tables, plan: Plan) -> Queue | RepositoryClient:
    """Open the API of `recovery` that the plan asks for."""
    return RepositoryClient(tables, plan.threads) if plan.uses_repository else tables.queue()


@cache
def _opened(tables: Tables, plan: Plan) -> Sequence[Client]:
    """What each thread claims from. It stays open until the process ends."""
    if plan.strategy is None:
        return [open_client(tables, plan)] * plan.threads
    return [PlainSql(tables, plan.strategy, uses_transactions=plan.uses_transactions) for _ in range(plan.threads)]


def _call(function: Callable[..., list[R]]) -> list[R]:
    try:
        return function(*_shared)
    except BrokenBarrierError:  # another process failed, and reports why
        return []
    except BaseException:
        _shared[0].abort()
        raise


def _work(number: int, barrier: Barrier, tables: Tables, plan: Plan) -> list[list[Step]]:
    handler_seconds = handlers.WAIT_SECONDS if plan.handler == "wait" else 0.0
    own, *others = (
        drain(queue, f"worker-{number}-{thread}", plan.batch, plan.queues, handler_seconds, combines=plan.combines)
        for thread, queue in enumerate(_opened(tables, plan))
    )
    barrier.wait(START_SECONDS_MAX)
    with ThreadPoolExecutor(plan.threads) as pool:
        futures = [pool.submit(lambda steps: list(steps), steps) for steps in others]
        return [list(own), *(future.result() for future in futures)]


def drain(
    queue: Client,
    owner: str,
    batch: int,
    queues: Sequence[str] = Plan.queues,
    handler_seconds: float = 0.0,
    *,
    combines: bool = False,
) -> Iterator[Step]:
    """Claim and finish until nothing is left. One empty answer can mean that other workers hold locks just now.

    With `combines`, one call ends a step and begins the next, and its time counts for both.
    """
    empty_answers = 0
    answer = None
    while empty_answers < EMPTY_ANSWERS_MAX:
        claiming = answer if answer and combines else _patiently(_claim, queue, owner, batch, queues)
        claims = claiming.claims
        if not claims:
            empty_answers += 1
            answer = None
            continue
        tries = empty_answers + getattr(claims[0], "tries", 1)
        empty_answers = 0
        if handler_seconds:
            time.sleep(handler_seconds)
        if combines:
            answer = _patiently(_finish_and_claim, queue, claims[0], queues)
        else:
            answer = _patiently(_finish, queue, claims, batch)
        task_ids = tuple(claim.task_id for claim in claims)
        lock_seconds = claiming.lock_seconds + answer.lock_seconds
        yield Step(claiming.started, claiming.ended, answer.ended, task_ids, tries, lock_seconds)


class _Answer(NamedTuple):
    """The claims that a call returned, if any, and its times."""

    claims: Sequence[Any]
    started: float
    ended: float
    lock_seconds: float


def _patiently(call: Callable[..., Sequence[Any] | None], *arguments: object) -> _Answer:
    """Call again as long as the database is busy, and time all tries together."""
    started = time.monotonic()
    waited = probes.lock_seconds()
    while True:
        try:
            claims = call(*arguments)
        except Busy:
            continue
        return _Answer(claims or (), started, time.monotonic(), probes.lock_seconds() - waited)


def _claim(queue: Client, owner: str, batch: int, queues: Sequence[str]) -> Sequence[Any]:
    if batch > 1:
        return queue.claim_batch(owner, batch, queues)
    claim = queue.claim(owner, queues)
    return [] if claim is None else [claim]


def _finish(queue: Client, claims: Sequence[Any], batch: int) -> None:
    """Finish the claims. `check` finds what was refused, because the task is then not done or was claimed twice."""
    if batch > 1:
        queue.finish_batch([(claim, RESULT) for claim in claims])
        return
    with contextlib.suppress(Fenced):
        queue.finish(claims[0], RESULT)


def _finish_and_claim(queue: Client, claim: Any, queues: Sequence[str]) -> Sequence[Any]:
    try:
        next_claim = queue.finish_and_claim(claim, RESULT, queues)
    except Fenced:  # `check` reports it.
        return []
    return [] if next_claim is None else [next_claim]


def check(queue: Queue, task_ids: set[str], claimed: Iterable[str], done_before: tuple[int, int] = (0, 0)) -> None:
    """Raise TasksWrong unless every task was claimed once, is done, and has a reply."""
    claims = Counter(claimed)
    stored = (now - before for now, before in zip(_done(queue), done_before, strict=True))
    done = min(len(claims.keys() & task_ids), *stored)
    lost, twice = len(task_ids) - done, claims.total() - len(claims)
    if lost or twice:
        raise TasksWrong(f"{lost:,} of {len(task_ids):,} tasks were lost, and {twice:,} were claimed twice.")


def _done(queue: Queue) -> tuple[int, int]:
    """How many tasks are done, and how many replies there are."""
    counts = queue.counts()
    return counts.ended["done"], sum(counts.delivery.values())


def summary(steps_by_worker: list[list[Step]]) -> dict[str, float]:
    """The speed of all workers together, the time of a claim, and how evenly the tasks were shared out."""
    steps = [step for own in steps_by_worker for step in own]
    seconds = max(step.finished for step in steps) - min(step.started for step in steps)
    running = [step.finished - step.claimed for step in steps]
    tasks = [sum(len(step.task_ids) for step in own) for own in steps_by_worker]
    return {
        "tasks_per_second": sum(tasks) / seconds,
        **claim_times([step.claimed - step.started for step in steps]),
        "running_median_ms": percentile_ms(running, 50),
        "running_p99_ms": percentile_ms(running, 99),
        "fairness": min(tasks) / max(tasks),
    }


def claim_times(seconds: Sequence[float]) -> dict[str, float]:
    """The percentiles of the time that a claim takes."""
    percents = {"claim_median_ms": 50, "claim_p99_ms": 99, "claim_max_ms": 100}
    return {name: percentile_ms(seconds, percent) for name, percent in percents.items()}


def write_lock_wait(tables: Tables, steps: Sequence[Step] | Sequence[probes.Timed]) -> dict[str, float]:
    """On SQLite, the share of these transactions' time that it took to get the write lock."""
    seconds = sum(step.finished - step.started for step in steps)
    return {"lock_wait_percent": 100 * sum(step.lock_seconds for step in steps) / seconds} if tables.folder else {}
