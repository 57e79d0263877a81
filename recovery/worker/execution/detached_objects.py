"""Finds changes to objects that are no longer in a task's session, and so would not be stored (clause 4.26)."""

from __future__ import annotations

import weakref
from collections.abc import Iterable
from functools import partial
from typing import TYPE_CHECKING, Any

import sqlalchemy as sa

if TYPE_CHECKING:
    from sqlalchemy.orm import InstanceState


class DetachedObjects:
    """The ORM objects that a `close()` has detached. Only their states are kept, so the objects can be freed."""

    def __init__(self) -> None:
        self._states: dict[InstanceState[Any], weakref.ref[Any]] = {}

    def add(self, instances: Iterable[object]) -> None:
        """Watch the unchanged objects of a session that is about to be closed."""
        for instance in instances:
            state: Any = sa.inspect(instance)
            if not state.modified:
                self._states[state] = weakref.ref(instance, partial(self._forget_if_unchanged, state))

    def forget_merged(self, instance: object) -> None:
        """Stop watching an object whose changes `merge` has copied into a session, and those that it cascades to."""
        state: Any = sa.inspect(instance)
        self._states.pop(state, None)
        for _, _, related_state, _ in state.mapper.cascade_iterator("merge", state) if self._states else ():
            self._states.pop(related_state, None)

    def forget_changed(self) -> None:
        """Stop watching the objects whose changes the function has discarded on purpose."""
        for state in self._changed():
            self._states.pop(state, None)

    def changed_class(self) -> str | None:
        """Return the class name of an object that was changed and is still detached, if there is one."""
        return next((state.class_.__name__ for state in self._changed()), None)

    def _changed(self) -> list[InstanceState[Any]]:
        return [state for state in self._states.copy() if state.modified and state.detached and not state.was_deleted]

    def _forget_if_unchanged(self, state: InstanceState[Any], _reference: object) -> None:
        if not state.modified:
            self._states.pop(state, None)
