"""Recognize the calls that must not run twice, and that may or may not have taken effect (clause 11.36)."""

from __future__ import annotations

import sqlalchemy as sa

from recovery.model import states
from recovery.model.encoding.canonical import canonical_json
from recovery.repositories.sql.entries import OUTCOME_UNKNOWN, RESOLVE, RETRY
from recovery.repositories.sql.queries import stored_reason
from recovery.repositories.sql.tasks.time_ranges import UNSUCCESSFUL
from recovery.storage.backends.sql import unindexed_text
from recovery.storage.clock import NOW_ONCE
from recovery.storage.schema import UNUSUAL_END, Tables, in_state, last_event_at
from recovery.storage.settings import WEEK_SECONDS


def has_unknown_outcome(tables: Tables) -> sa.ColumnElement[bool]:
    """Build the SQL condition that an unsuccessful task is a call whose only attempt may have taken effect."""
    tasks = tables.tasks
    journal = tables.journal
    marks = sa.select(journal.c.number).where(journal.c.number == tasks.c.number, journal.c.subject == OUTCOME_UNKNOWN)
    was_interrupted = sa.or_(
        unindexed_text(tasks.c.state) != states.FAILED,  # It was cancelled, or expired, after it had started.
        stored_reason(tables) == canonical_json(states.ATTEMPTS_EXHAUSTED),  # Its worker was lost or stopped.
        marks.limit(1).scalar_subquery().is_not(None),
    )
    has_had_only_attempt = (tasks.c.max_attempts == 1) & (tasks.c.attempts == 1) & tasks.c.caller.is_not(None)
    return sa.case((has_had_only_attempt, was_interrupted), else_=sa.false())


def is_recent_failure(tables: Tables) -> sa.ColumnElement[bool]:
    """Build the indexed SQL condition that a task has ended unsuccessfully in the last week."""
    tasks = tables.tasks
    is_recent = last_event_at(tasks) >= NOW_ONCE - WEEK_SECONDS
    return sa.and_(sa.text(UNUSUAL_END), in_state(tasks, *UNSUCCESSFUL), is_recent)


def awaits_settling(tables: Tables) -> sa.ColumnElement[bool]:
    """Build the SQL condition that a call's outcome became unknown in the last week, and nobody has dealt with it."""
    tasks = tables.tasks
    inbox = tables.inbox.alias("unsettled_messages")
    journal = tables.journal.alias("settlements")
    root = sa.select(inbox.c.root).where(inbox.c.number == tasks.c.number).correlate(tasks).scalar_subquery()
    of_call = (journal.c.number == tasks.c.number, journal.c.subject.in_((RETRY, RESOLVE)))
    # A request may be stored as resolved without an entry for each of its calls.
    of_request = (journal.c.number == root, journal.c.subject == RESOLVE, journal.c.ended_at > tasks.c.ended_at)
    entries = (sa.select(journal.c.number).where(*each).limit(1).scalar_subquery() for each in (of_call, of_request))
    is_unsettled = sa.and_(*(entry.is_(None) for entry in entries))
    return is_recent_failure(tables) & sa.case((has_unknown_outcome(tables), is_unsettled), else_=sa.false())
