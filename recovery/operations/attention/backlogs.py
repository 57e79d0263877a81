"""Detect when workers cannot keep up with a queue (contract clause 8.14).

The waiting tasks form a backlog, which is reported if it keeps growing or if tasks will expire before they start.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from typing import Final

from recovery.model import overview as kinds
from recovery.model import states
from recovery.model.messages import QueueStatus, WorkerStatus
from recovery.model.overview import Concern, LargeBacklog
from recovery.model.queue_limits import Pace
from recovery.model.secrets import masked_urls
from recovery.model.suggestions import is_app_known, suggested
from recovery.model.workload import slots_of
from recovery.operations.attention import wording
from recovery.operations.attention.backlog_queries import RECENT_SECONDS, Backlog, BacklogSql, Forecast
from recovery.operations.growth import STEP_SECONDS
from recovery.operations.listing import TENANTS_PAUSED
from recovery.operations.workload_statistics import MINUTE, WorkloadSql

BEHIND_SECONDS: Final = 120
BEHIND_TASKS_MIN: Final = 10
"""A backlog must be at least this old and this large to be reported, because short bursts are normal."""
LARGE_BACKLOG: Final = 200
KEY_HISTORY_SECONDS_MIN: Final = 600
"""The minimum length of history that is needed to analyze a single key's backlog.

If early deletion (`keep`) leaves less history, the key's tasks are analyzed only as part of the queue's backlog.
"""
SLOTS_FACTOR_MAX: Final = 10
STARTS_MIN: Final = 10
UNCERTAIN_SECONDS: Final = 86_400
"""How far ahead to look for expiring tasks if the rate was measured from fewer than `STARTS_MIN` tasks."""


class Backlogs:
    """Finds the backlogs that keep growing, or whose tasks will expire before they start."""

    def __init__(self, workload: WorkloadSql) -> None:
        self.facts = BacklogSql(workload)
        self._workload = workload
        self.now = workload.now

    def concerns(self, status: QueueStatus, workers: Sequence[WorkerStatus], *, has_pause: bool) -> Iterator[Concern]:
        """Report if a queue's workers are not keeping up, with the likely cause. Yields at most one `Concern`."""
        # Keys are also examined individually, because one key can fall behind while the rest of the queue keeps up.
        queue_backlog, *keys = self.facts.of_queue(status)
        largest_key = keys[0] if keys else None
        if has_pause:  # The pause's own concern already counts the tasks behind the keys that it holds up.
            keys = [key for key in keys if key.is_busy or 2 * key.size > status.blocked - status.event_waits]
        backlogs = [queue_backlog, *keys]
        if largest_key is not None and 2 * largest_key.size > queue_backlog.size:
            backlogs = [*keys, queue_backlog]
        for backlog in backlogs:
            if backlog.size and (problem := self._problem(status, backlog)):
                kind, count, sentence, factor = problem
                causes, command = self._causes(status, backlog, largest_key, workers, factor)
                yield Concern(kind, count, wording.with_causes(sentence, causes), command, status.queue)
                return

    def summary(self, status: QueueStatus, *, is_served: bool) -> LargeBacklog | None:
        """For a large backlog, name the function that makes up most of it, and estimate how long it will take."""
        backlog = self.facts.of_queue(status)[0]
        if backlog.size < LARGE_BACKLOG:
            return None
        counts = self.facts.function_counts(status)
        function = next((name for name, count in counts.items() if 2 * count > counts.total()), None)
        waited = self.now - backlog.oldest_at
        seconds = None
        if is_served and waited >= STEP_SECONDS:
            # Other functions may be quicker, or pass the backlog with a higher priority, so go by this one's own rate.
            rate = self._current_rate(status.queue, function, backlog)
            seconds = (backlog.size if function is None else counts[function]) / rate if rate else None
        return LargeBacklog(status.queue, backlog.size, function, seconds)

    def _current_rate(self, queue: str, function: str | None, backlog: Backlog) -> float:
        """Return the starts per second in the shortest recent period that has a few, since the backlog began."""
        waited = self.now - backlog.oldest_at
        for period in (MINUTE, 4 * MINUTE, RECENT_SECONDS):
            starts = self._workload.start_count(queue, function, min(period, waited), backlog.tenants)
            if starts >= STARTS_MIN / 2:
                break
        return starts / min(period, waited)

    def _problem(self, status: QueueStatus, backlog: Backlog) -> tuple[str, int, str, float] | None:
        """Check whether a backlog keeps growing or has tasks that will expire.

        Return `(kind, task count, description, speedup)`, or None if it is healthy. A speedup of 2 means that the
        workers would have to be twice as fast.
        """
        waited = self.now - backlog.oldest_at
        stored_seconds = self.now - self._workload.deleted_until.get(status.queue, -math.inf)
        # To save queries, read the history only if some task has waited for at least a minute.
        can_be_judged = waited >= MINUTE and (not backlog.lacks_history or stored_seconds >= KEY_HISTORY_SECONDS_MIN)
        history = self.facts.history(status.queue, backlog) if can_be_judged else None
        limit = status.limit
        forecasts = []
        if limit is not None and limit.rate is not None:
            forecasts.append(Forecast(1 / Pace.of(limit.rate).interval_seconds))
        if history is not None:
            # The running tasks may end at once, and workers may just have been added.
            running = status.running if backlog.key is None else min(status.running, int(any(history.started)))
            period = max(MINUTE, waited / 2)
            if rate := max(history.serving_rate(period, running), history.start_rate(MINUTE)):
                is_certain = history.start_rate(period) * period >= STARTS_MIN
                forecasts.append(Forecast(rate) if is_certain else Forecast(rate, UNCERTAIN_SECONDS))
        for forecast in sorted(forecasts):
            if count := self.facts.expiring(status, backlog, forecast):
                sentence = wording.will_expire(status.queue, backlog, count, forecast.rate)
                return kinds.WILL_EXPIRE, count, sentence, backlog.size / max(1, backlog.size - count)
        if history is None or backlog.size < BEHIND_TASKS_MIN or waited < BEHIND_SECONDS:
            return None
        if (growth := history.growth()) is None:
            return None
        sentence = wording.falling_behind(status.queue, backlog, waited, growth, is_estimate=history.is_estimate)
        factor = growth.arrival_rate / growth.start_rate if growth.start_rate else SLOTS_FACTOR_MAX
        return kinds.FALLING_BEHIND, backlog.size, sentence, factor

    def _causes(
        self,
        status: QueueStatus,
        backlog: Backlog,
        largest_key: Backlog | None,
        workers: Sequence[WorkerStatus],
        factor: float,
    ) -> tuple[list[str], str]:
        """Return the likely causes of a backlog, and a command that would help."""
        key = backlog if backlog.key is not None else largest_key
        about_key = [] if key is None else [wording.key_cause(key, is_whole_backlog=key is backlog)]
        further = about_key if key is not None and key.size >= BEHIND_TASKS_MIN else []
        slots = slots_of(status.queue, workers)
        overall = self.facts.of_queue(status)[0]
        unrelated = None if overall.tenants else TENANTS_PAUSED  # An operator's pause holds up no backlog.
        if status.limit is not None and status.limit.reason is not None and status.limit.reason != unrelated:
            full_slots = slots if slots is not None and slots.busy >= slots.count else None
            return [wording.limit_cause(status.limit.reason, full_slots), *further], suggested("limit", status.queue)
        has_free_slot = status.waiting == overall.paused_count or (slots is not None and slots.busy < slots.count)
        # One key's backlog is not a lack of slots if the other tasks start promptly, even if all slots are busy now.
        if key is not None and (
            has_free_slot or (key is backlog and not self.facts.have_others_waited(status.queue, key))
        ):
            is_shown_whole = masked_urls(key.key or "") == key.key  # A masked key would select no task.
            wanted_key = key.key if is_shown_whole else None
            return about_key, suggested("list", state=states.OPEN, queue=status.queue, key=wanted_key)
        if slots is not None and 2 * slots.busy < slots.count:
            return [wording.idle_slots_cause(slots), *further], suggested("limit", status.queue)
        # `factor` is the factor by which throughput must increase.
        more = math.ceil((slots.count if slots else max(1, status.running)) * min(factor, SLOTS_FACTOR_MAX))
        return [wording.busy_slots_cause(slots, status.running), *further], self.worker_command(status.queue, more)

    def worker_command(self, queue: str, slots: int | None = None) -> str:
        """Return a suggested command for starting a worker on the queue."""
        names_function = is_app_known() or self.facts.next_names_function(queue)
        return wording.worker_command(queue, slots, names_function=names_function)
