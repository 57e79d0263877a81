"""Who may answer a question."""

from __future__ import annotations

from recovery.model.messages import Access, Task
from recovery.model.states import ASKED


def is_asked(task: Task, access: Access) -> bool:
    """Return whether a task is a question that is addressed to this principal."""
    return task.is_question and task.queue == access.name


def may_answer(task: Task, access: Access) -> bool:
    """Return whether to show this user a question whole, and the form for answering it.

    This only affects the display. `Service.answer` enforces the permission.
    """
    is_allowed = access.operates or is_asked(task, access)
    return task.state == ASKED and access.answers and is_allowed and task.sender != access.name
