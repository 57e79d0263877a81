"""Quick tasks in the torture, which a worker may prefetch, and the check of how many a kill can repeat.

Like `batches.py`, they have their own rules, and are hidden from the checker.
"""

from __future__ import annotations

import json
import os
import time
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import sqlalchemy as sa

from recovery import App, AuthContext, Claim, Envelope, Queue, handlers
from recovery.model.exchange import LOCKED, Action, Exchange, Exchanged
from recovery.queue.runtime import DatabaseRuntime
from recovery.testing import Violation

from ..harness.databases import Tables
from ..harness.measure import say
from .batches import hide_from_checker

QUEUE = "quick"
TASKS_AT_ONCE = 40


class Run(NamedTuple):
    """One call of the function. `claims_max` is how many tasks its worker may hold: its slots and its prefetch."""

    claim: str
    began_at: float
    lease_until: float
    claims_max: int


def add_function(app: App, stem: Path, claims_max: int) -> None:
    """Register the function. It appends each of its runs to the file of its process, and returns its claim's name."""

    @app.task(queue=QUEUE, backoff=0)
    def count() -> str:
        claim = handlers.current_claim()
        assert claim is not None
        run = Run(_name_of(claim), time.time(), claim.lease_until, claims_max)
        with Path(f"{stem}.{os.getpid()}.runs").open("a") as runs:
            runs.write(json.dumps(run) + "\n")
        time.sleep(0.005)  # So that some kills land in the middle of a backlog.
        return run.claim


def record_locked_results(stem: Path) -> None:
    """From now on, append the name of each claim whose result meets a locked row to a file of this process."""
    exchange = DatabaseRuntime.exchange

    def recorded(runtime: DatabaseRuntime, asked: Exchange) -> Exchanged:
        answer = exchange(runtime, asked)
        for update, updated in zip(asked.updates, answer.updated, strict=True):
            if update.claim.queue == QUEUE and update.action is Action.FINISH and updated.state == LOCKED:
                with Path(f"{stem}.{os.getpid()}.locked").open("a") as names:
                    names.write(_name_of(update.claim) + "\n")
        return answer

    DatabaseRuntime.exchange = recorded  # type: ignore[assignment, method-assign]


def _name_of(claim: Claim) -> str:
    return f"{claim.task_id}:{claim.fence}"


def send_some(queue: Queue, auth: AuthContext, name: str) -> None:
    """Send a backlog of tasks that may all be prefetched."""
    payload = {"recovery:function": "count"}
    envelopes = [
        Envelope(f"{QUEUE}:{name}:{position}", auth.principal, payload, queue=QUEUE, max_attempts=10, reply_to=None)
        for position in range(TASKS_AT_ONCE)
    ]
    queue.receive_all(envelopes, auth)


def judge(tables: Tables, folder: Path) -> Iterator[Violation]:
    """Check that no process has died with more unstored runs than its slots and its prefetch allow (clause 4.50)."""
    outbox = tables.schema.outbox
    tasks = tables.schema.tasks
    with tables.begin() as connection:
        results = sa.select(outbox.c.result).join_from(outbox, tasks, outbox.c.number == tasks.c.number)
        texts = connection.scalars(results.where(tasks.c.queue == QUEUE, tasks.c.state == "done"))
        stored = {json.loads(text) for text in texts}
    hide_from_checker(tables, QUEUE)
    say(f"{len(stored):,} quick tasks are done")
    yield from too_many_repeats(folder, stored)


def too_many_repeats(folder: Path, stored: set[str]) -> Iterator[Violation]:
    """Compare the runs of each process with `stored`, the names of the claims whose results are in the database."""
    # A result that waits for a locked row holds no slot (clause 4.12).
    locked = {name for file in folder.glob("*.locked") for name in file.read_text().split()}
    say(f"{len(locked):,} results of quick tasks have met a locked row")
    uncounted = stored | locked
    repeats_by_limit = defaultdict(list)
    for file in sorted(folder.glob("*.runs")):
        if not (runs := [Run(*json.loads(line)) for line in file.read_text().splitlines()]):
            continue
        last = max(runs, key=lambda run: run.began_at)
        # A claim that had expired before the process died was lost to a freeze or an outage, and not to the kill.
        repeats = sum(run.claim not in uncounted for run in runs if run.lease_until > last.began_at)
        repeats_by_limit[last.claims_max].append(repeats)
        if repeats > last.claims_max:
            yield Violation("few repeats", file.stem, f"its end repeats {repeats} tasks, and not {last.claims_max}")
    for limit, counts in sorted(repeats_by_limit.items()):
        say(f"{len(counts):,} processes could hold {limit} quick tasks, and the end of one repeated {max(counts)}")
