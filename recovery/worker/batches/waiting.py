"""Gives free slots to the waiting tasks of all functions with `batch=`, and gives each task its outcome."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from typing import Final

from recovery.errors import RecoveryError
from recovery.model.exchange import Declined, Exchange
from recovery.worker import endings
from recovery.worker.batches.batcher import Batcher
from recovery.worker.batches.merged_calls import MergedCall
from recovery.worker.execution.attempt import Attempt, Ending, Kind
from recovery.worker.execution.state import RunState, WorkerState
from recovery.worker.pool.ledger import Ledger

DECLARE_IT: Final = "If that means a bad record, name its class in permanent=."
THROTTLED: Final = "Calls fail as they would under a rate limit: {error}. " + DECLARE_IT
FAILING: Final = "Calls keep failing, even with a single task: {error}. " + DECLARE_IT


class Batches:
    """What the scheduler does with the `Batcher` of each queue. Callers must hold the scheduler's lock."""

    def __init__(
        self,
        state: WorkerState,
        run: RunState,
        ledger: Ledger | None,
        on_outcomes: Callable[[Mapping[Attempt, Ending]], None],
        *,
        is_inline: bool,
        may_wait: bool,
    ) -> None:
        self._state = state
        self._run = run
        self._ledger = ledger
        self._on_outcomes = on_outcomes
        self._is_inline = is_inline
        self._may_wait = may_wait
        self._just_filled: Collection[Batcher] = ()

    def hold(self, attempts: Sequence[Attempt], now: float) -> list[Attempt]:
        """Keep the newly claimed tasks that can be merged until `next_calls`, and return the others."""
        slots_of = self._state.slots_of
        others: list[Attempt] = []
        to_merge: dict[Batcher, list[Attempt]] = {}
        for attempt in attempts:
            batcher = slots_of[attempt.claim.queue].batcher
            (others if batcher is None else to_merge.setdefault(batcher, [])).append(attempt)
        for batcher, claimed in to_merge.items():
            batcher.add(claimed, now)
        self._just_filled = to_merge
        return others

    def next_calls(self) -> list[Attempt]:
        """Assign free slots to the waiting tasks, and return the calls to make."""
        state = self._state
        calls: list[Attempt] = []
        for slots, batcher in state.batchers.items():
            # If calls cannot overlap, return to the loop after each, so that its outcomes are stored.
            is_sequential = self._is_inline or not state.renews_claims
            while (
                slots.free > 0
                and batcher.has_tasks()
                and not batcher.outages.blocks_calls(state.now())
                and not state.stopping
            ):
                if is_sequential and (calls or self._run.running):
                    break
                now = state.now()
                call = batcher.next_call(now, is_fresh=batcher in self._just_filled)
                if (refusal := slots.occupy(call, now)) is None:
                    calls.append(call)
                    continue
                slots.vacate(call, refusal, now, counts_failures=False)
                batcher.outages.notice_end(call, refusal, now)
                refusals = call.member_endings(refusal) if isinstance(call, MergedCall) else [refusal]
                if slots.queues[0] not in slots.unpaused_queues(now):  # Stay ahead of the tasks that caused the pause.
                    refusals = [endings.unbegun(member.claim) for member in call.members]
                self._end(batcher, dict(zip(call.members, refusals, strict=True)))
        self._just_filled = ()
        self._run.attempts.update(calls)
        return calls

    def collect(self, batcher: Batcher, call: Attempt, ending: Ending) -> None:
        """Give each task of a call that has ended its outcome, or let the tasks run again if the call was split."""
        now = self._state.now()
        slots = self._state.slots_of[call.claim.queue]
        is_hook = call.callee is not slots.merging
        if not is_hook:
            batcher.notice_call(call, ending, now)
        if isinstance(call, MergedCall):
            self._collect_merged(batcher, call, ending)
        else:
            self._end(batcher, {call: ending})
        if ending.pause is not None and not is_hook:
            self._put_behind(batcher, batcher.notice_postponement(call), str(ending.pause), 0.0)
        if self._may_wait and slots.pause_after and not is_hook:
            self._wait_for_provider(batcher, call, ending, now)

    def _wait_for_provider(self, batcher: Batcher, call: Attempt, ending: Ending, now: float) -> None:
        """Pause if the provider seems down or busy. `next_calls` then gives waiting tasks their places back."""
        slots = self._state.slots_of[call.claim.queue]
        if isinstance(call, MergedCall) and (seconds := batcher.throttle_seconds(call, ending, now)):
            slots.wait_out(call, THROTTLED.format(error=call.error_origin), seconds, now)
        elif seconds := batcher.outages.notice_end(call, ending, now):
            reason = FAILING.format(error=ending.error)
            suspects = batcher.take_begun()
            aside = batcher.outages.set_aside(suspects, now)
            slots.wait_out(call, reason, min(seconds, aside.wait_seconds_max), now)
            self._put_behind(batcher, suspects, reason, aside.delay_seconds)
        elif ending.kind is Kind.DONE:
            slots.recall_suspects()

    def _put_behind(self, batcher: Batcher, rest: Sequence[Attempt], reason: str, seconds: float) -> None:
        self._end(batcher, {each: endings.declined(each.claim, Declined.PAUSED, reason, seconds) for each in rest})

    def _collect_merged(self, batcher: Batcher, call: MergedCall, ending: Ending) -> None:
        self._run.attempts.remove(call)
        outcomes = {} if call.is_split else dict(zip(call.members, call.member_endings(ending), strict=True))
        if repeated := call.repeated_members():
            for member in repeated:
                outcomes.pop(member, None)
                if self._ledger is not None:
                    self._ledger.put_back(member)
            lost = batcher.split(call)
            outcomes |= {member: endings.of_interruption(member.claim, reason) for member, reason in lost.items()}
        for member in outcomes:
            member.leave_call(call)
        self._end(batcher, outcomes)

    def release_waiting(self) -> bool:
        """Release the tasks that have waited too long for a slot, or all at a stop. Return whether any may follow."""
        state = self._state
        if not state.batchers:
            return False
        now = state.now()
        for batcher in state.batchers.values():
            # In a test that has only one connection, a release would use it while a handler does.
            if state.stopping or (now >= batcher.late_at() and state.renews_claims):
                self._end(batcher, {each: endings.unbegun(each.claim) for each in batcher.take_unbegun(now)})
            if state.stopping:
                self._end(batcher, {each: endings.stopped(each.claim) for each in batcher.take_begun()})
        return self.late_at() < math.inf

    def recall_suspects(self) -> None:
        """At the end of a run, end the delay of the tasks that were set aside. The next worker does not know them."""
        state = self._state
        if queues := [slots.queues[0] for slots in state.batchers if slots.recall_suspects()]:
            with suppress(RecoveryError):
                state.queue.runtime.exchange(Exchange(state.owner, resumed=queues))

    def late_at(self) -> float:
        """Return when `release_waiting` will next have something to release, or infinity."""
        batchers = self._state.batchers.values() if self._state.renews_claims else ()
        return min((batcher.late_at() for batcher in batchers), default=math.inf)

    def _end(self, batcher: Batcher, outcomes: Mapping[Attempt, Ending]) -> None:
        for attempt, ending in outcomes.items():
            attempt.end(ending)
            attempt.add_reports_to(ending)  # They may be from a merged call.
            batcher.notice_ending(attempt, ending)
        self._on_outcomes(outcomes)
