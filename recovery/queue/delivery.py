"""One delivery (clause 7.14): call the receiver, decide what confirms a reply, and store the outcome."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any, Final

from recovery.errors import (
    Busy,
    InvalidEnvelope,
    Misconfigured,
    PayloadCollision,
    RecoveryError,
    Unauthorized,
    Unavailable,
)
from recovery.model.messages import Delivery, Dispatched, Duration, Receipt, as_seconds
from recovery.model.validation import safe_text
from recovery.storage.backends import is_database_error

PERMANENT: Final = (PayloadCollision, InvalidEnvelope, Unauthorized)
"""Errors of a receiver that would refuse the same reply again."""
ABSENT: Final = (Unavailable, Busy, ConnectionRefusedError)
"""Errors of a receiver that has not seen the reply."""
OTHER_DRIVERS: Final = frozenset({"apsw", "asyncpg", "psycopg2", "pymongo", "pymysql"})
DRIVER_ERRORS: Final = frozenset({"DatabaseError", "InterfaceError"})
"""The names that PEP 249 gives to the errors of every driver."""


class NotAccepted(RecoveryError):
    """The receiver has not confirmed a reply. It may have asked for a `delay` in seconds before the next request."""

    def __init__(self, sentence: str, delay: Duration = 0.0) -> None:
        super().__init__(sentence)
        self.delay = as_seconds(delay)


@dataclass(frozen=True, slots=True)
class Outcome:
    """What `settle` stores. `duplicate` says that the receiver already had the reply."""

    delivered: bool
    duplicate: bool = False
    permanent: bool = False
    reached: bool = True
    error: str | None = field(default=None, repr=False)
    delay: float = 0.0

    def settled(self) -> dict[str, Any]:
        """Return the arguments for `settle`."""
        names = ("delivered", "permanent", "reached", "error")
        return {name: getattr(self, name) for name in names} | ({"delay": self.delay} if self.delay else {})


class DeliveryAttempt:
    """The delivery of a claimed reply: `call` the receiver, then `settle`.

    The `stored_errors` of a receiver become the outcome. Any other is raised, and the lease then expires.
    """

    outcome: Outcome
    """Set by `call` and `call_async`."""

    def __init__(self, claimed: Delivery, stored_errors: tuple[type[BaseException], ...] = (Exception,)) -> None:
        self._claimed = claimed
        self._stored_errors = stored_errors

    def call(self, receiver: Any) -> None:
        """Give the reply to a receiver."""
        with self._storing_errors():
            answer = receiver.accept(self._claimed.reply_id, self._claimed.payload)
            self.outcome = outcome_of_answer(answer, self._claimed)

    async def call_async(self, receiver: Any) -> None:
        """Give the reply to a receiver whose `accept` is a coroutine function."""
        with self._storing_errors():
            answer = await receiver.accept(self._claimed.reply_id, self._claimed.payload)
            self.outcome = outcome_of_answer(answer, self._claimed)

    def settle(self, settle: Callable[..., str]) -> Dispatched:
        """Store the outcome with a queue's `settle`, and raise what that raises."""
        state = settle(self._claimed, **self.outcome.settled())
        return Dispatched(self._claimed.reply_id, state, self.outcome.duplicate)

    @contextmanager
    def _storing_errors(self) -> Iterator[None]:
        try:
            yield
        except self._stored_errors as error:
            self.outcome = outcome_of_error(error)


def check_receiver(receiver: Any, *, may_be_async: bool = False) -> bool:
    """Return whether `accept` is a coroutine function. Raises Misconfigured for a receiver that cannot be called."""
    accept = getattr(receiver, "accept", None)
    if not callable(accept):
        raise Misconfigured("A receiver needs a method accept(reply_id, payload) that returns a Receipt.")
    is_async = inspect.iscoroutinefunction(accept)
    if is_async and not may_be_async:
        raise Misconfigured("The receiver is asynchronous. Use an AsyncQueue.")
    return is_async


def outcome_of_answer(answer: object, delivery: Delivery) -> Outcome:
    """Return the outcome when `accept` has returned. Only the expected receipt confirms a reply."""
    if inspect.isawaitable(answer):
        if inspect.iscoroutine(answer):
            answer.close()
        return Outcome(delivered=False, error="accept returned an awaitable; write it as async def, for an AsyncQueue")
    if isinstance(answer, Receipt) and (answer.ack, answer.reply_id) == ("stored", delivery.reply_id):
        return Outcome(delivered=True, duplicate=answer.duplicate is True)
    return Outcome(delivered=False, error="the receiver did not return the expected Receipt")


def outcome_of_error(error: BaseException) -> Outcome:
    """Return the outcome when `accept` has raised."""
    if isinstance(error, NotAccepted):
        return Outcome(delivered=False, error=printable_error(error), delay=error.delay)
    reached = not isinstance(error, ABSENT)
    return Outcome(
        delivered=False, permanent=isinstance(error, PERMANENT), reached=reached, error=printable_error(error)
    )


def printable_error(error: BaseException) -> str:
    """Return what may be stored of an error. The text of a database's error can contain rows, so it is left out."""
    name = type(error).__name__
    if any(_is_from_database(cause) for cause in _with_causes(error)):
        return error.default_sentence() if isinstance(error, RecoveryError) else f"{name} from a database"
    return safe_text(error if isinstance(error, RecoveryError) else f"{name}: {safe_text(error)}")


def _with_causes(error: BaseException) -> Iterator[BaseException]:
    """Yield an error and everything that it came from: a wrapper often repeats the text."""
    seen: set[int] = set()
    waiting: list[BaseException | None] = [error]
    while waiting:
        current = waiting.pop()
        if current is not None and id(current) not in seen:
            seen.add(id(current))
            yield current
            waiting += [current.__cause__, current.__context__]
            waiting += current.exceptions if isinstance(current, BaseExceptionGroup) else ()


def _is_from_database(error: BaseException) -> bool:
    bases = type(error).__mro__
    packages = {base.__module__.partition(".")[0] for base in bases}
    return is_database_error(error) or bool(
        packages & OTHER_DRIVERS or {base.__name__ for base in bases} & DRIVER_ERRORS
    )
