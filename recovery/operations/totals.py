"""Count ended tasks and replies for the metrics, at a cost that hardly grows with the history."""

from __future__ import annotations

import math
import time
from collections import defaultdict
from typing import Any, Final

import sqlalchemy as sa

from recovery.model import states
from recovery.model.messages import QUESTION_ATTEMPTS
from recovery.operations.sampling import Sampler
from recovery.repositories.sql.tasks.time_ranges import number_range
from recovery.repositories.sql.unit import Unit
from recovery.storage.schema import in_state
from recovery.storage.settings import Settings

EXACT_TASKS: Final = 2_000
SAMPLES: Final = 200
EXACT_REPLIES: Final = 500
"""Pending replies are counted exactly up to this number, because a sample would miss a few."""
VALID_SECONDS: Final = 60.0
"""How long an estimate is used."""


class Totals:
    """Counts exactly in a small database, and estimates from a sample in a large one."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._ended: dict[str, int] = {}
        self._replies: dict[str, int] = {}
        self._valid_until = -math.inf

    def read(self, connection: sa.Connection) -> tuple[dict[str, int], dict[str, int]]:
        """Return the number of ended tasks by queue, and the number of replies by state."""
        if time.monotonic() >= self._valid_until:
            self._sample(Sampler(Unit(connection, self._settings)))
        outbox = self._settings.tables.outbox

        def count(condition: sa.ColumnElement[bool], limit: int | None = None) -> int:
            rows = sa.select(outbox.c.number).where(condition).limit(limit).subquery()
            return int(connection.execute(sa.select(sa.func.count()).select_from(rows)).scalar_one())

        pending = count(in_state(outbox, states.PENDING), EXACT_REPLIES)
        return self._ended, {
            states.PENDING: pending if pending < EXACT_REPLIES else max(pending, self._replies.get(states.PENDING, 0)),
            states.SENDING: count(in_state(outbox, states.SENDING)),
            states.SENT: self._replies.get(states.SENT, 0),
            states.DEAD: count(in_state(outbox, states.DEAD) & outbox.c.ended_at.is_not(None)),
        }

    def _sample(self, sampler: Sampler) -> None:
        tasks = sampler.tables.tasks
        outbox = sampler.tables.outbox
        reply = sa.select(outbox.c.state).where(outbox.c.number == tasks.c.number).label("reply")
        is_question = (tasks.c.max_attempts == QUESTION_ATTEMPTS).label("is_question")
        ended_tasks = sa.select(tasks.c.queue, is_question, reply).where(tasks.c.ended_at.is_not(None))
        row: Any = sampler.execute(sa.select(*number_range(tasks))).one()
        ended = defaultdict[str, float](float, dict.fromkeys(self._ended, 0))  # A queue keeps its series.
        replies = defaultdict[str, float](float)
        for sample in sampler.samples(row[0] or 0, row[1] or 0, EXACT_TASKS, SAMPLES):
            for task in sampler.execute(sample.restrict(ended_tasks)):
                replies[task.reply] += task.weight
                if not task.is_question:  # Its queue is a person's name.
                    ended[task.queue] += task.weight
            if sample.is_estimate:
                self._valid_until = time.monotonic() + VALID_SECONDS
        self._ended = {queue: round(count) for queue, count in ended.items()}
        self._replies = {state: round(count) for state, count in replies.items()}
