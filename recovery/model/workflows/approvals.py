"""Approval requirements for tasks, and the question that is put to the approver (clauses 11.28 to 11.34)."""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final

from recovery.errors import InvalidEnvelope, Misconfigured
from recovery.model.encoding.binary import binary_data
from recovery.model.encoding.canonical import CALL_PREFIX
from recovery.model.encoding.display import escape_multiline, quoted_text
from recovery.model.messages import Approval, Task
from recovery.model.secrets import masked_for_approval
from recovery.model.validation import TIME_MAX, checked_seconds, is_text_key

YES: Final = "yes"
NO: Final = "no"
PAYLOAD_CHARACTERS_MAX: Final = 65_536
"""The maximum length of a payload as it is displayed in an approval question."""
QUESTION_ID: Final = re.compile(rf"{CALL_PREFIX}\w+:approval-\d+:0")


@dataclass(frozen=True, slots=True)
class ApprovalRequirement:
    """A worker's requirement that `person` approves a task before it runs.

    An approval is valid for `valid_seconds`, or until the task's deadline if that is None.
    """

    person: str
    valid_seconds: float | None = None


@dataclass(frozen=True, slots=True)
class Decision:
    """The result of checking whether a claimed task is approved to run.

    If `approval` is None, the worker no longer has the claim and must not run the task.
    """

    state: str
    approval: Approval | None = None
    reason: str | None = None


def check_approval_options(person: object, valid_seconds: object) -> None:
    """Validate the options `approval` and `approval_valid_seconds`, unless they are None. Raises Misconfigured."""
    if person is not None and not is_text_key(person):
        raise Misconfigured(
            "approval must be the name of a person: a string of 1 to 128 bytes, without control characters."
        )
    if valid_seconds is not None:
        checked_seconds(valid_seconds, "approval_valid_seconds", 0.001, TIME_MAX, Misconfigured)


def question_place(task_id: str, fence: int) -> str:
    """Return the text from which to derive the id of the question "May this task run?".

    The text differs for each claim, so that a later claim can ask again.
    """
    # The id cannot collide with a step's id, and senders cannot forge it, because its prefix is reserved.
    return f"{task_id}:approval-{fence}:0"


def is_approval(question: Task) -> bool:
    """Return whether a question is an approval request, as opposed to a question that a handler asked."""
    return QUESTION_ID.fullmatch(question.message_id) is not None


def question_text(task: Task, remarks: Sequence[str]) -> str:
    """Build the question that the approver sees. Raises InvalidEnvelope if the payload is too long to show in full."""
    payload = json.dumps(masked_for_approval(_with_hashes(task.payload)), indent=2, ensure_ascii=False)
    if len(payload) <= PAYLOAD_CHARACTERS_MAX:
        payload = escape_multiline(payload)  # The escapes are unambiguous, because JSON doubles literal backslashes.
    if len(payload) > PAYLOAD_CHARACTERS_MAX:
        raise InvalidEnvelope(f"It takes more than {PAYLOAD_CHARACTERS_MAX} characters.", field="payload")
    attempts = "" if task.max_attempts == 1 else f" (one yes allows up to {task.max_attempts} attempts)"
    lines = [f"May this task run in {quoted_text(task.queue)}?", *remarks, f"sender: {quoted_text(task.sender)}"]
    return "\n".join([*lines, f"max_attempts: {task.max_attempts}{attempts}", f"payload: {payload}"])


def _with_hashes(value: Any) -> Any:
    """Return a copy of a JSON value in which binary data, which nobody could read, is replaced by its size and hash."""
    if (data := binary_data(value)) is not None:
        return f"<{len(data):,} bytes with the SHA-256 {hashlib.sha256(data).hexdigest()}>"
    if isinstance(value, dict):
        return {name: _with_hashes(member) for name, member in value.items()}
    return list(map(_with_hashes, value)) if isinstance(value, list) else value
