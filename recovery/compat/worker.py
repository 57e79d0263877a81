"""Methods and attributes that `Worker` and `Loop` exposed up to release 0.1.0 (schema 0011)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Generic, TypeVar

T = TypeVar("T")


class _StateAttribute(Generic[T]):
    """A descriptor that forwards a deprecated `Worker` attribute to the worker's `execution_state` object."""

    def __set_name__(self, _: type, name: str) -> None:
        self._name = name

    def __get__(self, worker: Any, _: type | None = None) -> T:
        value: Any = self if worker is None else getattr(worker.execution_state, self._name)
        return value  # type: ignore[no-any-return]

    def __set__(self, worker: Any, value: T) -> None:
        setattr(worker.execution_state, self._name, value)


class FormerLoopMethods:
    """A mixin that adds the method names of earlier releases to `Loop`."""

    def missed(self: Any, error: Exception) -> None:
        self.connection_lost(error)

    def heard(self: Any) -> None:
        self.connection_restored()

    def note(self) -> None:
        """Do nothing. `Worker` overrides this deprecated method to record that it is still alive."""


class FormerWorkerMethods:
    """A mixin that adds the methods and attributes of earlier releases to `Worker`.

    Old code can call any of them, but overriding a method has an effect only for `may_claim` and `has_open`.
    """

    execution_state: Any
    owner = _StateAttribute[str]()
    stopping = _StateAttribute[bool]()
    stopping_since = _StateAttribute[float]()
    is_retiring = _StateAttribute[bool]()
    gap_ended_at = _StateAttribute[float]()

    def _install_overrides(self) -> None:
        for name in ("may_claim", "has_open"):
            if getattr(type(self), name) is not getattr(FormerWorkerMethods, name):
                setattr(self.execution_state, name, getattr(self, name))

    def retire(self) -> None:
        self.execution_state.retire()

    def abort(self, error: Exception) -> None:
        self.execution_state.abort(error)

    def is_stopping(self) -> bool:
        return self.stopping

    def is_past_grace(self) -> bool:
        return bool(self.execution_state.is_past_grace())

    def may_claim(self) -> bool:
        return bool(type(self.execution_state).may_claim(self.execution_state))

    def has_open(self) -> bool:
        return bool(type(self.execution_state).has_open(self.execution_state))

    def now(self) -> float:
        return float(self.execution_state.now())

    def notice_gap(self, expected_seconds: float) -> None:
        self.execution_state.notice_gap(expected_seconds)

    def after_gap(self, seconds: float) -> None:
        self.execution_state.after_gap(seconds)

    def pause(self, seconds: float = 1.0) -> None:
        self.execution_state.pause(seconds)

    def pause_until_work(self) -> None:
        self.execution_state.pause()

    def pause_after(self, error: Exception) -> None:
        self.execution_state.pause_after(error)

    def missed(self, error: Exception) -> None:
        self.execution_state.connection_lost(error)

    def heard(self) -> None:
        self.execution_state.connection_restored()

    def note(self: Any) -> None:
        self._heartbeat.send_if_due()

    def note_soon(self: Any) -> None:
        self._heartbeat.request_heartbeat()

    def report_all(self: Any, outcomes: Sequence[Any]) -> None:
        self._observers().report_all(outcomes)
