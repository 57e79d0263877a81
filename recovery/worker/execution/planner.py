"""Decides what a worker claims. To see why free slots stay empty, begin at `Planner.plan`."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from enum import Enum, auto

from recovery.model.durations import RANDOM
from recovery.model.exchange import Demand, Exchange, Exchanged
from recovery.worker.execution.attempt import POLL_SECONDS, Attempt
from recovery.worker.execution.completer import Completer
from recovery.worker.execution.slots import Slots
from recovery.worker.execution.state import LOCKED_MAX, RunState, WorkerState


class Isolation(Enum):
    """What the worker knows about tasks that must run alone, because their process died."""

    NONE = auto()
    UNKNOWN = auto()
    MAKING_ROOM = auto()
    RUNNING_ALONE = auto()


class Planner:
    """Plans each exchange, and learns from its answer. Only a thread with the scheduler's lock may change it."""

    def __init__(
        self,
        state: WorkerState,
        run: RunState,
        completer: Completer,
        batch_max: int,
        poll_seconds: float,
        *,
        once: bool,
    ) -> None:
        self._state = state
        self._run = run
        self._completer = completer
        self._batch_max = batch_max
        self._poll_seconds = poll_seconds
        self._once = once
        self.poll_at = -math.inf
        self.in_flight: list[Exchange] = []
        self.announcements = 0
        """How often work was announced. If this changes during an exchange, a queue may no longer be empty."""
        self.skipped_demands: list[Demand] = []
        """The demands that the last transaction omitted because the process was close to its `max_tasks`."""
        self._found_empty: set[Slots] = set()
        """The slots whose queues are not asked again until the next notification or poll."""
        self._isolation = Isolation.UNKNOWN
        self._has_asked = self._is_drained = False

    def plan(self, batch: Sequence[Attempt], *, are_hooks_due: bool) -> Exchange:
        """Plan the transaction that stores the outcomes of `batch`.

        It claims nothing if `_may_claim` forbids that, and leaves out the queues that were found empty. `Slots.demands`
        also leaves out paused queues, and those whose claimed tasks still wait for a call.
        """
        state = self._state
        exchange = self._completer.exchange_for(batch)
        skipped = self.skipped_demands
        self.skipped_demands = []
        state.notice_gap(POLL_SECONDS if self._run.attempts else self._poll_seconds)
        now = state.now()
        if is_poll := now >= self.poll_at:
            self._begin_poll(now)
        if is_announced := self._run.take_announcement():
            self.announcements += 1
            self._found_empty.clear()
        if self._may_claim(batch, is_poll=is_poll, are_hooks_due=are_hooks_due):
            self._add_demands(exchange, skipped, now)
        # Even if a paused worker claims nothing, it must check for an `unpause` at each notification and each poll.
        if not state.stopping and (is_announced or not exchange.is_empty()):
            now = state.now()
            exchange.paused = [queue for slots in state.slots for queue in slots.queues_with_pauses(now)]
        exchange.resumed = [queue for slots in state.slots for queue in slots.resumed]
        return exchange

    def _begin_poll(self, now: float) -> None:
        self.poll_at = now + self._poll_seconds
        self._run.expect_work()
        if self._isolation is Isolation.NONE:
            self._isolation = Isolation.UNKNOWN
        self._state.hook_turns.poll()

    def _may_claim(self, batch: Sequence[Attempt], *, is_poll: bool, are_hooks_due: bool) -> bool:
        if self.has_finished() or not self._state.may_claim():
            return False
        if self._run.may_be_replaced or self._completer.has_backlog():
            return False
        if are_hooks_due or self._completer.has_unreported_failure(batch):
            return False  # With one slot, the hooks would otherwise have to wait for the whole next task.
        if any(other.is_idle for other in self.in_flight):
            return False  # That exchange may return a task that must run alone.
        # At each poll, check whether the task that must run alone is still waiting. Another worker may have taken it.
        is_making_room = self._isolation is Isolation.MAKING_ROOM and not is_poll
        must_be_idle = is_making_room or self._isolation is Isolation.RUNNING_ALONE
        return not (must_be_idle and (self._run.running or self.in_flight))

    def has_finished(self) -> bool:
        """Whether the worker is done claiming tasks, for example because it is stopping or has reached `max_tasks`."""
        state = self._state
        return state.stopping or state.tasks_left <= 0 or self._is_drained or (self._once and self._has_asked)

    def may_claim_in_session(self, queue: str) -> bool:
        """Whether the running task's session may claim the next task. Anything unusual waits for a regular exchange."""
        state = self._state
        slots = state.slots_of[queue]
        now = state.now()
        if now >= self.poll_at:
            return False
        is_unusual = self._isolation is not Isolation.NONE or self._completer.has_unstored()
        is_unusual |= queue in state.limited_queues or bool(state.hook_turns.waiting)
        is_unusual |= slots.reserve.pays_off or bool(slots.reserve.tasks)
        is_paused = slots.resumed or slots.queues_with_pauses(now)
        may_have_work = slots not in self._found_empty
        return may_have_work and state.may_claim() and not (self.has_finished() or is_unusual or is_paused)

    def reason_for_idle_slots(self) -> str | None:
        """Tell an operator why free slots are deliberately left empty, if they are. Any thread may ask."""
        run = self._run
        if run.may_be_replaced:
            return "a handler has outlived its timeout or its claim, and its thread has not ended"
        if self._state.tasks_left <= 0:
            return "its process has had its --max-tasks, and is replaced when the last of them has ended"
        if self._isolation is Isolation.RUNNING_ALONE and run.running and self._state.slot_count > 1:
            return "it runs a task alone, whose earlier process or worker was lost"
        if self._isolation is Isolation.MAKING_ROOM and run.running:
            return "it makes room for a task that must run alone; an idle worker could take that task now"
        if self._completer.has_too_many_locked():
            return f"more than {LOCKED_MAX} of its results wait for rows or keys that open transactions have locked"
        return None

    def _add_demands(self, exchange: Exchange, skipped: Sequence[Demand], now: float) -> None:
        state = self._state
        queues = tuple(queue for slots in state.slots for queue in slots.unpaused_queues(now))
        for idle in self._found_empty.intersection(state.prefetching):
            idle.reserve.drop_demand()
        with_work = (slots for slots in state.slots if slots not in self._found_empty)
        exchange.demands = [
            demand
            for slots in with_work
            for demand in slots.demands(now, self._batch_max, may_prefetch=self._may_prefetch(slots))
        ]
        if state.tasks_left < math.inf:
            asked = sum(demand.limit for other in self.in_flight for demand in other.demands)
            exchange.demands = self._ration_demands(exchange.demands, skipped, int(state.tasks_left) - asked)
        if self._once and exchange.demands:
            exchange.demands = self._demands_for_once(queues)
        if state.hook_turns.waiting:
            exchange.hook_turns = state.hook_turns.head_starts(now)
            exchange.starts_since_hook = state.hook_turns.starts_since_hook()
        if self._isolation is not Isolation.NONE and queues and not state.has_prefetched():
            exchange.isolated_from = queues
            has_waiting = any(batcher.has_tasks() for batcher in state.batchers.values())
            exchange.is_idle = not (self._run.running or self.in_flight or has_waiting)

    def _may_prefetch(self, slots: Slots) -> bool:
        state = self._state
        if not slots.reserve.size or self._once or not state.renews_claims:
            return False
        # At each poll the reserves run empty, so that hook tasks and tasks that must run alone get their turn.
        is_usual = self._isolation is Isolation.NONE and not state.hook_turns.waiting
        return is_usual and state.limited_queues.isdisjoint(slots.queues)

    def _demands_for_once(self, queues: tuple[str, ...]) -> list[Demand]:
        if (slots := self._state.only_slots) is None:
            return [Demand(queues, 1)]
        return [Demand(slots.queues[:1], self._state.batchers[slots].claim_size)] if slots.queues[0] in queues else []

    def _ration_demands(self, demands: list[Demand], skipped: Sequence[Demand], count: int) -> list[Demand]:
        """Limit how many tasks the worker asks to claim, so that it does not exceed its `max_tasks` option."""
        if count <= 0 or self._once:
            return demands if count > 0 else []
        waiting = [demand for demand in demands if any(demand.queues == other.queues for other in skipped)]
        if not waiting and sum(demand.limit for demand in demands) > count:
            RANDOM.shuffle(demands)  # A new process must not always favour the same queue.
        chosen = _trim_demands(waiting or demands, count)
        # Dropped demands get priority in the next transaction, which runs before the worker sleeps.
        self.skipped_demands = (waiting or demands)[len(chosen) :]
        return chosen

    @contextmanager
    def reserved(self, exchange: Exchange) -> Iterator[None]:
        """Keep another thread from claiming for the same slots as this exchange, during a `with` block."""
        self.in_flight.append(exchange)
        for demand in exchange.demands:
            self._state.slots_of[demand.queues[0]].take(demand.slot_count())
        try:
            yield
        finally:
            for demand in exchange.demands:
                self._state.slots_of[demand.queues[0]].give_back(demand.slot_count())
            self.in_flight.remove(exchange)

    def notice_answer(self, exchange: Exchange, answer: Exchanged, *, is_outdated: bool) -> None:
        """Remember what a claim has revealed: which queues may have more tasks, and which have limits."""
        state = self._state
        self._has_asked = True
        if answer.claims:
            self.skipped_demands = []
        if answer.limited or state.limited_queues:
            asked = () if answer.is_isolated or answer.must_drain else exchange.demands
            state.notice_limits({queue for demand in asked for queue in demand.queues}, answer.limited)
        if exchange.isolated_from:
            self._isolation = _isolation_after(answer)
        if self._isolation in (Isolation.NONE, Isolation.UNKNOWN) and not is_outdated:
            self._notice_empty_queues(exchange, answer)
        state.hook_turns.notice(exchange, answer)

    def _notice_empty_queues(self, exchange: Exchange, answer: Exchanged) -> None:
        slots_of = self._state.slots_of
        claimed = Counter(claim.queue for claim in answer.claims)
        limited = set(answer.limited)
        asked = {demand.queues[0] for demand in exchange.demands}
        groups = {slots_of[queue] for queue in asked}
        self._found_empty.update(slots for slots in groups if not slots.notice_claim(claimed, asked))
        for demand in exchange.demands:
            is_full = sum(claimed[queue] for queue in demand.queues) >= demand.slot_count()
            if is_full or not limited.isdisjoint(demand.queues):
                self._found_empty.discard(slots_of[demand.queues[0]])

    def notice_nothing_to_claim(self) -> None:
        """Record that the loop has found nothing to do. A run with `once=True` does not try again."""
        self._has_asked = True

    def notice_drained(self) -> None:
        """Record that a run with `drain=True` has found no open task."""
        self._is_drained = True


def _isolation_after(answer: Exchanged) -> Isolation:
    if answer.is_isolated:
        return Isolation.RUNNING_ALONE
    return Isolation.MAKING_ROOM if answer.must_drain else Isolation.NONE


def _trim_demands(demands: Sequence[Demand], count: int) -> list[Demand]:
    """Reduce the numbers of tasks to claim from the queues, so that the total is at most `count`."""
    trimmed = []
    for demand in demands:
        if count > 0:
            trimmed.append(replace(demand, limit=min(demand.limit, count)))
            count -= demand.limit
    return trimmed
