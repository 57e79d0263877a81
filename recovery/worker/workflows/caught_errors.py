"""Follows the permanent errors of `once` steps through one run of their handler (clause 11.40)."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from recovery import handlers
from recovery.errors import chain_of, failed_steps
from recovery.model.secrets import Secrets
from recovery.model.workflows.step_facts import Facts
from recovery.worker.workflows.raised_errors import rebuilt_error, stored_error

ASKS_FOR_ANOTHER_RUN: Final = (handlers.Retry, handlers.Later, handlers.Postponed)


class CaughtErrors:
    """The errors that steps have raised in the handler. `permanent` has the classes that the handler declares."""

    def __init__(self, permanent: tuple[type[Exception], ...]) -> None:
        self._permanent: tuple[type[Exception], ...] = (handlers.Permanent, *permanent)
        self._steps: dict[int, tuple[Exception, int]] = {}
        """Each error with its step's number, by the error's id."""
        self._originals: dict[int, Exception] = {}

    def __contains__(self, error: object) -> bool:
        return id(error) in self._steps

    def first_raised(self, error: Exception, number: int, secrets: Secrets) -> tuple[Exception, Facts | None] | None:
        """Return what the handler gets for the error of a step's function, and its stored form if it can have one.

        That is the error of a replay, so that code which a replay would break fails in its first run. Return None if
        the handler may not catch the error.
        """
        if not self._is_permanent(error):
            return None
        try:
            error.__traceback__ = error.__traceback__
        except AttributeError:  # A frozen exception cannot pass through a context manager.
            return None
        self._steps[id(error)] = error, number
        with suppress(Exception):  # Its class may be written in any way.
            stored = stored_error(error, secrets)
            if isinstance(rebuilt := self.replayed(stored, number), type(error)):
                self._originals[id(rebuilt)] = error
                return rebuilt.with_traceback(error.__traceback__), stored
        return error, None

    def original(self, error: BaseException | None) -> BaseException | None:
        """Return the function's own exception if this one stands for it, and otherwise this one."""
        return self._originals.get(id(error), error)

    def replayed(self, stored: Facts, number: int) -> Exception:
        """Rebuild and record a step's stored error. This can raise anything."""
        error = rebuilt_error(stored, self._permanent)
        self._steps[id(error)] = error, number
        return error

    def failed_steps(self, errors: list[BaseException]) -> list[int]:
        """Return the steps, of any kind, that have raised these errors."""
        return [*failed_steps(errors), *(self._steps[id(error)][1] for error in errors if error in self)]

    def step_behind(self, ending: BaseException | None) -> int | None:
        """Return the step whose error a run's exception is, wraps, or replaces with a verdict of its own."""
        errors = chain_of(ending, "__cause__")
        if self._is_permanent(ending) or isinstance(ending, ASKS_FOR_ANOTHER_RUN):
            errors += chain_of(ending, "__context__")
        return next((self._steps[id(error)][1] for error in errors if error in self), None)

    def forget(self) -> None:
        """Drop the errors, because their tracebacks keep the handler's variables alive."""
        self._steps = {}
        self._originals = {}

    def _is_permanent(self, error: BaseException | None) -> bool:
        return isinstance(error, self._permanent) and not isinstance(error, ASKS_FOR_ANOTHER_RUN)
