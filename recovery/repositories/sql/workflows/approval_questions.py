"""Store and find the questions that ask a person to approve a task before it runs.

Each question is a child of the task to approve. Unlike a workflow's question, it is not copied when the task is
retried. An entry in the task's journal stores the question's id in `reason`, and the person asked in `owner`.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final, NamedTuple

import sqlalchemy as sa

from recovery.model import states
from recovery.model.encoding.canonical import retried_task_id
from recovery.model.fields import as_title
from recovery.model.inputs.new_messages import make_child
from recovery.model.validation import JSON_BYTES_MAX
from recovery.model.workflows import new_steps
from recovery.model.workflows.approvals import NO, YES, question_place, question_text
from recovery.repositories.sql.common import Sql
from recovery.repositories.sql.entries import APPROVAL, TASK, EntryKind, EntryRow, JournalEntrySql
from recovery.repositories.sql.lookups import LookupSql
from recovery.repositories.sql.messages.storing import MessageSql
from recovery.repositories.sql.queries import as_task
from recovery.repositories.sql.rows import StoredTaskRow
from recovery.repositories.sql.workflows.callers import CallerSql
from recovery.short_ids import short_id

RETRY_REMARK: Final = "It is a retry of task {task}, which may have had its effect."
NEVER_BEGAN_REMARK: Final = "It is a retry of task {task}, which never began."


class Asked(NamedTuple):
    """An approval question, with the journal entry that links it to the task to be approved."""

    entry: EntryRow
    question: StoredTaskRow


class ApprovalQuestionSql(Sql):
    """Creates and looks up approval questions."""

    def latest(self, number: int) -> Asked | None:
        """Return the most recent approval question for the task with this number, or None."""
        journal = self.tables.journal
        entries = sa.select(journal).where(journal.c.number == number, journal.c.subject == APPROVAL)
        entry = self.fetch_first(EntryRow, entries.order_by(journal.c.fence.desc()).limit(1))
        question = None if entry is None else LookupSql(self.unit).stored(entry.reason)
        return None if entry is None or question is None else Asked(entry, question)

    def before_retry(self, task: StoredTaskRow) -> Asked | None:
        """Return the last approval question from before the task was retried, or None if there is none."""
        lookups = LookupSql(self.unit)
        while (earlier := lookups.stored(retried_task_id(task.message_id) or "")) is not None:
            if (asked := self.latest(earlier.number)) is not None:
                return asked
            task = earlier
        return None

    def has_had_worker(self, number: int) -> bool:
        """Return whether the journal shows an earlier claim in which the task's handler may have run."""
        entries = JournalEntrySql(self.unit).of_message(number)
        questions = {entry.fence for entry in entries if entry.subject == APPROVAL}
        # Any ended claim in the journal counts, except those that only asked for approval.
        return any(entry.subject == TASK and entry.fence not in questions for entry in entries)

    def _has_run_before_retry(self, task: StoredTaskRow) -> bool:
        """Given a retry, return whether the original task or an earlier retry may have started running.

        The person who approves the retry is told this, because work may be repeated.
        """
        # After a database restore, or if an earlier task was purged, this cannot be determined, so assume that one ran.
        if JournalEntrySql(self.unit).last_restore() is not None:
            return True
        while (earlier_id := retried_task_id(task.message_id)) is not None:
            earlier = LookupSql(self.unit).stored(earlier_id)
            if earlier is None or earlier.attempts or self.has_had_worker(earlier.number):
                return True
            task = earlier
        return False

    def ask(
        self, task: StoredTaskRow, sender: str, person: str, remarks: Sequence[str] = (), kind: EntryKind | None = None
    ) -> str:
        """Ask a person to approve a locked task, and suspend the task until they answer. Return its new state.

        If the question is invalid (for example, too long), raises InvalidEnvelope and writes nothing.
        """
        record = as_task(task)
        if record.retry_of is not None:
            remark = RETRY_REMARK if self._has_run_before_retry(task) else NEVER_BEGAN_REMARK
            remarks = [remark.format(task=short_id(record.retry_of)), *remarks]
        text = question_text(record, remarks)
        message = new_steps.question_message(person, text, [YES, NO], None)
        message = replace(message, title=as_title(text.partition("\n")[0]))
        place = question_place(task.task_id, task.fence)
        # The configured size and hop limits need not apply: the question's text has its own limit, and a question sends
        # no further tasks.
        limits = replace(self.settings, principal=sender, json_bytes_max=JSON_BYTES_MAX)
        question = make_child(new_steps.question_at(place, message, limits), task)
        hops = question.hops if question.hops < self.settings.max_hops else 0
        MessageSql(self.unit).receive([replace(question, caller=task, hops=hops)])
        JournalEntrySql(self.unit).add_actions(APPROVAL, [task], person, question.task_id, kind)
        is_open = CallerSql(self.unit).open_calls([task.number])  # The question may have expired on receipt.
        state = states.SUSPENDED if is_open else states.PENDING
        self.update(self.tables.tasks, [task], state=state, lease_until=None)
        return state
