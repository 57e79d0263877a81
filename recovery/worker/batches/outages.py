"""Tells a provider that is down or busy from a few bad items, so that a worker stops splitting calls (clause 4.46).

Simpler rules fail or starve good tasks. `tests/worker/batches/test_outage_rules.py` says what each rule prevents.
"""

from __future__ import annotations

import random
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from recovery.worker.execution.attempt import Attempt, Ending, Kind
from recovery.worker.network_errors import SERVER_BUSY

FIRST_WAIT_SECONDS: Final = 1.0
WAIT_SECONDS_MAX: Final = 30.0
WARY_SECONDS: Final = 300.0
SPARING_SECONDS: Final = 600.0
REMEMBERED_TASKS_MAX: Final = 50_000


@dataclass
class TimedPhase:
    """A state that ends by itself, so many seconds after it last began."""

    seconds: float
    _began_at: float | None = None

    def begin(self, now: float) -> None:
        self._began_at = now

    def end(self) -> None:
        self._began_at = None

    def is_active(self, now: float) -> bool:
        return self._began_at is not None and now < self._began_at + self.seconds


class Probing:
    """Asks for a *probe*, a call with one task, once more calls have failed in a row than one bad item explains."""

    EXCLUSIVE_SECONDS: Final = 5.0

    def __init__(self, batch: int) -> None:
        self.wary = TimedPhase(WARY_SECONDS)
        """Follows a failed probe. One failure is then enough for the next, as under a rate limit that returns."""
        self._failures_max = batch.bit_length()
        self._failures = 0
        self._wait_seconds = 0.0
        self._is_due = False
        self._running: set[Attempt] = set()
        self._chance = random.Random(0)

    def blocks_calls(self, now: float) -> bool:
        """Return whether other calls must wait for a probe. One that hangs does not block them for long."""
        return any(now < probe.began_at + self.EXCLUSIVE_SECONDS for probe in self._running)

    def choose(self, split_tasks: Iterable[Attempt], suspects: Suspects) -> Attempt | None:
        """Return the task to run alone next, if a probe is due: the last one that is no suspect, or else any."""
        candidates = list(split_tasks) if self._is_due else []
        self._is_due = False
        if not candidates:
            return None
        untried = [attempt for attempt in candidates if attempt not in suspects]
        probe = untried[-1] if untried else self._chance.choice(candidates)
        self._running.add(probe)
        return probe

    def notice_end(self, call: Attempt, ending: Ending, now: float) -> None:
        """Record the end of any call."""
        self._is_due = False
        if call in self._running:
            self._running.remove(call)
            if ending.may_be_outage:
                self.wary.begin(now)
            else:
                self.wary.end()
        if ending.kind is Kind.DONE:
            self._failures = 0
            self._wait_seconds = 0.0

    def notice_failure(self, call: Attempt, now: float) -> float:
        """Count a failure that may be the provider's. Return the seconds to wait, or 0 to go on."""
        self._failures += not call.is_retry  # Bad items fail together again, so retries alone prove nothing.
        self._is_due = self.wary.is_active(now) or self.has_many_failures()
        if call.is_merged or not self.wary.is_active(now):
            return 0.0
        self._wait_seconds = min(2 * self._wait_seconds or FIRST_WAIT_SECONDS, WAIT_SECONDS_MAX)
        return self._wait_seconds

    def has_many_failures(self) -> bool:
        """Return whether more calls have failed in a row than one bad item explains."""
        return self._failures > self._failures_max


class Suspects:
    """The other tasks of the calls whose probe has failed. They are set aside, so that all others are tried first."""

    ASIDE_SECONDS: Final = 300.0
    ASIDE_SECONDS_MAX: Final = 3_600.0
    OUTAGES_MAX: Final = 2
    PATIENCE_SECONDS: Final = 240.0
    SECONDS_PER_SUSPECT: Final = 0.25
    """The longest wait for each new suspect, so that good tasks get past 1,000 bad ones within five minutes."""

    def __init__(self, batch: int) -> None:
        self._outages: dict[str, set[int]] = {}
        """The outages of each suspect, by task id. The number of successful calls before an outage identifies it."""
        self._few = 3 * batch
        self._patient = TimedPhase(self.PATIENCE_SECONDS)
        self._aside_since: float | None = None

    def __contains__(self, attempt: Attempt) -> bool:
        return attempt.claim.task_id in self._outages

    def __len__(self) -> int:
        return len(self._outages)

    def set_aside(self, attempts: Sequence[Attempt], outage: int, now: float) -> float:
        """Record that these tasks get a long delay. Return for how long the worker may wait at most."""
        if len(self) > REMEMBERED_TASKS_MAX:
            self.clear()
        if attempts and self._aside_since is None:
            self._aside_since = now
        has_new = any(attempt not in self for attempt in attempts)
        for attempt in attempts:
            self._outages.setdefault(attempt.claim.task_id, set()).add(outage)
        if not has_new:
            return WAIT_SECONDS_MAX
        self._patient.begin(now)
        return max(FIRST_WAIT_SECONDS, self.SECONDS_PER_SUSPECT * len(attempts))

    def delay_seconds(self, now: float) -> float:
        """Return their delay. It grows until all tasks were tried, so that lower priorities get a turn."""
        aside_seconds = 0.0 if self._aside_since is None else now - self._aside_since
        return min(max(self.ASIDE_SECONDS, 4 * aside_seconds), self.ASIDE_SECONDS_MAX)

    def recall(self) -> bool:
        """Return whether any were set aside since the last call. The caller must then end their delay."""
        were_aside = self._aside_since is not None
        self._aside_since = None
        return were_aside

    def are_to_blame(self, call: Attempt, outage: int, now: float) -> bool:
        """Return whether a failed call should be split to the end, because its suspects are probably bad."""
        histories = [self._outages[member.claim.task_id] for member in call.members if member in self]
        if histories and len(self) <= self._few and not self._patient.is_active(now):
            return True  # Probing a few suspects one by one would take long, and save no requests.
        return any(len(outages - {outage}) >= self.OUTAGES_MAX for outages in histories)

    def clear(self) -> None:
        self._outages.clear()


class Sparing:
    """Around an outage, lets a task's last attempt fail as the outage did, without counting it."""

    SUCCESSES_MAX: Final = 20
    """A task that still fails after this many calls of first attempts have succeeded is probably bad."""

    def __init__(self) -> None:
        self.error_kinds = {SERVER_BUSY}
        self._successes = 0
        self._spared: dict[str, int] = {}
        """For each spared task, the value of `_successes` when it was first spared."""

    def spares(self, task_id: str, *, is_near_outage: bool) -> bool:
        """Decide about a task that is starting its last attempt."""
        if not is_near_outage or len(self._spared) > REMEMBERED_TASKS_MAX:
            self._spared.clear()
            return False
        return self._successes - self._spared.setdefault(task_id, self._successes) < self.SUCCESSES_MAX

    def notice_end(self, call: Attempt, ending: Ending) -> None:
        """Count a success, and begin anew if the call has shown that a spared task was not at fault."""
        task_id = call.claim.task_id
        self._successes += ending.kind is Kind.DONE and not call.is_retry
        if ending.kind is Kind.DONE and task_id in self._spared:  # The other spared tasks may be good too.
            self._spared.clear()
        elif ending.error_kind == SERVER_BUSY:
            self._spared.pop(task_id, None)


class Throttling:
    """Notices a rate limit that refills steadily. Some calls succeed then, so it never looks like an outage.

    If one split has more failures than a few bad items explain, the worker waits and tries a full call. If that
    succeeds, it does the same after each later failure, until waiting no longer helps.
    """

    WAITS_MAX: Final = 3

    def __init__(self, batch: int) -> None:
        self.helped = TimedPhase(SPARING_SECONDS)
        self.helped_against = SERVER_BUSY
        """The most recent kind of error that went away after a wait."""
        self._given_up = TimedPhase(WARY_SECONDS)
        self._failures_max = max(batch.bit_length(), min(3 * batch.bit_length(), batch // 2))
        self._does_waiting_help = False
        self._waits = 0
        self._last_wait_at: float | None = None
        self._waited_for: set[str] = set()
        """The tasks of the call that caused the last wait. The success of other tasks proves nothing."""
        self._error_kind = SERVER_BUSY

    def notice_success(self, call: Attempt) -> None:
        """Record that a merged call has succeeded."""
        if self._waits and not self._waited_for.isdisjoint(member.claim.task_id for member in call.members):
            self._waits = 0
            self._does_waiting_help = True
            self.helped.begin(call.began_at)
            self.helped_against = self._error_kind

    def notice_failure(self, call: Attempt, error_kind: str, failures_in_split: int, now: float) -> float:
        """Record that a merged call may have met a limit. Return the seconds to wait, or 0 to split it."""
        began_before_wait = self._last_wait_at is not None and call.began_at <= self._last_wait_at
        is_suspicious = failures_in_split > self._failures_max and not self._given_up.is_active(now)
        if began_before_wait or not (self._waits or self._does_waiting_help or is_suspicious):
            return 0.0
        if self._waits == self.WAITS_MAX:
            if not self._does_waiting_help:  # Otherwise there is a limit, and this call has a bad item as well.
                self._given_up.begin(now)
            self._does_waiting_help = False
            self._waits = 0
            return 0.0
        self._last_wait_at = now
        self._waited_for = {member.claim.task_id for member in call.members}
        self._error_kind = error_kind
        self._waits += 1
        return self._waits * FIRST_WAIT_SECONDS


class SetAside(NamedTuple):
    """The delay of the tasks that are set aside, and how long the worker may wait at most before it tries others."""

    delay_seconds: float
    wait_seconds_max: float


class Outages:
    """Combines probing, suspects, sparing and throttling for one function. The worker uses only its methods."""

    def __init__(self, batch: int) -> None:
        self.probing = Probing(batch)
        self.suspects = Suspects(batch)
        self.throttling = Throttling(batch)
        self._sparing = Sparing()
        self.successes = 0
        self._recovering = TimedPhase(WARY_SECONDS)
        self._after_outage = TimedPhase(SPARING_SECONDS)

    def notice_end(self, call: Attempt, ending: Ending, now: float) -> float:
        """Record how a call has ended. Return the seconds to wait if the provider seems to be down, or else 0."""
        self.probing.notice_end(call, ending, now)
        self._sparing.notice_end(call, ending)
        if ending.kind is Kind.DONE:
            self.successes += 1
            if call.is_retry and (self.suspects or self._recovering.is_active(now)):  # The provider was at fault.
                self._recovering.begin(now)
                self._after_outage.begin(now)
                self.suspects.clear()
        if not ending.may_be_outage:
            return 0.0
        if self.suspects.are_to_blame(call, self.successes, now):
            self.probing.wary.end()
            return 0.0
        seconds = self.probing.notice_failure(call, now)
        if seconds and self.probing.has_many_failures():
            self._sparing.error_kinds.add(ending.error_kind)
        return seconds

    def excuses_of(self, task_id: str, now: float) -> frozenset[str]:
        """Return the kinds of errors that will not use up this task's last attempt, because of a recent outage."""
        phases = (self.probing.wary, self._after_outage, self.throttling.helped)
        if self._sparing.spares(task_id, is_near_outage=any(each.is_active(now) for each in phases)):
            return frozenset((self.throttling.helped_against, *self._sparing.error_kinds))
        return frozenset()

    def blocks_calls(self, now: float) -> bool:
        """Return whether other calls must wait for a probe."""
        return self.probing.blocks_calls(now)

    def choose_probe(self, split_tasks: Iterable[Attempt]) -> Attempt | None:
        """Return the task to run alone next, if a probe is due."""
        return self.probing.choose(split_tasks, self.suspects)

    def throttle_seconds(self, call: Attempt, ending: Ending, failures_in_split: int | None, now: float) -> float:
        """Record the end of a merged call, and return how long to wait before its tasks are merged again."""
        if ending.kind is Kind.DONE:
            self.throttling.notice_success(call)
        elif ending.may_be_outage and failures_in_split is not None:
            return self.throttling.notice_failure(call, ending.error_kind, failures_in_split, now)
        return 0.0

    def set_aside(self, suspects: Sequence[Attempt], now: float) -> SetAside:
        """Record that the other tasks of a failed probe's call get a long delay."""
        wait_seconds_max = self.suspects.set_aside(suspects, self.successes, now)
        return SetAside(self.suspects.delay_seconds(now), wait_seconds_max)

    def recall_suspects(self) -> bool:
        """Return whether tasks were set aside since the last call. The caller must then end their delay."""
        return self.suspects.recall()
