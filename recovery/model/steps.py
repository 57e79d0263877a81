"""The steps of a task (section 11 of the contract): as a worker takes them, and as they are stored."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any, Final

from recovery.model.canonical import content_hash

CALL_PREFIX: Final = "recovery:call:"
"""The message id of a call or question goes on with TASK:STEP:ITEM."""
FIRST_STEP: Final = 1


class StepKind(StrEnum):
    """What a step does. `call` and `call_all` are the same kind."""

    CALL = "call"
    ASK = "ask"
    ONCE = "once"
    SLEEP = "sleep"


@dataclass(frozen=True, slots=True)
class NewStep:
    """A step that was checked and encoded.

    A call or question has `messages`, a sleep has `seconds`, and `once` has a `name` and a `value` in canonical JSON.
    """

    number: int
    kind: StepKind
    messages: Sequence[Any] = ()
    seconds: float = 0.0
    name: str = ""
    value: str | None = field(default=None, repr=False)

    def contents(self) -> list[str]:
        """Return what each item must have in common with the stored one."""
        return [f"{content_hash(message.payload)}:{message.queue}" for message in self.messages] or [self.name]

    def repeats(self, stored: Sequence[StepItem]) -> bool:
        """Whether this is the step whose items are stored."""
        return [(item.kind, item.content) for item in stored] == [(self.kind, text) for text in self.contents()]


@dataclass(frozen=True, slots=True)
class StepItem:
    """A stored step, or one of its calls. Only a call or question has a `task_id` and a `state`.

    `value` is canonical JSON: a result, the reason of a call that is not done, or the time to wake. It is None while a
    call is open, and if it was left out for its size.
    """

    step: int
    item: int
    kind: str
    content: str
    task_id: str | None = None
    state: str | None = None
    value: str | None = field(default=None, repr=False)

    @property
    def target(self) -> str:
        """The queue that was called, the person who was asked, or the name of the function."""
        return self.content if self.task_id is None else self.content.partition(":")[2]
