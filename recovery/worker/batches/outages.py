"""Tells a provider that is down from a few bad items, so that a worker stops splitting calls (clause 4.46)."""

from __future__ import annotations

import math
from typing import Final

from recovery.worker.execution.attempt import Attempt, Ending, Kind

FIRST_WAIT_SECONDS: Final = 1.0
WAIT_SECONDS_MAX: Final = 30.0
WARY_SECONDS: Final = 300.0
"""For how long after a failed probe a single failure is enough, as under a rate limit that keeps returning."""


class Outages:
    """Asks for a *probe*, a call with one task, once more calls have failed in a row than one bad item explains."""

    def __init__(self, batch: int) -> None:
        self._failures_max = batch.bit_length()
        self._failures = 0
        self._wait_seconds = 0.0
        self._wary_until = -math.inf
        self.needs_probe = False
        self.probe: Attempt | None = None
        """The probe that is running. No other call starts meanwhile."""

    def begin_call(self, probe: Attempt | None) -> None:
        """Record that the next call has been chosen, and pass it if it is a probe."""
        self.needs_probe = False
        self.probe = probe

    def notice_end(self, call: Attempt, ending: Ending, now: float) -> float:
        """Record how a call has ended. Return the seconds to wait if the provider seems to be down, or else 0."""
        was_probe = call is self.probe
        if was_probe:
            self.probe = None
            self._wary_until = now + WARY_SECONDS if ending.may_be_outage else -math.inf
        if ending.kind in (Kind.DONE, Kind.PERMANENT):  # The provider answers.
            self._failures = 0
            self._wait_seconds = 0.0
        # Bad items fail together again, so retries alone prove nothing.
        self._failures += ending.may_be_outage and not call.is_retry
        is_wary = now < self._wary_until
        self.needs_probe = ending.may_be_outage and (is_wary or self._failures > self._failures_max)
        if not (ending.may_be_outage and is_wary) or call.is_merged:
            return 0.0
        self._wait_seconds = min(2 * self._wait_seconds or FIRST_WAIT_SECONDS, WAIT_SECONDS_MAX)
        return self._wait_seconds
