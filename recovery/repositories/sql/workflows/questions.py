"""List and answer the questions that workflows ask people.

A question is stored as a child task of its workflow. The answer becomes that task's result, and the person who answered
becomes its `owner`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import sqlalchemy as sa

from recovery.errors import InvalidEnvelope, NotFound, Unauthorized, WrongState
from recovery.model import states
from recovery.model.messages import Actor, AuthContext, Task
from recovery.model.validation import checked_comment, checked_text, encoded_json
from recovery.model.workflows.approvals import is_approval
from recovery.repositories.sql.common import Sql
from recovery.repositories.sql.entries import COMMENT, JournalEntrySql
from recovery.repositories.sql.lookups import LookupSql
from recovery.repositories.sql.queries import as_task, stored_tasks
from recovery.repositories.sql.rows import StoredTaskRow, TaskRow
from recovery.repositories.sql.tasks.finishing import EndingSql
from recovery.repositories.sql.workflows.approval_decisions import ApprovalSql
from recovery.repositories.sql.workflows.callers import CallerSql
from recovery.storage.backends.sql import unindexed_number
from recovery.storage.clock import NOW_ONCE
from recovery.storage.schema import Tables, in_state

ANSWER_BYTES_MAX: Final = 65_536


class QuestionSql(Sql):
    """Lists and answers questions."""

    def questions(self, to: str | None = None, limit: int | None = None) -> list[Task]:
        """Return the questions that can be answered, the oldest first."""
        tasks = self.tables.tasks
        wanted = [is_open_question(self.tables)]
        if to is not None:
            wanted.append(tasks.c.queue == checked_text(to, "to"))
        # Make the planner use the state index instead of scanning in order of task number.
        questions = stored_tasks(self.tables).where(*wanted).order_by(unindexed_number(tasks.c.number)).limit(limit)
        return [as_task(row) for row in self.fetch(StoredTaskRow, questions)]

    def awaited_by(self, root_id: str) -> str | None:
        """Return the id of the oldest open question that a root task is waiting for, or None."""
        inbox = self.tables.inbox
        lookups = LookupSql(self.unit)
        root = sa.select(inbox.c.number).where(inbox.c.task_id == root_id).correlate(None).scalar_subquery()
        is_open = sa.exists().where(self.tables.tasks.c.number == inbox.c.number, is_open_question(self.tables))
        questions = (
            sa.select(inbox.c.task_id).where(inbox.c.root == root, is_open).order_by(unindexed_number(inbox.c.number))
        )
        task_ids: Sequence[str] = self.execute(questions).scalars().all()
        # The questions of the root's retries count too, but not those of independent child tasks.
        return next((task_id for task_id in task_ids if lookups.request_of(task_id).parent is None), None)

    def answer(self, task_id: str, answer: str, by: Actor, comment: str | None = None) -> None:
        """Store the answer to a question, and wake the task that asked it."""
        if type(answer) is not str or not answer.strip():
            raise InvalidEnvelope("answer must be a non-empty string.", field="answer")
        result = encoded_json(answer, "answer", ANSWER_BYTES_MAX)
        comment = checked_comment(comment)
        endings = EndingSql(self.unit)
        row = endings.leases.lock_one(task_id)
        if row is None:
            raise NotFound(task_id)
        question = as_task(LookupSql(self.unit).existing(task_id))
        name = self._answerer(question, by)
        if (reason := self._answer_refusal(row, question, answer)) is not None:
            raise WrongState(f"{reason} Nothing was changed.")
        if is_approval(question):
            ApprovalSql(self.unit).apply_answer(str(question.caller), answer, name, comment)
        self.update(self.tables.tasks, [row], owner=name)
        if comment is not None:
            JournalEntrySql(self.unit).add_action(COMMENT, row, name, comment)
        endings.end(states.DONE, [(row, result)])

    def _answerer(self, question: Task, by: Actor) -> str:
        """Return the name of the person who is answering a question. Raises Unauthorized if they may not answer it."""
        # Unlike in other operations, `by` is checked even if it is a plain string instead of an `AuthContext`.
        name = checked_text(by.principal, "by") if isinstance(by, AuthContext) else self.settings.acting_principal(by)
        if name is None or (name != question.queue and name not in self.settings.operators):
            person = f"{question.queue!r}," if question.is_question else "the person"
            raise Unauthorized(f"Only {person} who was asked, or an operator, may answer.")
        if name == question.sender and question.is_question:
            raise Unauthorized(f"{name!r} asked this question, and so may not answer it.")
        return name

    def _answer_refusal(self, row: TaskRow, question: Task, answer: str) -> str | None:
        if not question.is_question:
            return "This task is not a question."
        if row.state == states.DONE:
            return f"{row.owner!r} has already answered this question."
        if row.state != states.ASKED or row.is_late():
            return f"This question {'was cancelled' if row.state == states.CANCELLED else 'has expired'}."
        if not self._is_awaited(row):
            return "The task that asked this question has ended."
        choices = question.payload["choices"]
        if choices and answer not in choices:
            return f"The answer must be one of the question's choices: {', '.join(map(repr, choices))}."
        return None

    def _is_awaited(self, call: TaskRow | None) -> bool:
        """Return whether a question's answer is still needed: its workflow and all workflows above it are open.

        This locks those workflows.
        """
        # The call's own state is not enough, because a cancelled task's calls are only cancelled in a later
        # transaction.
        callers = CallerSql(self.unit)
        while call is not None and call.caller is not None:
            call = next(iter(callers.lock_open([call.caller])), None)
        return call is not None


def is_open_question(tables: Tables) -> sa.ColumnElement[bool]:
    """Return an SQL condition that is true if a task is a question that can still be answered."""
    tasks = tables.tasks
    caller = tables.tasks.alias("asking")
    caller_ended_at = sa.select(caller.c.ended_at).where(caller.c.number == tasks.c.caller).scalar_subquery()
    return in_state(tasks, states.ASKED) & (tasks.c.deadline > NOW_ONCE) & caller_ended_at.is_(None)
