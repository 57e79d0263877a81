"""Retries: a new task does the work of one that has ended. The old task stays as it is."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import sqlalchemy as sa

from recovery.errors import NotFound, RecoveryError, Unauthorized, WrongState
from recovery.model import states
from recovery.model.canonical import own_message_id, retry_id
from recovery.model.messages import Ack, Actor, AuthContext
from recovery.model.validation import checked_seconds, is_text_key, safe_text
from recovery.repositories.base import among_parameter, is_among
from recovery.repositories.inbox import EXPIRES_IN_MAX, STORED, InboxRepository, retried
from recovery.repositories.journal import RETRY, JournalRepository

if TYPE_CHECKING:
    from recovery.repositories.tasks import TaskRepository


def retry_tasks(
    tasks: TaskRepository, task_ids: Sequence[str], by: Actor, why: str | None, expires_in: float
) -> list[Ack | RecoveryError]:
    """Retry tasks (clauses 5.8 and 5.9). Return the ack of each, or why it was refused."""
    actors = [tasks.actor(task_id, by) for task_id in task_ids]
    checked_seconds(expires_in, "expires_in", 0.001, EXPIRES_IN_MAX)
    latest = lock_latest(tasks, task_ids)
    if overdue := {row.number: row for row in latest.values() if tasks.is_overdue(row)}:
        tasks.update_overdue(list(overdue.values()))
        latest = lock_latest(tasks, task_ids)
    is_operator = not isinstance(by, AuthContext) or by.principal in tasks.settings.operators
    ended: dict[str, Any] = {}
    outcomes: list[Ack | RecoveryError] = []
    for task_id in task_ids:
        row = latest.get(task_id) if is_text_key(task_id) else None
        if row is None:
            outcomes.append(NotFound(task_id))
        elif row.state in states.TASK_OPEN:
            outcomes.append(Ack(STORED, row.task_id, duplicate=True))
        elif row.state == states.DONE:
            name = own_message_id(row.message_id)
            outcomes.append(WrongState(f"Message {name!r} cannot be retried: its task is {row.state}."))
        elif row.state == states.HOP_LIMIT and not is_operator:
            raise Unauthorized("The task has reached the hop or chain limit. Only an operator may retry it.")
        else:
            outcomes.append(Ack(STORED, retry_id(row.sender, row.task_id), duplicate=row.task_id in ended))
            ended[row.task_id] = row
    if ended:
        _create_retries(tasks, list(ended.values()), actors[0], why, expires_in)
    return outcomes


def lock_latest(tasks: TaskRepository, task_ids: Sequence[str]) -> dict[str, Any]:
    """Lock each task and its retries. Return the row of the latest one by the given id; unknown ids are left out."""
    latest = {}
    next_ids = {task_id: task_id for task_id in task_ids if is_text_key(task_id)}
    while locked := tasks.lock(next_ids.values()):
        rows = {task_id: locked[next_id] for task_id, next_id in next_ids.items() if next_id in locked}
        latest.update(rows)
        next_ids = {task_id: retry_id(row.sender, row.task_id) for task_id, row in rows.items()}
    return latest


def _create_retries(
    tasks: TaskRepository, rows: Sequence[Any], by: str | None, why: str | None, expires_in: float
) -> None:
    """Create a task for each locked row, in the order of the rows."""
    stored = tasks.stored_batch([row.task_id for row in rows])
    messages = {row.number: retried(stored[row.task_id], expires_in) for row in rows}
    reason = None if why is None else safe_text(why)
    JournalRepository(tasks.connection, tasks.settings).add_actions(RETRY, rows, by, reason)
    InboxRepository(tasks.connection, tasks.settings).receive(list(messages.values()))
    if renewed := [messages[row.number].task_id for row in rows if row.state == states.HOP_LIMIT]:
        JournalRepository(tasks.connection, tasks.settings).add_budgets(tasks.stored_batch(renewed).values())
    _copy_checkpoints(tasks, {number: message.task_id for number, message in messages.items()})


def _copy_checkpoints(tasks: TaskRepository, new_ids: dict[int, str]) -> None:
    """`new_ids` has the id of each retry by the number of the old task."""
    checkpoints = tasks.tables.checkpoints
    old = sa.select(checkpoints).where(is_among(checkpoints.c.number, "numbers", is_one=len(new_ids) == 1))
    data = {new_ids[row.number]: row.data for row in tasks.execute(old, **among_parameter("numbers", list(new_ids)))}
    tasks.insert(checkpoints, [{"number": row.number, "data": data[row.task_id]} for row in tasks.lock(data).values()])
