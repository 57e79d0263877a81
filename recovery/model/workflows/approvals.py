"""Approvals (clauses 11.28 to 11.34): what a worker insists on, and the question that it asks."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from recovery.errors import InvalidEnvelope, Misconfigured
from recovery.model.encoding.display import harmless, quoted_text
from recovery.model.messages import Approval, Task
from recovery.model.secrets import masked
from recovery.model.validation import TIME_MAX, checked_seconds, is_text_key
from recovery.model.workflows.steps import CALL_PREFIX

YES: Final = "yes"
NO: Final = "no"
PAYLOAD_CHARACTERS_MAX: Final = 65_536
"""Of a payload as its question shows it."""
QUESTION_ID: Final = re.compile(rf"{CALL_PREFIX}\w+:approval-\d+:0")


@dataclass(frozen=True, slots=True)
class Guard:
    """Whose yes a worker insists on, and for how long that counts. None: until the task's deadline."""

    person: str
    valid_seconds: float | None = None


@dataclass(frozen=True, slots=True)
class Decision:
    """Whether a claimed task may run. Without an `approval`, its claim has ended, and left it in `state`."""

    state: str
    approval: Approval | None = None
    reason: str | None = None


def check_guard(person: object, valid_seconds: object) -> None:
    """Check the two options of an approval, as far as they are given. Raises Misconfigured."""
    if person is not None and not is_text_key(person):
        raise Misconfigured(
            "approval must be the name of a person: a string of 1 to 128 bytes, without control characters."
        )
    if valid_seconds is not None:
        checked_seconds(valid_seconds, "approval_valid_seconds", 0.001, TIME_MAX, Misconfigured)


def question_place(task_id: str, fence: int) -> str:
    """Return the end of a question's message id. No step has such a place, and no sender can choose one."""
    return f"{task_id}:approval-{fence}:0"


def is_approval(question: Task) -> bool:
    """Whether a question asks for the approval of its caller."""
    return QUESTION_ID.fullmatch(question.message_id) is not None


def question_text(task: Task, remarks: Sequence[str]) -> str:
    """Return what the person reads. Raises InvalidEnvelope if the payload is too long for that."""
    payload = json.dumps(masked(task.payload), indent=2, ensure_ascii=False)
    if len(payload) <= PAYLOAD_CHARACTERS_MAX:
        payload = harmless(payload)  # A code is unambiguous here: JSON doubles every backslash of a text.
    if len(payload) > PAYLOAD_CHARACTERS_MAX:
        raise InvalidEnvelope(f"It takes more than {PAYLOAD_CHARACTERS_MAX} characters.", field="payload")
    attempts = "" if task.max_attempts == 1 else f" (one yes allows up to {task.max_attempts} attempts)"
    lines = [f"May this task run in {quoted_text(task.queue)}?", *remarks, f"sender: {quoted_text(task.sender)}"]
    return "\n".join([*lines, f"max_attempts: {task.max_attempts}{attempts}", f"payload: {payload}"])
