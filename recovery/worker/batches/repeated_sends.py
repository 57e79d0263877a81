"""Recognizes the messages that the parts of a split call send again (clause 4.42)."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import fields, replace
from itertools import filterfalse
from operator import attrgetter
from typing import Final

from recovery.model.inputs.new_messages import NewMessage

OF_ONE_SEND: Final = ("task_id", "message_id", "fingerprint", "identity", "traceparent")
"""The fields that can differ between two sends of the same message."""
_content_of: Final = attrgetter(*(each.name for each in fields(NewMessage) if each.name not in OF_ONE_SEND))


class RepeatedSends:
    """The messages with a generated id that one call of a function with `batch=` has sent. Any thread may send."""

    def __init__(self, failed: RepeatedSends | None = None) -> None:
        self._unmatched: dict[object, deque[NewMessage]] = {} if failed is None else failed._unmatched
        """What the failed calls of this split have sent, and no other call has sent again. All its calls share this."""
        self._sent: list[tuple[object, NewMessage]] = []

    def to_store(self, message: NewMessage) -> NewMessage:
        """Return the message, or else an equal one that a failed call has sent, whose id makes it a duplicate."""
        if not message.has_random_id:
            return message
        content = _content_of(message)
        with suppress(KeyError, IndexError):
            message = replace(self._unmatched[content].popleft(), has_random_id=False)
        self._sent.append((content, message))
        return message

    def forget(self, is_cancelled: Callable[[NewMessage], bool]) -> None:
        """Forget the messages that a cancel has ended, so that an equal one is sent anew."""
        self._sent = [(content, message) for content, message in self._sent if not is_cancelled(message)]
        for content, messages in list(self._unmatched.items()):
            self._unmatched[content] = deque(filterfalse(is_cancelled, messages))

    def notice_split(self) -> None:
        """Record that the call has failed, so that its parts will send its messages again."""
        for content, message in reversed(self._sent):
            self._unmatched.setdefault(content, deque()).appendleft(message)
        self._sent = []
