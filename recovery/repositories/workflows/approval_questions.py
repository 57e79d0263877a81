"""The questions for the approval of a task. They are calls that belong to no step, so no retry copies one.

The task's journal has an entry for each, whose `owner` is the person and whose `reason` is the question's id.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final, NamedTuple

import sqlalchemy as sa

from recovery.model import states
from recovery.model.encoding.canonical import retried_task_id
from recovery.model.fields import as_title
from recovery.model.inputs.messages import make_child
from recovery.model.validation import JSON_BYTES_MAX
from recovery.model.workflows import new_steps
from recovery.model.workflows.approvals import NO, YES, question_place, question_text
from recovery.repositories.base import Repository
from recovery.repositories.entries import APPROVAL, TASK, EntryRow, JournalEntryRepository, Kind
from recovery.repositories.inbox import MessageRepository
from recovery.repositories.rows import StoredTaskRow
from recovery.repositories.tasks.callers import CallerRepository
from recovery.repositories.tasks.lookups import LookupRepository
from recovery.repositories.tasks.queries import as_task

RETRY_REMARK: Final = "It is a retry of task {task}, which may have had its effect."
NEVER_BEGAN_REMARK: Final = "It is a retry of task {task}, which never began."


class Asked(NamedTuple):
    """A question, and its entry in the journal of the task."""

    entry: EntryRow
    question: StoredTaskRow


class ApprovalQuestionRepository(Repository):
    """Asks for approvals, and finds these questions again."""

    def latest(self, number: int) -> Asked | None:
        """Return the last question for the approval of a task."""
        journal = self.tables.journal
        entries = sa.select(journal).where(journal.c.number == number, journal.c.subject == APPROVAL)
        entry = self.fetch_first(EntryRow, entries.order_by(journal.c.fence.desc()).limit(1))
        question = None if entry is None else LookupRepository(self.unit).stored(entry.reason)
        return None if entry is None or question is None else Asked(entry, question)

    def before_retry(self, task: StoredTaskRow) -> Asked | None:
        """Return the last such question of the tasks that this one retries."""
        lookups = LookupRepository(self.unit)
        while (earlier := lookups.stored(retried_task_id(task.message_id) or "")) is not None:
            if (asked := self.latest(earlier.number)) is not None:
                return asked
            task = earlier
        return None

    def has_had_worker(self, number: int) -> bool:
        """Whether a claim on a task has ended that did more than ask for its approval."""
        entries = JournalEntryRepository(self.unit).of_message(number)
        questions = {entry.fence for entry in entries if entry.subject == APPROVAL}
        return any(entry.subject == TASK and entry.fence not in questions for entry in entries)

    def _has_run_before_retry(self, task: StoredTaskRow) -> bool:
        """Whether any task that this one retries may have run. After a restore or a purge, nobody knows."""
        if JournalEntryRepository(self.unit).last_restore() is not None:
            return True
        while (earlier_id := retried_task_id(task.message_id)) is not None:
            earlier = LookupRepository(self.unit).stored(earlier_id)
            if earlier is None or earlier.attempts or self.has_had_worker(earlier.number):
                return True
            task = earlier
        return False

    def ask(
        self, task: StoredTaskRow, sender: str, person: str, remarks: Sequence[str] = (), kind: Kind | None = None
    ) -> str:
        """Store the question for a locked task, and return its new state. Raises InvalidEnvelope before it writes."""
        record = as_task(task)
        if record.retry_of is not None:
            remark = RETRY_REMARK if self._has_run_before_retry(task) else NEVER_BEGAN_REMARK
            remarks = [remark.format(task=record.retry_of[:12]), *remarks]
        text = question_text(record, remarks)
        message = new_steps.question_message(person, text, [YES, NO], None)
        message = replace(message, title=as_title(text.partition("\n")[0]))
        place = question_place(task.task_id, task.fence)
        # Its text has a limit of its own, and nothing follows from it: no setting needs to stop it.
        limits = replace(self.settings, principal=sender, json_bytes_max=JSON_BYTES_MAX)
        question = make_child(new_steps.question_at(place, message, limits), task)
        hops = question.hops if question.hops < self.settings.max_hops else 0
        MessageRepository(self.unit).receive([replace(question, caller=task, hops=hops)])
        JournalEntryRepository(self.unit).add_actions(APPROVAL, [task], person, question.task_id, kind)
        is_open = CallerRepository(self.unit).open_calls([task.number])  # A question can end on receipt.
        state = states.SUSPENDED if is_open else states.PENDING
        self.update(self.tables.tasks, [task], state=state, lease_until=None)
        return state
