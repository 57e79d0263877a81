"""Holds the claimed tasks of a function with `batch=` until a slot is free, and decides which share a call.

See clauses 4.41 to 4.43, and 4.46.
"""

from __future__ import annotations

import math
from bisect import bisect_right
from collections import OrderedDict, deque
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import accumulate
from typing import Final, NamedTuple

from recovery.model.encoding.canonical import canonical_json, stored_json
from recovery.model.encoding.details import of_argument
from recovery.model.messages import FUNCTION_KEY
from recovery.queue import Queue
from recovery.storage.log import warn_once
from recovery.worker.batches.call_size import POSTPONEMENTS_MAX, CallSize
from recovery.worker.batches.merged_calls import MergedCall
from recovery.worker.batches.outages import Outages
from recovery.worker.execution.attempt import WAIT_SECONDS_MAX, Attempt, Ending, Kind
from recovery.worker.execution.callees import Callee
from recovery.worker.execution.gate import can_spare_attempt
from recovery.worker.execution.interruptions import Interruption

GROW_AFTER_SECONDS: Final = 10.0
"""How long a worker keeps its claims smaller after it has had to release tasks."""
NEEDLESS_FAILURES_MAX: Final = 3
LABELS_MAX: Final = 50_000
FAILS_WHEN_MERGED: Final = (
    "Merged calls of {name} keep failing with {origin}, although their tasks succeed in smaller calls. Check that the "
    "function handles a list of several items, or lower its batch."
)


@dataclass(eq=False)
class _Split:
    """Follows the tasks of a merged call that has failed, to learn whether one of them was the cause."""

    open_count: int
    origin: str | None = None
    failed_calls: int = 0
    are_all_done: bool = True


@dataclass(eq=False)
class _Postponements:
    """The label of tasks that were postponed together, with how often that has happened in a row."""

    count: int
    task_count: int


class _RaisedAlone(NamedTuple):
    """The label of a task whose last attempt failed by an exception of its own, as every task does during an outage."""

    attempt: int


_Label = _Postponements | _RaisedAlone
Identity = tuple[str, str, _Label | None, str]


class Batcher:
    """The tasks of one queue that are claimed and have no slot yet, in groups of one call each.

    Only the scheduler uses this object.
    """

    def __init__(self, queue: Queue, callee: Callee, tasks_max: int) -> None:
        self._queue = queue
        self._callee = callee
        self._tasks_max = tasks_max
        self.claim_size = tasks_max
        """How many tasks to claim for each free slot."""
        self._begun: deque[Sequence[Attempt]] = deque()
        """The parts of split calls. They run first, and are never released for being late."""
        self._new: deque[Sequence[Attempt]] = deque()
        self._cut_off: Sequence[Attempt] = ()
        """The tasks for which the last call was too small."""
        self._claimed_at = self._shrunk_at = -math.inf
        self._size = CallSize(callee.batch or 0, callee.timeout_seconds)
        self.outages = Outages(callee.batch or 0)
        self._needed_size = tasks_max
        """How much of the last claim would have been enough for its largest call."""
        self._labels: OrderedDict[str, _Label] = OrderedDict()
        """What this worker remembers about tasks that will return. Only tasks with the same label share a call."""
        self._splits: dict[Attempt, _Split] = {}
        self._needless_failures = 0

    def has_tasks(self) -> bool:
        """Return whether any task is waiting for a slot."""
        return bool(self._begun or self._new)

    def late_at(self) -> float:
        """Return when the tasks that have not begun must be released, or infinity if there are none."""
        return self._claimed_at + WAIT_SECONDS_MAX if self._new else math.inf

    def add(self, attempts: Sequence[Attempt], now: float) -> None:
        """Sort newly claimed tasks into calls, in the order of the claim."""
        if now >= self._shrunk_at + GROW_AFTER_SECONDS:
            self.claim_size = min(2 * self.claim_size, self._tasks_max)
        self._claimed_at = now
        groups = self._grouped(attempts)
        self._needed_size = attempts.index(max(groups, key=len)[-1]) + 1 if groups[1:] else self._tasks_max
        self._new += groups

    def _grouped(self, attempts: Sequence[Attempt]) -> list[list[Attempt]]:
        groups: list[list[Attempt]] = []
        open_groups: dict[Identity, list[Attempt]] = {}
        free_items: dict[Identity, int] = {}
        for attempt in attempts:
            attempt.wait_for_call()
            if attempt.item_count is None or not self._may_merge(attempt):
                groups.append([attempt])
                continue
            identity = self._identity(attempt)
            if attempt.item_count > free_items.get(identity, -1) or len(open_groups[identity]) == self._tasks_max:
                open_groups[identity] = []
                free_items[identity] = self._callee.batch or 0
                groups.append(open_groups[identity])
            open_groups[identity].append(attempt)
            free_items[identity] -= attempt.item_count
        return groups

    def _may_merge(self, attempt: Attempt) -> bool:
        """Return whether a task can afford to lose this attempt to another task's timeout or crash."""
        claim = attempt.claim
        cannot_have_hung = claim.attempt == 1 or self._labels.get(claim.task_id) == _RaisedAlone(claim.attempt - 1)
        return cannot_have_hung and can_spare_attempt(self._queue, attempt) and claim.budget_usd is None

    def _identity(self, attempt: Attempt) -> Identity:
        """Return what must be equal for tasks to share a call: the sender, the other arguments and carried values."""
        claim = attempt.claim
        own = (FUNCTION_KEY, self._callee.list_name)
        others = [
            (name, value, of_argument(claim.details, name) or None)
            for name, value in sorted(claim.payload.items())
            if name not in own
        ]
        label = self._labels.get(claim.task_id)
        return claim.sender, stored_json(others or None), label, canonical_json(claim.carried or None)

    def next_call(self, now: float, *, is_fresh: bool) -> Attempt:
        """Remove the next group, and return the attempt that runs it. `is_fresh` if it was claimed just now."""
        has_waited = bool(self._begun) or not is_fresh
        probe = self._take_probe()
        members = self._take_members(self._size.items(now)) if probe is None else [probe]
        for member in members:
            member.join_call(now, is_alone=len(members) == 1, has_waited=has_waited)
        first = members[0]
        is_last_retry = first.is_retry and first.claim.has_used_all_attempts()
        if is_last_retry and (error_kinds := self.outages.excuses_of(first.claim.task_id, now)):
            first.excuse(error_kinds)
        return MergedCall(members, now) if len(members) > 1 else members[0]

    def _take_members(self, items_max: int) -> Sequence[Attempt]:
        groups = self._begun or self._new
        group = groups.popleft()
        count = max(1, bisect_right(list(accumulate(member.item_count or 0 for member in group)), items_max))
        self._cut_off = group[count:]
        if self._cut_off:
            groups.appendleft(self._cut_off)
        return group[:count]

    def _take_probe(self) -> Attempt | None:
        split_tasks = (member for group in self._begun for member in group)
        if (probe := self.outages.choose_probe(split_tasks)) is None:
            return None
        others = ([member for member in group if member is not probe] for group in self._begun)
        self._begun = deque(filter(None, others))
        return probe

    def notice_call(self, call: Attempt, ending: Ending, now: float) -> None:
        """Adapt the next calls to the way in which this one has ended."""
        items = call.item_count or 0
        if ending.kind is Kind.DONE:
            self._size.notice_success(items, max(each.item_count or 0 for each in call.members), now - call.began_at)
            self._rejoin_if_innocent(call)
        if not isinstance(call, MergedCall):
            return
        for member in call.errors:
            self._label(member, _RaisedAlone(member.claim.attempt))
        if call.doubted and call.results:
            self._size.notice_loss(items, now)
        elif call.interrupts.has_timed_out() and ending.kind is Kind.FAILED:
            self._size.notice_timeout(items, now)

    def throttle_seconds(self, call: MergedCall, ending: Ending, now: float) -> float:
        """Return how long to wait after a call, before its tasks are merged again. Usually that is 0."""
        split = self._splits.get(call.members[0])
        return self.outages.throttle_seconds(call, ending, None if split is None else split.failed_calls, now)

    def split(self, call: MergedCall) -> dict[Attempt, Interruption]:
        """Let a call's tasks without an outcome run again, in smaller calls. Return those with lost claims instead."""
        lost = {member: member.interruption for member in call.repeated_members() if member.interruption is not None}
        first = call.members[0]
        if first not in self._splits:
            self._splits |= dict.fromkeys(call.members, _Split(len(call.members)))
        if call.error_origin is not None:
            self._splits[first].origin = call.error_origin
            self._splits[first].failed_calls += 1
        for part in reversed(call.parts()):
            if members := [member for member in part if member not in lost]:
                self._begun.appendleft(members)
        return lost

    def notice_postponement(self, call: Attempt) -> Sequence[Attempt]:
        """Halve a call that keeps being postponed, so that one bad item cannot hold up the other tasks for ever.

        Halving it at once would multiply the requests to a provider that is merely enforcing its rate limit. So
        would separating it from the tasks that were cut off it. Remove and return those, to be postponed with it.
        """
        self._size.notice_postponement(call.item_count or 0)
        rest = self._new.popleft() if self._new and self._new[0] is self._cut_off else ()
        members = [*call.members, *rest]
        if not (middle := len(members) // 2):
            return rest
        label = self._labels.get(call.members[0].claim.task_id)
        count = 1 + (label.count if isinstance(label, _Postponements) else 0)
        for part in [members] if count < POSTPONEMENTS_MAX else [members[:middle], members[middle:]]:
            postponements = _Postponements(count % POSTPONEMENTS_MAX, len(part))
            for member in part:
                self._label(member, postponements)
        return rest

    def _rejoin_if_innocent(self, call: Attempt) -> None:
        """Merge postponed tasks again if a call that was postponed has now succeeded, since no item was to blame."""
        label = self._labels.get(call.claim.task_id)
        if isinstance(label, _Postponements) and label.count and label.task_count == len(call.members):
            self._labels = OrderedDict(pair for pair in self._labels.items() if not isinstance(pair[1], _Postponements))
            self._new = deque(self._grouped([attempt for group in self._new for attempt in group]))

    def _label(self, attempt: Attempt, label: _Label) -> None:
        self._labels[attempt.claim.task_id] = label
        if len(self._labels) > LABELS_MAX:  # Other workers may have ended them.
            self._labels.popitem(last=False)

    def take_unbegun(self, now: float) -> list[Attempt]:
        """Remove and return the tasks that have not begun, and make the next claim smaller if no call needs it all."""
        attempts = [attempt for group in self._new for attempt in group]
        if attempts and self._needed_size <= self.claim_size // 2:
            self.claim_size = self._needed_size
            self._shrunk_at = now
        self._new.clear()
        return attempts

    def take_begun(self) -> list[Attempt]:
        """Remove and return the tasks of split calls."""
        attempts = [attempt for group in self._begun for attempt in group]
        self._begun.clear()
        return attempts

    def notice_ending(self, attempt: Attempt, ending: Ending) -> None:
        """Remember a task that has failed by itself. Warn if merged calls keep failing although no task is to blame."""
        if ending.kind is Kind.FAILED and attempt.has_slot and attempt.interruption is None:
            self._label(attempt, _RaisedAlone(attempt.claim.attempt))
        elif ending.kind is Kind.DONE:
            self._labels.pop(attempt.claim.task_id, None)
        if (split := self._splits.pop(attempt, None)) is None:
            self._needless_failures = 0
            return
        split.open_count -= 1
        split.are_all_done &= ending.kind is Kind.DONE
        if not split.open_count and split.are_all_done and split.origin is not None:
            self._needless_failures += split.failed_calls
            if self._needless_failures >= NEEDLESS_FAILURES_MAX:
                warn_once(FAILS_WHEN_MERGED.format(name=self._callee.name, origin=split.origin))
