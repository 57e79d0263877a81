"""How the approval of a task stands, for `explain`."""

from __future__ import annotations

import json
import time
from collections.abc import Sequence

from recovery.model import states
from recovery.model.workflows.approvals import YES
from recovery.repositories import Unit
from recovery.repositories.entries import COMMENT, EntryRow, JournalEntryRepository
from recovery.repositories.rows import StoredTaskRow


def about_approval(questions: Sequence[StoredTaskRow]) -> str:
    """Return the end of a sentence that says who gave the last yes, if anybody has."""
    if (question := _last_yes(questions)) is None:
        return ""
    when = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(question.ended_at))
    void = "" if question is questions[-1] else ", but that yes no longer counts"
    return f"; approved by {question.owner!r} at {when}{void}"


def approval_comment(unit: Unit, questions: Sequence[StoredTaskRow]) -> str | None:
    """Return what was written beside the last yes."""
    question = _last_yes(questions)
    return None if question is None else comment_in(JournalEntryRepository(unit).of_message(question.number))


def comment_in(entries: Sequence[EntryRow]) -> str | None:
    """Return what was written beside the answer to a question, given its journal."""
    return next((entry.reason for entry in entries if entry.subject == COMMENT), None)


def _last_yes(questions: Sequence[StoredTaskRow]) -> StoredTaskRow | None:
    answered = (question for question in reversed(questions) if question.state == states.DONE)
    return next((question for question in answered if json.loads(question.result or "null") == YES), None)


def awaited_approval(row: StoredTaskRow, questions: Sequence[StoredTaskRow]) -> str | None:
    """Say whose approval a task waits for, if it does."""
    if row.state != states.SUSPENDED or row.is_late() or not questions or questions[-1].state != states.ASKED:
        return None
    return f"it waits for the approval of {questions[-1].queue!r}; see: recovery show {questions[-1].task_id[:12]}"
