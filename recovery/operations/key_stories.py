"""What `explain` says about a task with a key."""

from __future__ import annotations

from recovery.model import states
from recovery.repositories import KeyRepository, Unit
from recovery.repositories.rows import StoredTaskRow


def place_in_line(unit: Unit, row: StoredTaskRow) -> str | None:
    """Say what a blocked task waits for. The task of another sender is not named (clause 6.9)."""
    if row.state != states.BLOCKED or row.key is None or row.deadline <= row.now:
        return None
    holder, ahead = KeyRepository(unit).ahead_of(row)
    if holder is None or holder.state in states.TASK_ENDED:
        return "the task that held its key has ended; a running worker passes the key on within a minute"
    is_own = holder.sender == row.sender
    name = f"task {holder.task_id[:12]}, which is {holder.state}" if is_own else "another sender's task"
    others = f", and {ahead:,} blocked task{'s' * (ahead > 1)}" if ahead else ""
    return f"it waits for its key behind {name}{others}"
