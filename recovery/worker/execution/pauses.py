"""When a worker pauses a queue or a task function, and which tasks that holds back (clauses 4.16 and 4.17)."""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from typing import Final

from recovery.model.messages import Claim

TRIAL_SECONDS: Final = 60.0
"""The time between two trials. A trial is a task that runs although a pause would hold it back."""
PUT_OFF_SECONDS: Final = 5.0
PUT_OFF_SECONDS_MAX: Final = 600.0
"""The shortest and the longest delay for a task that the worker gives back without running it."""
SPACING_FACTOR: Final = 5
"""Retries that were put off become claimable so far apart that claiming them takes a fifth of the worker's time."""
SPACING_SECONDS_MIN: Final = 0.001
"""This keeps them in order, so that they take turns as the trial."""
SPACING_SECONDS_MAX: Final = 2.0
SCATTERED_SECONDS: Final = 600.0
FIRST_ERRORS_MAX: Final = 1_000


class Spacing:
    """Limits the time that a worker spends on claiming retries only to put them off, over all its pauses."""

    seconds = 0.0
    _reserved_until = -math.inf

    def measure(self, claim_seconds: float) -> None:
        """Record how long the claim of one task has just taken."""
        self.seconds = min(max(SPACING_FACTOR * claim_seconds, SPACING_SECONDS_MIN), SPACING_SECONDS_MAX)

    def reserve(self, now: float) -> float:
        """Return the earliest time at which the worker can afford to claim one more."""
        self._reserved_until = max(self._reserved_until, now) + self.seconds
        return self._reserved_until


@dataclass
class Health:
    """How the tasks of one queue, or of one task function, have fared in this worker. All times are monotonic."""

    running: int = 0
    failed_ids: set[str] = field(default_factory=set)
    """The tasks that have failed in a row, up to the number that causes a pause."""
    first_errors: dict[str, str | None] = field(default_factory=dict)
    """The class and place of the error in recent first attempts, by task id. None after a `Later`."""
    scattered_until: float = -math.inf
    """Until then, failures are taken for scattered bad records, and only first attempts count."""
    causes: set[str | None] = field(default_factory=set)
    """The error that has begun the pause, and those of the retries that have failed in it."""
    is_failing: bool = False
    """Whether those failures have caused a pause."""
    holds_all: bool = False
    """Whether that pause holds back first attempts too, and not only retries."""
    trial_at: float = -math.inf
    trial_id: str | None = None
    """The task id of the retry that is running as a trial."""
    last_return_at: float = -math.inf
    """When the last retry that was put off becomes claimable."""
    put_off_until: float = -math.inf
    """The same over all pauses, until those retries are freed."""
    postponed_until: float = -math.inf
    reason: str = ""
    unpauses: int | None = None
    """How often the queue had been unpaused when this pause began. None until an exchange has said so."""

    def is_paused(self, now: float) -> bool:
        """Whether any kind of task is held back."""
        return self.is_failing or self.postponed_until > now

    def stopped_until(self) -> float:
        """Return the time before which no task may start."""
        return max(self.postponed_until, self.trial_at if self.holds_all else -math.inf)

    def delay_of_all(self, now: float) -> float:
        """Return for how many seconds to put off any task, or 0 if tasks may start."""
        if self.stopped_until() > now or (self.holds_all and self.running):
            return within_put_off_limits(self.stopped_until() - now)
        return 0.0

    def admit_retry(self, claim: Claim, now: float, spacing: Spacing) -> float:
        """Return 0 if a retry may run, perhaps as the trial. Otherwise, return for how many seconds to put it off."""
        is_about_to_expire = claim.deadline - claim.available_at <= 2 * TRIAL_SECONDS
        has_other_cause = claim.task_id in self.first_errors and self.first_errors[claim.task_id] not in self.causes
        if not self.is_failing or self.holds_all or is_about_to_expire or has_other_cause:
            return 0.0
        if now >= self.trial_at:
            self.trial_id = claim.task_id
            self.trial_at = now + TRIAL_SECONDS
            return 0.0
        return_at = self.trial_at
        if self.trial_id is not None:  # The trial may succeed soon. The longer it has run, the less likely that is.
            trial_seconds = now - (self.trial_at - TRIAL_SECONDS)
            return_at = min(return_at, now + max(trial_seconds, PUT_OFF_SECONDS))
        self.last_return_at = max(return_at, self.last_return_at + spacing.seconds, spacing.reserve(now))
        self.put_off_until = max(self.put_off_until, self.last_return_at)
        return self.last_return_at - now

    def count_failure(self, claim: Claim, error: str | None, pause_after: int, now: float) -> bool:
        """Record a failed attempt. Return whether enough different tasks have failed in a row for a pause.

        Retries count too, or a worker that starts during an outage would use up all of them. But the retries of bad
        records come in a row as well. So they do not count after scattered failures.
        """
        self.first_errors.pop(claim.task_id, None)
        if claim.attempt == 1:
            self.record_error(claim, error)
        elif self.is_failing:
            self.causes.add(error)
        counts = claim.attempt == 1 or now >= self.scattered_until
        if counts and len(self.failed_ids) < pause_after:
            self.failed_ids.add(claim.task_id)
        return len(self.failed_ids) >= pause_after

    def record_error(self, claim: Claim, error: str | None) -> None:
        """Remember how a run has ended, so that a pause with another cause does not hold back the next one."""
        self.first_errors[claim.task_id] = error
        if len(self.first_errors) > FIRST_ERRORS_MAX:
            del self.first_errors[next(iter(self.first_errors))]

    def end_trial(self, claim: Claim, now: float) -> bool:
        """Return whether the attempt that has ended was the trial. Unless it counts as a failure, another may begin."""
        if claim.task_id != self.trial_id:
            return False
        self.trial_id = None
        self.trial_at = now
        return True

    def pause_for_failures(self, now: float, error: str | None) -> None:
        """Begin a pause, or extend it until the next trial."""
        count = f"{'At least ' if self.is_failing else ''}{len(self.failed_ids)}"
        self._begin_pause(now, f"{count} tasks have failed in a row, the last one with {error}.")
        self.causes.add(error)
        self.scattered_until = -math.inf
        self.is_failing = True
        self.trial_at = now + TRIAL_SECONDS

    def postpone(self, now: float, seconds: float, reason: str) -> None:
        """Let no task start for a time."""
        self._begin_pause(now, reason)
        self.postponed_until = now + seconds

    def count_success(self, now: float) -> bool:
        """Record a success. Return whether it has ended a pause."""
        if self.failed_ids and not self.is_failing:
            self.scattered_until = now + SCATTERED_SECONDS
        return self._recover()

    def _recover(self) -> bool:
        """Forget all failures. Return whether they had caused a pause."""
        was_failing = self.is_failing
        self.failed_ids.clear()
        self.causes.clear()
        self.is_failing = self.holds_all = False
        self.trial_id = None
        self.last_return_at = -math.inf
        return was_failing

    def end_if_unpaused(self, unpauses: int, now: float) -> bool:
        """End the pause if the queue's count of `unpause` calls has risen since it began. Return whether it has."""
        has_risen = self.unpauses is not None and unpauses > self.unpauses
        self.unpauses = unpauses
        if has_risen:
            self._recover()
            self.scattered_until = now + SCATTERED_SECONDS  # The operator wants all retries to run.
            self.postponed_until = -math.inf
        return has_risen

    def _begin_pause(self, now: float, reason: str) -> None:
        if not self.is_paused(now):
            self.unpauses = None
        self.reason = reason


def within_put_off_limits(seconds: float) -> float:
    """Return a delay that is neither too short nor too long for a task that is given back."""
    return min(max(seconds, PUT_OFF_SECONDS), PUT_OFF_SECONDS_MAX)
