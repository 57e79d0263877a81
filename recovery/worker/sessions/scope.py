"""All that the runner has to do about an attempt's sessions and connections, as one context manager."""

from __future__ import annotations

import asyncio
import os
import pickle
import time
from collections.abc import Awaitable, Callable, Coroutine
from concurrent.futures import Executor
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, Self

from recovery import handlers
from recovery.errors import RecoveryError
from recovery.model.frozen import set_fields
from recovery.queue import Queue, database_runtime
from recovery.repositories.sql.tasks.rerun_entries import OUTSIDE_WORK_REMEDY, RerunSql
from recovery.repositories.sql.unit_runner import UnitRunner
from recovery.short_ids import short_id
from recovery.storage.callers import kept_rows
from recovery.storage.log import warn_once
from recovery.worker.execution.attempt import Attempt
from recovery.worker.execution.handler_threads import HandlerThreads, until_ended
from recovery.worker.loop import logger
from recovery.worker.sessions import left_open
from recovery.worker.sessions.reruns import Conflict
from recovery.worker.sessions.uncommitted import SessionWatch

RUNS_AGAIN: Final = "{function!r} is running again, because {explanation}."
TURN_POLL_SECONDS: Final = 0.005
TURN_SECONDS_MAX: Final = 60.0
"""How long a rerun waits for the others that have had a conflict on the same row."""

_turns: Final[dict[object, SessionScope]] = {}
"""The rerun whose turn it is, by row. On SQLite, reruns that overlap would only conflict with each other again."""


@dataclass(frozen=True, slots=True)
class Surroundings:
    """What the scopes of one worker share. `database_threads` may use the queue's own connections."""

    queue: Queue
    threads: HandlerThreads
    database_threads: Executor
    now: Callable[[], float]
    process_id: int


class SessionScope:
    """Surrounds an attempt. It repeats a call that has had a conflict, and fails one that has not committed its work.

    Leaving it rolls back what is still open. Decide the outcome inside, because a result may contain ORM objects.
    """

    def __init__(self, attempt: Attempt, surroundings: Surroundings) -> None:
        self._attempt = attempt
        self._worker = surroundings

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self._attempt.open_work.notice_end()
        kept_rows.take_back_options(self._attempt)
        if self._attempt.open_work.binds:
            await self._roll_back_left_open()

    async def run(self, call: Callable[[], Awaitable[Any]]) -> Any:
        """Make a call that enters the `around` hooks and calls the handler. Return its result."""
        attempt = self._attempt
        result = await (self._until_no_conflict(call) if attempt.callee.checks_conflicts else call())
        if attempt.open_work.owed:
            self._check_committed()  # Only now, because a hook may commit.
        return result

    def before_handler(self) -> None:
        """Record that the handler's own code runs in this thread or asyncio task."""
        self._attempt.open_work.notice_handler()

    async def after_handler(self) -> None:
        """Look for uncommitted changes before a hook closes their sessions, as Flask's context does."""
        self._attempt.open_work.notice_return()
        if self._attempt.open_work.binds and os.getpid() == self._worker.process_id:
            await self._where_handler_ran(self._expect_commits())

    async def _expect_commits(self) -> None:
        work = self._attempt.open_work
        for watch in work.own_watches():
            if isinstance(watch, SessionWatch) and (session := watch.bind()) is not None:
                await left_open.call_in(session, partial(watch.expect_commit_of_changes, work))

    def _check_committed(self) -> None:
        """Raise Failed if some of the handler's work was never committed. If its task may be done already, log that."""
        attempt = self._attempt
        try:
            attempt.open_work.check_committed()
        except handlers.Failed as error:
            if attempt.session.has_sent_commit or attempt.session.has_own_finish:
                logger.warning("Warning: Task %s: %s.", short_id(attempt.claim.task_id), error)
            if attempt.callee.new_session is None:
                raise

    async def _until_no_conflict(self, call: Callable[[], Awaitable[Any]]) -> Any:
        attempt = self._attempt
        claim = attempt.handlers_claim
        arguments = pickle.dumps((claim.payload, claim.checkpoint))  # The function may change them in place.
        row = run = None
        while True:
            try:
                try:
                    return await call()
                finally:
                    if _turns.get(row) is self:
                        del _turns[row]
            except Exception:
                if attempt.session.failed_run is run:  # This call has had no conflict, or has not even begun.
                    raise
                run = attempt.session.failed_run
                if run is None or run.conflict is None or not run.needs_rerun():
                    raise
                await self._roll_back_left_open()
                if not await self._record_rerun(run.conflict, run.number):
                    raise
                if run.has_one_writer() and not await self._take_turn(row := run.conflict.row):
                    raise
            attempt.start_again(self._worker.now())
            payload, checkpoint = pickle.loads(arguments)
            set_fields(claim, payload=payload, checkpoint=checkpoint)

    async def _record_rerun(self, conflict: Conflict, number: int) -> bool:
        """Add a rerun to the history of the attempt's tasks. If that is not possible, there is no rerun."""
        attempt = self._attempt
        queue = self._worker.queue
        claims = [member.claim for member in attempt.members]
        explanation = f"{conflict.cause}. {OUTSIDE_WORK_REMEDY}. {conflict.remedy}"
        reason = f"ran again, because {explanation}"
        units = UnitRunner(database_runtime(queue).transactions, queue.settings)
        future = self._worker.database_threads.submit(
            units.write, lambda unit: RerunSql(unit).add(claims, attempt.callee.name, number, reason), repeatable=True
        )
        await until_ended(attempt, future)
        try:
            future.result()
        except RecoveryError:
            return False
        warn_once(RUNS_AGAIN.format(function=attempt.callee.name, explanation=explanation))
        return True

    async def _take_turn(self, row: object) -> bool:
        """Wait for the process's other reruns on a row, without any lock. Return False after an interruption."""
        attempt = self._attempt
        gives_up_at = time.monotonic() + TURN_SECONDS_MAX
        while _turns.setdefault(row, self) is not self and time.monotonic() < gives_up_at:
            if attempt.interruption is not None:
                return False
            attempt.restart_timeout(self._worker.now())
            if attempt.callee.is_async:
                await asyncio.sleep(TURN_POLL_SECONDS)
            else:
                time.sleep(TURN_POLL_SECONDS)  # This is the handler's own thread.
        return True

    async def _roll_back_left_open(self) -> None:
        if binds := left_open.leave_transactions(self._attempt.open_work):
            await self._where_handler_ran(left_open.roll_back_all(binds))

    async def _where_handler_ran(self, work: Coroutine[Any, Any, None]) -> None:
        """Run a coroutine in the thread or the event loop where the handler has used its sessions and connections."""
        if self._attempt.code.has_returned_coroutine:
            self._worker.threads.wait_for(work)
        else:
            await work
