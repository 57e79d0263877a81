"""One torture: actors start, faults happen by a timetable, the rest of the work is done, and everything is judged."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from ctypes import c_bool
from dataclasses import dataclass, field
from functools import partial
from multiprocessing.connection import Listener
from multiprocessing.context import ForkProcess
from multiprocessing.sharedctypes import RawValue
from pathlib import Path
from typing import Any

from recovery import Queue, RecoveryError, WrongState
from recovery.cli.commands.evaluation.children import RECOVERY, child_environment
from recovery.testing import History, Place, Verdict, Violation, check, in_folder, read_histories
from recovery.testing.recording import RecordedQueue
from recovery.testing.tables import read_queue

from ..harness.databases import Database, Tables
from ..harness.measure import say
from . import actors, batches, chunks, commands, deletions, limits, pauses, quick_tasks
from .faults import Event, Fault, FaultLog, fill, fork, terminate_sessions, timetable
from .proxy import losing_answers

CAST = {
    "sender": 2,
    "worker": 2,
    "threads": 1,
    "coroutines": 1,
    "batches": 1,
    "dispatcher": 2,
    "receiver": 2,
    "keeper": 1,
    "person": 1,
}
"""How many processes of each role there are at a time."""
FROZEN_SECONDS = actors.LEASE_SECONDS * 1.3
START_SECONDS = 120.0
DRAIN_SECONDS = 120.0
PROGRESS_SECONDS = 10.0


@dataclass(frozen=True)
class Outcome:
    """All that a report is made of. `violations` has those of the checker, and processes that failed."""

    backend: str
    seconds: float
    seed: int
    events: list[Event]
    verdict: Verdict
    violations: list[Violation]


def torture(database: Database, seconds: float, seed: int, folder: Path, small_disk: Path | None = None) -> Outcome:
    """Run one in new tables, and judge it. Histories go to `folder`. A `small_disk` is filled now and then."""
    log = FaultLog(folder / "faults")
    with database.new_tables() as tables:
        with tables.begin() as connection:
            connection.exec_driver_sql(f"CREATE TABLE {tables.prefix}applied (reply_id TEXT NOT NULL)")
        rate = f"{actors.LIMITS.per_second}/second"
        _set_limits(tables, rate=rate, running=actors.LIMITS.running, per_tenant=actors.LIMITS.per_tenant)
        batches.prepare(tables)
        chunks.prepare(tables)
        deletions.prepare(tables, actors.SENDER)
        possible = {
            "status": partial(_print_status, tables),
            "tenant": partial(pauses.pause_a_tenant, tables, log, folder),
            "terminate": None if database.is_sqlite else partial(terminate_sessions, tables),
            "crash": database.crash,
            "full": partial(fill, small_disk) if small_disk else None,
        }
        causes = {kind: cause for kind, cause in possible.items() if cause}
        has_begun = RawValue(c_bool)  # The proxy reads it, in a process of its own.
        with (
            losing_answers(tables, seed, partial(log.add, "cut"), lambda: has_begun.value) as url,
            Listener(("127.0.0.1", 0), backlog=128) as listener,
        ):
            plan = actors.Plan(url, tables.prefix, folder, seed, listener, tables.folder, log)
            Company(plan, causes).run(timetable(seed, seconds, ["kill", "stop", *causes]), seconds, has_begun)
        say("Finishing the remaining work, then checking")
        place = Place(tables.url, tables.prefix)
        actors.until_answered(_set_limits, tables)  # Nobody claims now, and the rest need not wait for the rate.
        say(f"keep has deleted {deletions.restore_deleted(tables):,} tasks")
        problems = [*deletions.judge_ticks(tables), *batches.judge(tables), *chunks.judge(tables)]
        problems += quick_tasks.judge(tables, folder)
        rows = read_queue(place)
        problems += [*limits.violations(rows, actors.LIMITS), *pauses.violations(rows, log.read())]
        problems += drain(tables, folder)
        problems += _failed_processes(folder)
        operations = read_histories(in_folder(folder))
        verdict = check(operations, place, place, own_effects=f"{tables.prefix}applied", drained=True)
    if not verdict.evidence.queue.tasks:
        problems.append(Violation("actors go on", "database", "nothing was stored at all"))
    backend = "sqlite" if database.is_sqlite else "postgresql"
    return Outcome(backend, seconds, seed, log.read(), verdict, [*verdict.violations, *problems])


def _set_limits(tables: Tables, **values: Any) -> None:
    with Queue.open(tables.url, table_prefix=tables.prefix) as queue:
        queue.limit(actors.LIMITS.queue, **values)


def _failed_processes(folder: Path) -> Iterator[Violation]:
    for file in sorted(folder.glob("*.error")):
        yield Violation("actors go on", file.stem, file.read_text().splitlines()[-1])


def _print_status(tables: Tables) -> None:
    command = [*RECOVERY, "status", "--table-prefix", tables.prefix]
    subprocess.run(command, env=child_environment(RECOVERY_URL=tables.url), capture_output=True, check=False)


@dataclass
class Member:
    """One process after the other, with the same role."""

    role: str
    number: int
    process: ForkProcess = field(default_factory=ForkProcess)
    started: int = 0
    frozen_until: float = 0.0
    was_told_to_stop: bool = False

    @property
    def name(self) -> str:
        return f"{self.role}{self.number}-{self.started}"


class Company:
    """All processes of a run. `causes` has a function for each kind of fault that hits the database."""

    def __init__(self, plan: actors.Plan, causes: dict[str, Callable[[], None]]) -> None:
        self._plan = plan
        self._causes = causes
        self._members = [Member(role, number) for role in CAST for number in range(1, CAST[role] + 1)]
        self._causing: dict[str, ForkProcess] = {}

    def run(self, faults: list[Fault], seconds: float, has_begun: c_bool) -> None:
        """Run the processes under faults, then kill them all. This sets `has_begun` when the faults begin."""
        try:
            self._warm_up()
            has_begun.value = True
            began, left, report_at = time.monotonic(), list(faults), PROGRESS_SECONDS
            while (elapsed := time.monotonic() - began) < seconds:
                self._look_after(self._members)
                while left and elapsed > left[0].at:
                    self._cause(left.pop(0))
                if elapsed > report_at:
                    report_at += PROGRESS_SECONDS
                    say(f"{elapsed / seconds:.0%}: {len(faults) - len(left)} of {len(faults)} planned faults")
                time.sleep(0.01)
                if (stall := time.monotonic() - began - elapsed) > actors.LEASE_SECONDS:
                    self._plan.log.add("pause", detail=f"{stall:.1f}")
        finally:
            for member in self._members:
                self._signal(member, signal.SIGKILL)
            self._signal_handlers("*", signal.SIGKILL)
            for process in [*self._causing.values(), *(member.process for member in self._members)]:
                if process.pid is not None:
                    process.join()

    def _warm_up(self) -> None:
        """Wait until each `recovery work` process has finished a task, so that faults do not only hit its start-up.

        Only those workers and one sender run during the warm-up. With all processes running, a slow machine can be so
        overloaded that every lease expires before its task is finished.
        """
        roles = ("sender", *commands.SLOTS)
        first = [member for member in self._members if member.role in roles and member.number == 1]
        until = time.monotonic() + START_SECONDS
        for role in commands.SLOTS:
            while not any("done " in log.read_text(errors="replace") for log in self._plan.folder.glob(f"{role}*.log")):
                if time.monotonic() > until:
                    (self._plan.folder / f"{role}.error").write_text(f"no task was done in {START_SECONDS:.0f} s")
                    break
                self._look_after(first)
                time.sleep(0.05)

    def _look_after(self, members: list[Member]) -> None:
        """Start the successor of a process that has ended, and thaw one that was frozen long enough."""
        for member in members:
            has_ended = not member.process.is_alive()
            if member.frozen_until and (has_ended or time.monotonic() > member.frozen_until):
                member.frozen_until = 0
                self._signal(member, signal.SIGCONT)
            if has_ended:
                # A worker that has to stop during an outage says so with the exit code 2.
                stopped = (-signal.SIGTERM, 2) if member.was_told_to_stop else ()
                if (code := member.process.exitcode) not in (None, 0, -signal.SIGKILL, *stopped):
                    (self._plan.folder / f"{member.name}.error").write_text(f"it ended with exit code {code}")
                member.started += 1
                member.was_told_to_stop = False
                live = commands.live if member.role in commands.SLOTS else actors.live
                member.process = fork(partial(live, self._plan, member.role, member.name))

    def _cause(self, fault: Fault) -> None:
        position, variant = divmod(fault.target * len(self._members), 1)
        member = self._members[int(position)]
        if fault.kind == "kill":
            self._kill(member, variant)
        elif fault.kind == "stop":
            self._signal(member, signal.SIGSTOP)
            member.frozen_until = time.monotonic() + FROZEN_SECONDS
        elif fault.kind in self._causing and self._causing[fault.kind].is_alive():
            return
        else:
            self._causing[fault.kind] = fork(self._causes[fault.kind])
        self._plan.log.add(fault.kind, "" if fault.kind in self._causes else member.name)

    def _kill(self, member: Member, variant: float) -> None:
        """Kill a process. `recovery work` may also be told to stop, or lose only the process of its handlers."""
        if member.role not in commands.SLOTS or variant < 0.3:
            self._signal(member, signal.SIGKILL)
        elif variant < 0.5:
            member.was_told_to_stop = True
            member.process.terminate()
        else:
            self._signal_handlers(member.name, signal.SIGKILL)

    def _signal(self, member: Member, number: int) -> None:
        """Send a signal to a process and to those that it has forked."""
        if member.process.pid is not None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(member.process.pid, number)
        self._signal_handlers(member.name, number)

    def _signal_handlers(self, name: str, number: int) -> None:
        for process_id in commands.handler_processes(self._plan.folder, name):
            with contextlib.suppress(ProcessLookupError):
                os.kill(process_id, number)


def drain(tables: Tables, folder: Path) -> list[Violation]:
    """Do all work that is left. Return what prevented it."""
    try:
        with (
            History(folder / "drain.jsonl", "drain", sync=False) as history,
            actors.opened(tables.url, tables.prefix, "worker", history) as queue,
            actors.opened(tables.url, tables.prefix, "receiver", history) as receiver,
        ):
            _drain(tables, queue, receiver)
    except (RecoveryError, TimeoutError) as error:
        return [Violation("nothing left", "database", f"{type(error).__name__}: {error}")]
    return []


def _drain(tables: Tables, queue: RecordedQueue, receiver: object) -> None:
    until = time.monotonic() + DRAIN_SECONDS
    while actors.backlog(queue.queue):
        if time.monotonic() > until:
            raise TimeoutError(f"after {DRAIN_SECONDS:.0f} quiet seconds some work is still open")
        with tables.begin() as connection:  # Skip the backoff of `recovery work`, which can be an hour.
            waiting = "state = 'pending' AND attempts > 0"
            connection.exec_driver_sql(f"UPDATE {tables.prefix}tasks SET available_at = received_at WHERE {waiting}")
        while claims := queue.claim("drain", 100, sorted({*actors.QUEUES, *actors.COMMAND_QUEUES})):
            queue.finish_batch([(claim, actors.result(claim)) for claim in claims])
        for question in queue.queue.questions():
            with contextlib.suppress(WrongState):  # It has just expired.
                queue.answer(question.task_id, "at last", actors.PERSON)
        queue.inspect()
        queue.reconcile()
        while queue.dispatch_once(receiver, "drain"):
            until = time.monotonic() + DRAIN_SECONDS
        time.sleep(0.1)
