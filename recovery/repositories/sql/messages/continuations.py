"""Store continuations, which are follow-up tasks that resume an AI agent's session after its task is done."""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Any, Final

import sqlalchemy as sa

from recovery.errors import NotFound, WrongState
from recovery.model import states
from recovery.model.encoding.canonical import canonical_json, own_message_id
from recovery.model.inputs.new_messages import NewMessage, make_child
from recovery.model.messages import Ack, AuthContext
from recovery.model.suggestions import suggested
from recovery.repositories.sql.common import Sql
from recovery.repositories.sql.locking import TaskLeases
from recovery.repositories.sql.lookups import LookupSql
from recovery.repositories.sql.messages.storing import MessageSql
from recovery.repositories.sql.queries import as_task
from recovery.repositories.sql.rows import StoredTaskRow
from recovery.repositories.sql.unit import Unit
from recovery.short_ids import short_id

CONTINUES: Final = "continues"
"""The checkpoint key that lists the ids of the earlier tasks that a task continues, oldest first."""
EARLIER_MAX: Final = 20
INHERITED: Final = ("session", "worktree")


class ContinuationSql(Sql):
    """Stores follow-up tasks that continue the work of a successfully finished task."""

    def __init__(self, unit: Unit) -> None:
        super().__init__(unit)
        self.leases = TaskLeases(unit)
        self.lookups = LookupSql(unit)

    def continue_task(self, task_id: str, message: NewMessage) -> Ack:
        """Send a follow-up to a done task, such as further instructions for a coding agent (clause 6.12).

        The follow-up becomes a child of that task, in the same queue.
        """
        latest = next(iter(self.leases.lock_latest([task_id]).values()), None)
        if latest is None:
            raise NotFound(task_id)
        self.lookups.actor(task_id, AuthContext(message.sender))
        row = self.lookups.existing(latest.task_id)
        _check_done(row)
        # The key runs continuations one at a time, because two agents cannot share a conversation and a worktree.
        key = row.key or f"continue:{short_id(row.task_id)}"
        message = replace(message, queue=row.queue, key=key, priority=row.priority, max_attempts=row.max_attempts)
        message.has_default_attempts = bool(row.has_default_attempts)
        child = make_child(message, row)
        child.hops = row.hops  # A continuation does not count as another hop.
        (ack,) = MessageSql(self.unit).receive([child])
        if not ack.duplicate:
            checkpoint = {"number": self.lookups.existing(ack.task_id).number, "data": self._first_checkpoint(row)}
            self.insert(self.tables.checkpoints, [checkpoint])
        return ack

    def _first_checkpoint(self, row: StoredTaskRow) -> str:
        """Build the checkpoint that lets a follow-up task pick up a coding agent's conversation and Git worktree."""
        # These values go in the checkpoint because senders cannot write to it. In a payload, a sender could forge them.
        checkpoints = self.tables.checkpoints
        text = self.connection.execute(sa.select(checkpoints.c.data).where(checkpoints.c.number == row.number)).scalar()
        old = json.loads(text) if text and text.startswith("{") else {}
        inherited = {name: old[name] for name in INHERITED if name in old}
        return canonical_json(inherited | {CONTINUES: [*earlier_ids(old), row.task_id][-EARLIER_MAX:]})


def _check_done(row: StoredTaskRow) -> None:
    name = own_message_id(row.message_id)
    if as_task(row).is_question:
        raise WrongState("A question cannot be continued. Continue the task that asked it.")
    if row.state != states.DONE:
        command = suggested("retry" if row.state in states.TASK_ENDED else "wait", short_id(row.task_id))
        raise WrongState(f"Message {name!r} cannot be continued: its task is {row.state}, not done. Run: {command}")


def earlier_ids(checkpoint: dict[str, Any]) -> list[str]:
    """Return the ids of the earlier tasks in a coding agent's conversation, as saved in `checkpoint`."""
    ids = checkpoint.get(CONTINUES)
    return [task_id for task_id in ids[-EARLIER_MAX:] if isinstance(task_id, str)] if isinstance(ids, list) else []
