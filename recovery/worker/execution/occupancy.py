"""Moves attempts into a worker's slots and out again: from the claim to the runner, and from there to the completer."""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Mapping, Sequence
from contextlib import nullcontext

from recovery import handlers
from recovery.errors import Misconfigured
from recovery.model.encoding.canonical import CALL_PREFIX
from recovery.model.exchange import LOST, Exchange, Exchanged, Updated
from recovery.model.messages import Claim
from recovery.worker import endings
from recovery.worker.batches.waiting import Batches
from recovery.worker.execution.attempt import Attempt, Ending, Kind
from recovery.worker.execution.completer import Completer
from recovery.worker.execution.failure_hooks import Failures
from recovery.worker.execution.gate import apply_own_limits
from recovery.worker.execution.heartbeat import Heartbeat
from recovery.worker.execution.keeper import Keeper
from recovery.worker.execution.runner import Runner
from recovery.worker.execution.state import Observers, RunState, WorkerState


class Occupancy:
    """Gives slots to claimed tasks and to late hooks, and frees them. Callers must hold the scheduler's lock."""

    def __init__(
        self,
        state: WorkerState,
        run: RunState,
        observers: Observers,
        heartbeat: Heartbeat,
        runner: Runner,
        keeper: Keeper,
        completer: Completer,
        failures: Failures | None,
        *,
        drain: bool,
        once: bool,
    ) -> None:
        self._state = state
        self._run = run
        self._observers = observers
        self._heartbeat = heartbeat
        self._runner = runner
        self._keeper = keeper
        self._completer = completer
        self._drain = drain
        self._is_brief = drain or once
        self._late_failures = deque() if failures is None else failures.late
        self._late_hooks: set[Attempt] = set()
        self.batches = Batches(
            state,
            run,
            observers.ledger,
            self._add_outcomes,
            is_inline=runner.threads.is_inline,
            may_wait=not self._is_brief,
        )
        self.ended: deque[Attempt] = deque()
        """The attempts that have ended and still hold their slots. Any thread may append one, without the lock."""

    def start(self, claims: Sequence[Claim], numbers: Mapping[str, int]) -> None:
        """Assign slots to the tasks that a transaction has claimed, and call their handlers."""
        if not claims:
            self.start_waiting()
            return
        state = self._state
        now = state.now()
        attempts = [
            Attempt(claim, state.callee_of(claim), now, state.is_stopping, numbers.get(claim.task_id))
            for claim in claims
        ]
        for attempt in attempts:
            apply_own_limits(state.queue, attempt)
            self._observers.on_claim(attempt.claim)
        if self._observers.ledger is not None:
            for attempt in attempts:
                self._observers.ledger.add(attempt)
        calls = self.batches.hold(attempts, now)
        for call in calls:
            if (refusal := state.slots_of[call.claim.queue].occupy(call, now)) is not None:
                call.end(refusal)
        self._run.attempts.update(attempts)
        state.count_tasks(len(attempts))
        self._start_calls(calls + self.batches.next_calls())

    def start_waiting(self) -> bool:
        """Start the claimed tasks that wait for a slot. Return False if none can start."""
        return self._start_calls(self.batches.next_calls())

    def _start_calls(self, calls: Sequence[Attempt]) -> bool:
        if not calls:
            return False
        state = self._state
        threads = self._runner.threads
        self._run.notice_starts(len(calls))
        if state.stopping:  # The stop was requested during the exchange.
            for call in calls:
                call.end(endings.released(call.claim, began=False))
        self.ended.extend(call for call in calls if call.ending is not None)
        if calls := [call for call in calls if call.ending is None]:
            if state.slot_count == 1 and not threads.is_embedded:
                handlers.only_attempt = calls[0]
            self._keeper.supervise(calls)
            holds_up_endings = threads.is_inline and (self.batches.release_waiting() or self._completer.has_unstored())
            with self._completer.storing_meanwhile(self.batches.release_waiting) if holds_up_endings else nullcontext():
                self._runner.start(calls)
        return True

    def are_hooks_due(self) -> bool:
        """Return whether `start_late_hooks` has something to start."""
        return bool(self._late_failures) and len(self._late_hooks) < self._state.slot_count

    def start_late_hooks(self) -> None:
        """Start the `on_failure` hooks for failures found after the handler ended, such as a rejected result.

        The hooks use a slot. They start even if none is free, so that they need not wait for the next task to end.
        """
        while self.are_hooks_due():
            failure = self._late_failures.popleft()
            attempt = failure.attempt_for_hooks(self._state)
            self._late_hooks.add(attempt)
            self._run.attempts.add(attempt)
            self._run.notice_starts(1)
            self._state.slots_of[attempt.claim.queue].reserve(1)
            self._keeper.supervise([attempt])
            self._runner.end_after_hooks(attempt, Ending(Kind.FAILED, None), failure)

    def collect_ended(self) -> None:
        """Free the slots of the handlers that have ended, and queue their outcomes to be stored."""
        state = self._state
        run = self._run
        now = state.now()
        while self.ended:
            attempt = self.ended.popleft()
            ending = attempt.ending
            assert ending is not None
            run.notice_end()
            slots = state.slots_of[attempt.claim.queue]
            if attempt in self._late_hooks:
                self._late_hooks.remove(attempt)
                run.attempts.remove(attempt)
                slots.unreserve(1)
                run.expect_work()  # A hook may have sent a task.
                continue
            state.hook_turns.notice_end(attempt.claim.queue, now - attempt.began_at, now)
            if slots.vacate(attempt, ending, now, counts_failures=not self._is_brief):
                self._heartbeat.request_heartbeat()
                run.expect_work()
            if self._is_brief and ending.pause is not None and ending.pause.seconds == math.inf:
                state.abort(Misconfigured(str(ending.pause)))
            if slots.batcher is None:
                self._add_outcomes({attempt: ending})
            else:
                self.batches.collect(slots.batcher, attempt, ending)

    def _add_outcomes(self, outcomes: Mapping[Attempt, Ending]) -> None:
        """Queue outcomes to be stored, and report those that need no storing."""
        state = self._state
        run = self._run
        settled = []
        for attempt, ending in outcomes.items():
            if ending.update is not None and (ending.update.declined or ending.update.keeps_place):
                state.count_tasks(-1)  # Only tasks that have run count.
            self._completer.add(attempt, ending)
            if ending.update is None:
                settled.append(attempt)
            elif ending.update.then or ending.kind is not Kind.DONE or attempt.claim.message_id.startswith(CALL_PREFIX):
                run.expect_work()
            # Any ending can unblock a task with the same key, and a draining worker might exit before it is notified.
            if self._drain or ending.kind is Kind.CHUNK:
                run.expect_work()
        if settled:
            answers = [Updated(LOST, attempt.claim.fence, reason=outcomes[attempt].error) for attempt in settled]
            self._completer.conclude(settled, answers)
            if settled[0].session.has_sent_commit and not run.running:
                state.wake_delay.reset()  # As after an exchange that has stored the last result.

    def end_pauses(self, exchange: Exchange, answer: Exchanged) -> None:
        """End the pauses that this exchange has resumed, or that an operator has ended."""
        slots_of = self._state.slots_of
        has_ended = bool(exchange.resumed)
        for queue in exchange.resumed:
            slots_of[queue].resumed.discard(queue)
        for unpauses in answer.unpauses:
            has_ended |= slots_of[unpauses.queue].end_pauses_if_unpaused(unpauses, self._state.now())
        if has_ended:
            self._run.expect_work()
