"""Keeps a task with a fixed message id while the request that first sent it could send it again (clause 8.7)."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final

import sqlalchemy as sa

from recovery.model import states
from recovery.model.inputs.new_messages import NewMessage
from recovery.repositories.sql.common import Sql, among_parameter, is_among, joined_by_number
from recovery.repositories.sql.rows import Row
from recovery.storage.clock import NOW

SENT_BY: Final = "sent_by:"
"""A subject prefix, followed by the id of the task that first sent this one. `reason` has that id too."""
_AFTER_SENT_BY: Final = "sent_by;"


class RequestTaskRow(Row):
    """A task of a request that has sent a message with a fixed id."""

    root: int
    state: str
    ended_at: float | None
    keep: float | None


def has_sending_request(message: NewMessage) -> bool:
    """Return whether a task has sent a message with a fixed id, which is then kept for the task's request."""
    return message.sent_by is not None and message.parent is None and message.has_own_id()


class SendingRequestSql(Sql):
    """Records which task has sent a message with a fixed id, and finds the messages that are still needed."""

    def record(self, messages: Sequence[NewMessage], numbers: Mapping[str, int]) -> None:
        """Record the sending task of each newly stored message that has one, and a fixed id."""
        entry = {"fence": 0, "attempt": 0, "owner": "", "claimed_at": 0.0, "ended_at": 0.0}
        entries = [
            entry | {"number": numbers[each.task_id], "subject": f"{SENT_BY}{each.sent_by}", "reason": each.sent_by}
            for each in messages
            if has_sending_request(each)
        ]
        if entries:
            self.insert(self.tables.journal, entries)

    def needed(self, numbers: Sequence[int]) -> set[int]:
        """Of these tasks, which are about to be deleted, return those that must stay because of their senders."""
        senders = self._senders(numbers)
        if not senders:
            return set()
        now = float(self.execute(sa.select(NOW)).scalar_one())
        needed = set()
        retryable = []
        for root, request in self._requests(senders).items():
            is_done = all(row.state == states.DONE for row in request)
            if any(self._kept_until(row, may_go_early=is_done) > now for row in request):
                needed |= senders[root]
            elif not is_done:
                retryable.append(root)
        # A request that outstays its time can still be retried. It keeps only younger tasks, so that two requests
        # cannot keep each other for ever.
        for root in sorted(retryable):
            if root in needed or root not in numbers:
                needed |= {number for number in senders[root] if number > root}
        return needed

    def _kept_until(self, row: RequestTaskRow, *, may_go_early: bool) -> float:
        seconds = row.keep if may_go_early and row.keep is not None else self.settings.retention_seconds
        return math.inf if row.ended_at is None else row.ended_at + seconds

    def _senders(self, numbers: Sequence[int]) -> dict[int, set[int]]:
        """Map the root of each other stored request that has sent any of these tasks to their numbers."""
        senders = defaultdict(set)
        if numbers:
            journal = self.tables.journal
            inbox = self.tables.inbox
            root = sa.select(sa.func.coalesce(inbox.c.root, inbox.c.number)).where(inbox.c.task_id == journal.c.reason)
            entries = sa.select(journal.c.number, root.scalar_subquery()).where(
                is_among(journal.c.number, "numbers", is_one=len(numbers) == 1),
                journal.c.subject > SENT_BY,
                journal.c.subject < _AFTER_SENT_BY,
            )
            rows: Any = self.execute(entries, **among_parameter("numbers", numbers))
            for number, sender in rows:
                if sender not in (None, number):
                    senders[sender].add(number)
        return senders

    def _requests(self, roots: Collection[int]) -> dict[int, list[RequestTaskRow]]:
        inbox = self.tables.inbox
        tasks = self.tables.tasks
        root = sa.func.coalesce(inbox.c.root, inbox.c.number).label("root")
        rows = sa.select(root, *tasks.c["state", "ended_at", "keep"]).select_from(joined_by_number(inbox, tasks))
        requests = defaultdict(list)
        for column in (inbox.c.number, inbox.c.root):
            wanted = rows.where(is_among(column, "roots", is_one=len(roots) == 1), column.is_not(None))
            for row in self.fetch(RequestTaskRow, wanted, **among_parameter("roots", list(roots))):
                requests[row.root].append(row)
        return requests
