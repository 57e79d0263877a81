"""Store and claim notices, which tell a person that they have a new question to answer.

A dispatcher creates a notice for each open question, and delivers it like a reply. This works for questions from older
workers too. A person gets notices only if a dispatcher is running for them.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from functools import cache
from typing import Any, Final

import sqlalchemy as sa

from recovery.errors import NotFound, WrongState
from recovery.model import states
from recovery.model.encoding.canonical import NOTICE_PREFIX, canonical_json
from recovery.model.messages import Delivery
from recovery.model.validation import checked_names, checked_text
from recovery.repositories.sql.common import Sql, among_parameter, is_among
from recovery.repositories.sql.delivery.replies import DeliverySql, ReplyLeases
from recovery.repositories.sql.entries import NOTICE
from recovery.repositories.sql.leases import claimable_rows, state_columns
from recovery.repositories.sql.lookups import LookupSql
from recovery.repositories.sql.queries import stored_tasks
from recovery.repositories.sql.rows import ClaimableRow, NumberedRow, ReplyRow, StoredTaskRow
from recovery.repositories.sql.workflows.questions import is_open_question
from recovery.storage.backends.sql import unindexed_number
from recovery.storage.clock import NOW, NOW_ONCE
from recovery.storage.schema import Tables

BATCH_MAX: Final = 100
"""The maximum number of notices that are added or dropped in one transaction."""


class OpenQuestionRow(NumberedRow):
    """An open question whose recipient has no notification yet."""

    asked_at: float
    recipient: str


class NoticeLeases(ReplyLeases):
    """Locks and leases the notifications about questions, in the same way as replies."""

    subject = NOTICE
    id_prefix = NOTICE_PREFIX

    @staticmethod
    def table_in(tables: Tables) -> sa.Table:
        return tables.notices


class NoticeSql(Sql):
    """Adds, claims and reads notices, which are the notifications that tell a person about a new question."""

    @property
    def deliveries(self) -> DeliverySql:
        """The repository that tracks the delivery of these notifications."""
        return DeliverySql(NoticeLeases(self.unit))

    def questions_without_notice(self, recipients: Sequence[str]) -> list[OpenQuestionRow]:
        """Return a batch of the open questions to these recipients that have no notification yet, oldest first."""
        tasks = self.tables.tasks
        rows = sa.select(tasks.c.number, tasks.c.received_at.label("asked_at"), tasks.c.queue.label("recipient"))
        rows = rows.where(*self._are_open(recipients), of_notice(self.tables, "number").is_(None))
        # Make the planner use the state index instead of scanning in order of task number.
        return self.fetch(OpenQuestionRow, rows.order_by(unindexed_number(tasks.c.number)).limit(BATCH_MAX))

    def add(self, questions: Sequence[OpenQuestionRow]) -> None:
        """Create a notification for each question, unless another process has created one in the meantime."""
        notices = self.tables.notices
        insert = self.backend.insert_new(notices, "number").values(state=states.PENDING, available_at=NOW_ONCE)
        for question in questions:
            is_left_over = (notices.c.number == question.number) & (notices.c.asked_at < question.asked_at - 1)
            self.execute(sa.delete(notices).where(is_left_over))
            self.execute(insert.values(question._asdict()))

    def claim(self, owner: str, recipients: Sequence[str], page_url: str) -> Delivery | None:
        """Claim the next notification to deliver to any of these recipients, or return None."""
        checked_text(owner, "owner")
        deliveries = self.deliveries
        tasks = self.tables.tasks
        wanted = [{"limit": BATCH_MAX, "recipient": name} for name in checked_names(recipients, "recipients")]
        rows = deliveries.leases.lock_claimable(
            ClaimableRow, _claimable(self.tables.notices), wanted, deliveries.update_overdue
        )
        if not rows:
            return None
        is_locked = is_among(tasks.c.number, "numbers", is_one=len(rows) == 1)
        is_open = is_open_question(self.tables) & of_notice(self.tables, "number").is_not(None)
        locked = among_parameter("numbers", [row.number for row in rows])
        open_numbers = set(self.execute(sa.select(tasks.c.number).where(is_locked, is_open), **locked).scalars())
        # Drop the notices whose question has ended.
        ended = [row for row in rows if row.number not in open_numbers]
        self.update(self.tables.notices, ended, state=states.DROPPED, ended_at=rows[-1].now)
        if not open_numbers:
            return None
        row = min((row for row in rows if row.number in open_numbers), key=lambda row: (row.available_at, row.number))
        (question,) = self.fetch(StoredTaskRow, stored_tasks(self.tables).where(tasks.c.number == row.number))
        until = deliveries.leases.claim_rows([row], owner, self.settings.delivery_lease_seconds)
        claim = (NOTICE_PREFIX + question.task_id, owner, row.fence + 1, row.attempts + 1)
        request = LookupSql(self.unit).task(question.root_id) if question.root_id else None
        title = None if request is None else request.title  # A label could quote the request's payload.
        return Delivery(*claim, _payload(question, title, page_url), until, question.queue)

    def replay(self, notice_id: str, by: str | None, why: str | None) -> None:
        """Schedule a dead (undeliverable) notification for delivery again. Its question must still be open."""
        deliveries = self.deliveries
        tasks = self.tables.tasks
        row = deliveries.leases.lock_one(notice_id.removeprefix(NOTICE_PREFIX))
        if row is None:
            raise NotFound(notice_id)
        if row.state != states.DEAD:
            raise WrongState(f"The notice of this question is {row.state}. Only a dead one can be redelivered.")
        is_open = sa.exists().where(tasks.c.number == row.number, is_open_question(self.tables))
        if not self.execute(sa.select(is_open)).scalar():
            raise WrongState("This question has ended, so its notice is not delivered again.")
        deliveries.revive(row, by, why)

    def has_open(self, recipients: Sequence[str]) -> bool:
        """Return whether any of these recipients still has to be notified of an open question."""
        is_unsettled = of_notice(self.tables, "ended_at").is_(None)
        return bool(self.execute(sa.select(sa.exists().where(*self._are_open(recipients), is_unsettled))).scalar())

    def dead_ids(self, recipient: str | None) -> list[str]:
        """Return the ids of the undeliverable notifications about open questions, optionally for one recipient."""
        tasks = self.tables.tasks
        inbox = self.tables.inbox
        task_id = sa.select(inbox.c.task_id).where(inbox.c.number == tasks.c.number).scalar_subquery()
        wanted = [is_open_question(self.tables)] if recipient is None else self._are_open([recipient])
        dead = sa.select(task_id).select_from(tasks).where(*wanted, of_notice(self.tables, "state") == states.DEAD)
        return [NOTICE_PREFIX + row[0] for row in self.execute(dead.order_by(unindexed_number(tasks.c.number)))]

    def stored(self, number: int) -> ReplyRow | None:
        """Return the stored notification about a question, or None."""
        notices = self.tables.notices
        tasks = self.tables.tasks
        notice = sa.select(*state_columns(notices), NOW.label("now"))
        return self.fetch_first(ReplyRow, notice.where(tasks.c.number == number, _notice_matches_question(self.tables)))

    def _are_open(self, recipients: Sequence[str]) -> list[sa.ColumnElement[bool]]:
        return [is_open_question(self.tables), self.tables.tasks.c.queue.in_(checked_names(recipients, "recipients"))]


def of_notice(tables: Tables, column: str) -> sa.ScalarSelect[Any]:
    """Build a subquery for one column of a question's notification, for use in a query on the tasks table."""
    # Use a correlated subquery, because a join could scan all notices.
    return (
        sa.select(tables.notices.c[column])
        .where(_notice_matches_question(tables))
        .correlate(tables.tasks)
        .scalar_subquery()
    )


def _notice_matches_question(tables: Tables) -> sa.ColumnElement[bool]:
    """Build the SQL condition that joins a notification to its question."""
    notices = tables.notices
    tasks = tables.tasks
    # Allow one second of slack, because a timestamp can lose precision when it is read and written back.
    return (notices.c.number == tasks.c.number) & (notices.c.asked_at >= tasks.c.received_at - 1)


@cache
def _claimable(notices: sa.Table) -> sa.Select[Any]:
    """Build the query that locks the next notifications to deliver to one recipient."""
    is_wanted = notices.c.recipient == sa.bindparam("recipient", type_=sa.Text)
    rows = claimable_rows(notices, NoticeLeases.open_states, (notices.c.available_at,), is_wanted)
    return sa.select(*rows.c["number", "available_at", "fence", "attempts"], NOW.label("now"))


def _payload(question: StoredTaskRow, title: str | None, page_url: str) -> str:
    """Return the JSON body of the notification about a new question (clause 14.15)."""
    asked = json.loads(question.payload)
    # Include only what the recipient can also see on the web page, with the possible exception of `title`.
    return canonical_json(
        {
            "kind": "question",
            "task_id": question.task_id,
            "root": question.root_id,
            "title": title,
            "sender": question.sender,
            "to": question.queue,
            "question": asked["question"],
            "choices": asked["choices"],
            "asked_at": question.received_at,
            "expires_at": question.deadline,
            "link": f"{page_url}/tasks/{question.task_id}",
        }
    )
