"""Tells a provider that is down or busy from a few bad items, so that a worker stops splitting calls (clause 4.46)."""

from __future__ import annotations

import math
import random
from collections.abc import Iterable, Sequence
from typing import Final

from recovery.worker.execution.attempt import Attempt, Ending, Kind
from recovery.worker.network_errors import SERVER_BUSY

FIRST_WAIT_SECONDS: Final = 1.0
WAIT_SECONDS_MAX: Final = 30.0
WARY_SECONDS: Final = 300.0
"""For how long after a failed probe a single failure is enough, as under a rate limit that keeps returning."""
ASIDE_SECONDS: Final = 300.0
ASIDE_SECONDS_MAX: Final = 3_600.0
"""The limits of the delay of suspects. It ends early when a call succeeds, or when no other task is left to try."""
PROBE_SECONDS: Final = 5.0
"""For how long a running probe keeps other calls from starting."""
OUTAGES_MAX: Final = 2
"""A task that has been a suspect in this many outages, between which other tasks succeeded, is probably bad."""
THROTTLE_WAITS_MAX: Final = 3
SECONDS_PER_SUSPECT: Final = 0.25
"""The longest wait for each new suspect, so that good tasks get past 1,000 bad ones within five minutes."""
PATIENCE_SECONDS: Final = 240.0
SUSPECTS_MAX: Final = 50_000
SPARING_SECONDS: Final = 600.0
"""For this long after an outage, a task's last attempt may fail in the same way without being counted."""
SPARING_SUCCESSES: Final = 20
"""A task that still fails after this many calls of new tasks have succeeded is probably bad."""


class Outages:
    """Asks for a *probe*, a call with one task, once more calls have failed in a row than one bad item explains.

    If the probe fails too, the other tasks of those calls are set aside as *suspects*.
    """

    def __init__(self, batch: int) -> None:
        self._failures_max = batch.bit_length()
        self._failures = 0
        self._successes = 0
        self._wait_seconds = 0.0
        self._wary_until = -math.inf
        self._needs_probe = False
        self._probes: set[Attempt] = set()
        self._suspects: dict[str, set[int]] = {}
        """The outages of each suspect, by task id. The number of successes before an outage identifies it."""
        self._first_attempt_successes = 0
        self._spared: dict[str, int] = {}
        """For each spared task, the value of `_first_attempt_successes` when it was first spared."""
        self._error_kinds: set[str] = set()
        """The kinds of errors in recent outages. Merged calls are left out, because one bad item can fail them."""
        self._few_suspects = 3 * batch
        self._first_aside_at = 0.0
        self._recovered_at = -math.inf
        """When suspects or retries last succeeded, which showed that the provider had been at fault."""
        self._suspected_at = math.inf
        """When the newest suspect became one."""
        self._are_suspects_aside = False
        self._chance = random.Random(0)

    def is_probing(self, now: float) -> bool:
        """Return whether other calls must wait for a probe."""
        return any(now < probe.began_at + PROBE_SECONDS for probe in self._probes)

    def choose_probe(self, split_tasks: Iterable[Attempt]) -> Attempt | None:
        """Return the task to run alone next, if a probe is due: the last one that is no suspect, or else any."""
        candidates = list(split_tasks) if self._needs_probe else []
        self._needs_probe = False
        if not candidates:
            return None
        untried = [attempt for attempt in candidates if attempt.claim.task_id not in self._suspects]
        probe = untried[-1] if untried else self._chance.choice(candidates)
        self._probes.add(probe)
        return probe

    def notice_end(self, call: Attempt, ending: Ending, now: float) -> float:
        """Record how a call has ended. Return the seconds to wait if the provider seems to be down, or else 0."""
        if now >= max(self._recovered_at + SPARING_SECONDS, self._wary_until) and not self._suspects:
            self._error_kinds.clear()
        if call in self._probes:
            self._probes.remove(call)
            self._wary_until = now + WARY_SECONDS if ending.may_be_outage else -math.inf
        outages = [self._suspects.get(member.claim.task_id, set()) for member in call.members if self._suspects]
        if ending.kind in (Kind.DONE, Kind.PERMANENT):  # The provider answers.
            self._successes += 1
            self._failures = 0
            self._wait_seconds = 0.0
            self._first_attempt_successes += not call.is_retry
            is_in_trouble = bool(self._suspects) or now < self._recovered_at + WARY_SECONDS
            were_suspects = call.is_merged and bool(outages) and all(outages)
            if were_suspects or (call.is_retry and is_in_trouble):  # No item was to blame.
                self._recovered_at = now
                self._suspects.clear()
            if were_suspects or call.claim.task_id in self._spared:  # The other spared tasks may be good too.
                self._spared.clear()
        if ending.error_kind == SERVER_BUSY:  # That is never an item's fault.
            self._spared.pop(call.claim.task_id, None)
        self._needs_probe = False
        if not ending.may_be_outage:
            return 0.0
        # Probing a few suspects one by one would take long, and save no requests.
        are_few_overdue = len(self._suspects) <= self._few_suspects and now >= self._suspected_at + PATIENCE_SECONDS
        if (are_few_overdue and any(outages)) or any(
            len(earlier - {self._successes}) >= OUTAGES_MAX for earlier in outages
        ):
            self._wary_until = -math.inf
            return 0.0
        self._failures += not call.is_retry  # Bad items fail together again, so retries alone prove nothing.
        is_wary = now < self._wary_until
        self._needs_probe = is_wary or self._failures > self._failures_max
        if call.is_merged or not is_wary:
            return 0.0
        if self._failures > self._failures_max:
            self._error_kinds.add(ending.error_kind)
        self._wait_seconds = min(2 * self._wait_seconds or FIRST_WAIT_SECONDS, WAIT_SECONDS_MAX)
        return self._wait_seconds

    def excuses_of(self, task_id: str, now: float, throttling: Throttling) -> frozenset[str]:
        """Return the kinds of errors that will not use up this task's last attempt, because of a recent outage."""
        blamed_at = max(self._recovered_at, throttling.helped_at)
        if now >= max(blamed_at + SPARING_SECONDS, self._wary_until) or len(self._spared) > SUSPECTS_MAX:
            self._spared.clear()
            return frozenset()
        earlier_successes = self._spared.setdefault(task_id, self._first_attempt_successes)
        if self._first_attempt_successes - earlier_successes >= SPARING_SUCCESSES:
            return frozenset()
        return frozenset((SERVER_BUSY, throttling.helped_against, *self._error_kinds))

    def set_aside(self, suspects: Sequence[Attempt], now: float) -> float:
        """Record that these tasks get a long delay, so that all others are tried first. Return the longest wait."""
        if len(self._suspects) > SUSPECTS_MAX:
            self._suspects.clear()
        count = len(self._suspects)
        if not self._are_suspects_aside:
            self._first_aside_at = now
        for attempt in suspects:
            self._suspects.setdefault(attempt.claim.task_id, set()).add(self._successes)
            self._are_suspects_aside = True
        if len(self._suspects) == count:
            return WAIT_SECONDS_MAX
        self._suspected_at = now
        return max(FIRST_WAIT_SECONDS, SECONDS_PER_SUSPECT * len(suspects))

    def aside_seconds(self, now: float) -> float:
        """Return the delay of suspects. It grows until all tasks were tried, so that lower priorities get a turn."""
        return min(max(ASIDE_SECONDS, 4 * (now - self._first_aside_at)), ASIDE_SECONDS_MAX)

    def recall_suspects(self) -> bool:
        """Return whether any were set aside since the last call. The caller must then end their delay."""
        were_aside = self._are_suspects_aside
        self._are_suspects_aside = False
        return were_aside


class Throttling:
    """Notices a rate limit that refills steadily. Some calls succeed then, so it never looks like an outage.

    If one split has more failures than a few bad items explain, the worker waits and tries a full call. If that
    succeeds, it does the same after each later failure, until waiting no longer helps.
    """

    def __init__(self, batch: int) -> None:
        self._failures_max = max(batch.bit_length(), min(3 * batch.bit_length(), batch // 2))
        self._does_waiting_help = False
        self._waits = 0
        self._waited_for: set[str] = set()
        """The tasks of the call that caused the last wait. The success of other tasks proves nothing."""
        self._error_kind = SERVER_BUSY
        """The error of that call."""
        self.helped_against = SERVER_BUSY
        """The most recent kind of error that went away after a wait."""
        self.helped_at = self._last_wait_at = self._gave_up_at = -math.inf

    def notice_success(self, call: Attempt) -> None:
        """Record that a merged call has succeeded."""
        if self._waited_for and not self._waited_for.isdisjoint(member.claim.task_id for member in call.members):
            self._waited_for = set()
            self._does_waiting_help = True
            self.helped_at = call.began_at
            self.helped_against = self._error_kind
            self._waits = 0

    def notice_failure(self, call: Attempt, error_kind: str, failures_in_split: int, now: float) -> float:
        """Record that a merged call may have met a limit. Return the seconds to wait, or 0 to split it."""
        is_suspicious = failures_in_split > self._failures_max and now >= self._gave_up_at + WARY_SECONDS
        if call.began_at <= self._last_wait_at or not (self._waits or self._does_waiting_help or is_suspicious):
            return 0.0
        if self._waits == THROTTLE_WAITS_MAX:
            self._gave_up_at = -math.inf if self._does_waiting_help else now
            self._does_waiting_help = False
            self._waited_for = set()
            self._waits = 0
            return 0.0
        self._last_wait_at = now
        self._waited_for = {member.claim.task_id for member in call.members}
        self._error_kind = error_kind
        self._waits += 1
        return self._waits * FIRST_WAIT_SECONDS
