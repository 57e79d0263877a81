"""The real `recovery work` on the tables of a measurement. What it has done is read from those tables."""

from __future__ import annotations

import contextlib
import os
import subprocess
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO

import sqlalchemy as sa

from recovery import Misconfigured, Queue
from recovery.cli.commands.evaluation.children import RECOVERY, child_environment

from . import handlers, probes
from .cpu import CpuMeter
from .databases import LEASE_SECONDS, Tables, store, unique_name
from .measure import percentile_ms
from .workers import Plan, TasksWrong, claim_times, write_lock_wait

POLL_SECONDS = 0.05
WAIT_SECONDS_MAX = 1800
STOP_SECONDS_MAX = 30


@dataclass(frozen=True)
class Command:
    """A running `recovery work`, and the benchmark's own queue on the same tables."""

    tables: Tables
    plan: Plan
    queue: Queue
    connection: sa.Connection
    process: subprocess.Popen[bytes]
    log: IO[bytes]
    exchanges_file: Path
    tasks_by_process: Counter[str] = field(default_factory=Counter)
    """Of all runs so far."""

    def run(self, count: int) -> dict[str, float]:
        """Let the workers run so many new tasks, and return the figures."""
        after = self.fill(count)
        started = time.monotonic()
        meter = CpuMeter()
        with meter.running():
            self.empty(after, count)
        figures = self.figures(after, count)
        if not self.plan.times_claims:
            return figures
        exchanges = probes.exchanges_since(self.exchanges_file, started)
        return figures | self._claim_figures(exchanges) | meter.figures(count, exchanges)

    def _claim_figures(self, exchanges: list[probes.Timed]) -> dict[str, float]:
        """Work was waiting from the end of the first successful claim until the start of the last one."""
        claims = [timed for timed in exchanges if timed.asked]
        full = [timed for timed in claims if timed.claimed]
        first, last = min(timed.finished for timed in full), max(timed.started for timed in full)
        empty_count = sum(not timed.claimed and first < timed.started and timed.finished < last for timed in claims)
        figures = claim_times([timed.finished - timed.started for timed in full])
        figures["empty_claims_percent"] = 100 * empty_count / (empty_count + len(full))
        return figures | write_lock_wait(self.tables, full)

    def fill(self, count: int) -> int:
        """Pause the queue and store tasks, so that all workers begin together. Return the number before the first."""
        self.queue.pause("default")
        after = self.read(sa.select(sa.func.max(self.tables.schema.tasks.c.number)))[0][0] or 0
        store(self.queue, count, unique_name(), padding_bytes=self.plan.payload_bytes)
        return after

    def empty(self, after: int, count: int) -> None:
        """Let the workers go, and wait until each task has had its attempt."""
        tasks = self.tables.schema.tasks
        is_open = tasks.c.claimed_at.is_(None) | (tasks.c.state == "running")
        last_open = sa.select(tasks.c.number).where(tasks.c.number > after, is_open).order_by(tasks.c.number.desc())
        self.queue.unpause("default")
        self.wait_until(lambda: not self.read(last_open.limit(1)), f"{count:,} tasks have run")

    def figures(self, after: int, count: int) -> dict[str, float]:
        """Raise TasksWrong unless every task ran once and ended as its handler said."""
        tasks, outbox = self.tables.schema.tasks, self.tables.schema.outbox
        ended_at = sa.func.coalesce(tasks.c.ended_at, tasks.c.available_at - handlers.LATER_SECONDS).label("ended_at")
        columns = (tasks.c.owner, tasks.c.state, tasks.c.attempts, tasks.c.claimed_at, ended_at, outbox.c.number)
        joined = sa.select(*columns).outerjoin_from(tasks, outbox, outbox.c.number == tasks.c.number)
        rows = self.read(joined.where(tasks.c.number > after))
        expected = ("pending", False) if self.plan.handler == "later" else ("done", True)
        lost = count - sum((row.state, row.number is not None) == expected for row in rows)
        twice = sum(row.attempts > 1 for row in rows)
        if lost or twice:
            raise TasksWrong(f"{lost:,} of {count:,} tasks were lost, and {twice:,} were claimed twice.")
        seconds = max(row.ended_at for row in rows) - min(row.claimed_at for row in rows)
        running = [row.ended_at - row.claimed_at for row in rows]
        shares = Counter(row.owner for row in rows).values()
        self.tasks_by_process.update(row.owner for row in rows)
        return {
            "tasks_per_second": count / seconds,
            "running_median_ms": percentile_ms(running, 50),
            "running_p99_ms": percentile_ms(running, 99),
            "fairness": min(shares) / max(shares) if len(shares) >= self.plan.processes else 0.0,
        }

    def stored_bytes(self, *, with_log: bool) -> int:
        """The size of all tables and indexes and, on SQLite, perhaps of the write-ahead log."""
        tables = self.tables
        if tables.folder and with_log:
            return sum(file.stat().st_size for file in tables.folder.iterdir())
        if tables.folder:
            pages = sa.text("SELECT page_count * page_size FROM pragma_page_count, pragma_page_size")
            return int(self.read(pages)[0][0])
        sizes = (sa.func.pg_total_relation_size(table.name) for table in tables.schema.metadata.tables.values())
        return sum(self.read(sa.select(*sizes))[0])

    def wait_until(self, condition: Callable[[], object], what: str) -> None:
        """Poll until something is true."""
        until = time.monotonic() + WAIT_SECONDS_MAX
        while not condition():
            self.check_alive()
            if time.monotonic() > until:
                raise TasksWrong(f"It took more than {WAIT_SECONDS_MAX} seconds until {what}.")
            time.sleep(POLL_SECONDS)

    def check_alive(self) -> None:
        """Raise Misconfigured, with the end of its output, if the command has ended."""
        if self.process.poll() is not None:
            self.log.seek(max(0, os.fstat(self.log.fileno()).st_size - 1000))
            raise Misconfigured(f"recovery work has ended:\n{self.log.read().decode(errors='replace').strip()}")

    def read(self, statement: sa.Executable) -> list[sa.Row]:
        """Read in a transaction of its own."""
        with self.connection.begin():
            return list(self.connection.execute(statement))


@contextlib.contextmanager
def recovery_work(tables: Tables, plan: Plan, workers_url: str | None = None) -> Iterator[Command]:
    """Start the command with `plan.batch` slots in each process, and wait until all processes are ready."""
    options = {
        "--handler": f"{handlers.__name__}:{plan.handler}",
        "--concurrency": plan.processes,
        "--slots": plan.batch,
        "--lease-seconds": LEASE_SECONDS,
        "--table-prefix": tables.prefix,
    }
    arguments = [f"{name}={value}" for name, value in (*options.items(), *(("--queue", name) for name in plan.queues))]
    packages = Path(handlers.__file__).parents[handlers.__name__.count(".")]
    environment = child_environment(RECOVERY_URL=workers_url or tables.workers_url)
    with (
        tables.queue() as queue,
        tables.connect() as connection,
        tempfile.TemporaryFile("a+b") as log,
        tempfile.NamedTemporaryFile() as exchanges,
    ):
        earlier = {worker.owner for worker in queue.workers()}
        process = subprocess.Popen(
            [*RECOVERY, "work", *arguments],
            cwd=packages,  # The command finds handlers in its folder.
            env=environment | ({probes.FILE_VARIABLE: exchanges.name} if plan.times_claims else {}),
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
        )
        try:
            command = Command(tables, plan, queue, connection, process, log, Path(exchanges.name))
            command.wait_until(
                lambda: len({worker.owner for worker in queue.workers()} - earlier) >= plan.processes,
                "the workers were ready",
            )
            yield command
        finally:
            process.terminate()
            try:
                process.wait(STOP_SECONDS_MAX)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()
