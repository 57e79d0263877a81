"""Retries: a new task does the work of one that has ended. The old task stays as it is."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

import sqlalchemy as sa

from recovery.errors import NotFound, RecoveryError, Unauthorized, WrongState
from recovery.model import states
from recovery.model.canonical import own_message_id, retry_id
from recovery.model.messages import Ack, Actor, AuthContext
from recovery.model.suggestions import suggested
from recovery.model.validation import checked_seconds, is_text_key, safe_text
from recovery.repositories.base import among_parameter, is_among
from recovery.repositories.callers import CallerRepository
from recovery.repositories.inbox import EXPIRES_IN_MAX, STORED, InboxRepository, NewMessage, retried
from recovery.repositories.journal import RETRY, JournalRepository
from recovery.repositories.retried_steps import RetriedSteps

if TYPE_CHECKING:
    from recovery.repositories.tasks import TaskRepository


def retry_tasks(
    tasks: TaskRepository,
    task_ids: Sequence[str],
    by: Actor,
    why: str | None,
    expires_in: float,
    *,
    from_start: bool = False,
) -> list[Ack | RecoveryError]:
    """Retry tasks (clauses 5.8 and 5.9). Return the ack of each, or why it was refused."""
    actors = [tasks.actor(task_id, by) for task_id in task_ids]
    checked_seconds(expires_in, "expires_in", 0.001, EXPIRES_IN_MAX)
    latest = lock_latest(tasks, task_ids)
    if overdue := {row.number: row for row in latest.values() if tasks.is_overdue(row)}:
        tasks.update_overdue(list(overdue.values()))
        latest = lock_latest(tasks, task_ids)
    is_operator = not isinstance(by, AuthContext) or by.principal in tasks.settings.operators
    steps = RetriedSteps(tasks.connection, tasks.settings)
    incomplete = set() if from_start else steps.with_deleted_calls([row.number for row in latest.values()])
    ended: dict[str, Any] = {}
    outcomes: list[Ack | RecoveryError] = []
    for task_id in task_ids:
        row = latest.get(task_id) if is_text_key(task_id) else None
        if row is None:
            outcomes.append(NotFound(task_id))
        elif row.caller is not None:
            outcomes.append(_refusal_of_call(tasks, row))
        elif row.state in states.TASK_OPEN:
            outcomes.append(Ack(STORED, row.task_id, duplicate=True))
        elif row.state == states.DONE:
            name = own_message_id(row.message_id)
            outcomes.append(WrongState(f"Message {name!r} cannot be retried: its task is {row.state}."))
        elif row.number in incomplete:
            command = suggested("retry", row.task_id[:12], from_start=True)
            outcomes.append(WrongState(f"A call of this task was purged, so it cannot go on. Run: {command}"))
        elif row.state == states.HOP_LIMIT and not is_operator:
            raise Unauthorized("The task has reached the hop or chain limit. Only an operator may retry it.")
        else:
            outcomes.append(Ack(STORED, retry_id(row.sender, row.task_id), duplicate=row.task_id in ended))
            ended[row.task_id] = row
    if ended:
        _create_retries(tasks, list(ended.values()), _Retry(actors[0], why, expires_in, from_start))
    return outcomes


@dataclass(frozen=True)
class _Retry:
    by: str | None
    why: str | None
    expires_in: float
    from_start: bool


def _refusal_of_call(tasks: TaskRepository, call: Any) -> WrongState:
    outermost = tasks.stored(call.task_id)
    while outermost.caller_id is not None:
        outermost = tasks.stored(outermost.caller_id)
    return WrongState(
        "A call or question cannot be retried by itself, since its caller may have acted on its end. "
        f"Retry the task that it belongs to: {suggested('retry', outermost.task_id[:12])}"
    )


def lock_latest(tasks: TaskRepository, task_ids: Sequence[str]) -> dict[str, Any]:
    """Lock each task and its retries. Return the row of the latest one by the given id; unknown ids are left out."""
    latest = {}
    next_ids = {task_id: task_id for task_id in task_ids if is_text_key(task_id)}
    while locked := tasks.lock(next_ids.values()):
        rows = {task_id: locked[next_id] for task_id, next_id in next_ids.items() if next_id in locked}
        latest.update(rows)
        next_ids = {task_id: retry_id(row.sender, row.task_id) for task_id, row in rows.items()}
    return latest


def _create_retries(tasks: TaskRepository, rows: Sequence[Any], retry: _Retry, callers: Sequence[Any] = ()) -> None:
    """Create a task for each locked row, in the order of the rows. Calls come with their old and new caller."""
    stored = tasks.stored_batch([row.task_id for row in rows])
    steps = RetriedSteps(tasks.connection, tasks.settings)
    last_steps = {} if retry.from_start else steps.last_steps([row.number for row in rows])
    messages = {row.number: retried(stored[row.task_id], retry.expires_in) for row in rows}
    for number, message in messages.items():
        if number in last_steps:
            message.run_at = last_steps[number].wake_at
        if callers:
            _make_call(message, *callers)
    reason = None if retry.why is None else safe_text(retry.why)
    JournalRepository(tasks.connection, tasks.settings).add_actions(RETRY, rows, retry.by, reason)
    InboxRepository(tasks.connection, tasks.settings).receive(list(messages.values()))
    if renewed := [messages[row.number].task_id for row in rows if row.state == states.HOP_LIMIT]:
        JournalRepository(tasks.connection, tasks.settings).add_budgets(tasks.stored_batch(renewed).values())
    if not retry.from_start:
        _copy_checkpoints(tasks, {number: message.task_id for number, message in messages.items()})
    for number, last_step in last_steps.items():
        old, new = messages[number].parent, tasks.stored(messages[number].task_id)
        calls = last_step.calls if new.state in states.TASK_OPEN else []
        if new.state == states.BLOCKED:  # Its calls must not run before its turn: see `continue_retries`.
            _cancel_calls(tasks, calls, retry.by)
            calls = []
        steps.copy(old.number, new.number, _retry_calls(tasks, calls, retry, old, new))


def _cancel_calls(tasks: TaskRepository, calls: Sequence[str], by: str | None) -> None:
    """Cancel those calls that are still open, and theirs."""
    if unfinished := [row for row in lock_latest(tasks, calls).values() if row.state != states.DONE]:
        tasks.cancel_rows(unfinished, by, states.CALLER_ENDED)
        last_steps = RetriedSteps(tasks.connection, tasks.settings).last_steps([row.number for row in unfinished])
        _cancel_calls(tasks, [call for step in last_steps.values() for call in step.calls], by)


def continue_retries(tasks: TaskRepository, numbers: Sequence[int]) -> None:
    """Retry the calls of tasks that have just got their key. Only a retry has steps by then."""
    steps, inbox = RetriedSteps(tasks.connection, tasks.settings), tasks.tables.inbox
    for number, last_step in steps.last_steps(numbers).items():
        if unfinished := [row for row in tasks.stored_batch(last_step.calls).values() if row.state != states.DONE]:
            new = tasks.stored(tasks.execute(sa.select(inbox.c.task_id).where(inbox.c.number == number)).scalar_one())
            retry = _Retry(None, None, new.deadline - new.received_at, from_start=False)
            old = tasks.stored(unfinished[0].caller_id)
            if not tasks.is_late(new):
                steps.copy(number, number, _retry_calls(tasks, last_step.calls, retry, old, new))


def _make_call(message: NewMessage, old_caller: Any, new_caller: Any) -> None:
    """A call that had a deadline of its own gets as much time again."""
    call, message.caller = message.parent, new_caller
    if call.received_at < call.deadline < old_caller.deadline:
        message.expires_in = call.deadline - call.received_at


def _retry_calls(tasks: TaskRepository, calls: Sequence[str], retry: _Retry, old: Any, new: Any) -> dict[str, str]:
    """Retry the calls that are not done, and suspend their new caller. Return the id that replaces each old one."""
    latest = lock_latest(tasks, calls)
    if unfinished := [row for row in latest.values() if row.state != states.DONE]:
        tasks.cancel_rows(unfinished, retry.by, states.CALLER_ENDED)
        _create_retries(tasks, unfinished, retry, (old, new))
        if CallerRepository(tasks.connection, tasks.settings).open_calls([new.number]):
            tasks.update(tasks.table, [new], state=states.SUSPENDED)
    return {
        task_id: row.task_id if row.state == states.DONE else retry_id(row.sender, row.task_id)
        for task_id, row in latest.items()
    }


def _copy_checkpoints(tasks: TaskRepository, new_ids: dict[int, str]) -> None:
    """`new_ids` has the id of each retry by the number of the old task."""
    checkpoints = tasks.tables.checkpoints
    old = sa.select(checkpoints).where(is_among(checkpoints.c.number, "numbers", is_one=len(new_ids) == 1))
    data = {new_ids[row.number]: row.data for row in tasks.execute(old, **among_parameter("numbers", list(new_ids)))}
    tasks.insert(checkpoints, [{"number": row.number, "data": data[row.task_id]} for row in tasks.lock(data).values()])
