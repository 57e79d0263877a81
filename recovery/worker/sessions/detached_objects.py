"""Detects lost writes, where a task function changes an ORM object that is in no session.

See contract clause 4.26.
"""

from __future__ import annotations

import weakref
from collections.abc import Iterable
from functools import partial
from typing import TYPE_CHECKING, Any

import sqlalchemy as sa

from recovery.model.encoding.comparison import mapped_objects

if TYPE_CHECKING:
    from sqlalchemy.orm import InstanceState


class DetachedObjects:
    """Tracks ORM objects after a task function closes their session, to detect changes that would never be saved.

    Tracking does not keep unchanged objects in memory.
    """

    def __init__(self) -> None:
        self._states: dict[InstanceState[Any], weakref.ref[Any]] = {}
        self._accepted: dict[InstanceState[Any], tuple[object, list[object]]] = {}
        """Each object whose changes should not be reported as lost, with a snapshot of those changes."""
        self._arguments: list[Any] = []
        self._closed: weakref.WeakSet[InstanceState[Any]] = weakref.WeakSet()
        """The objects whose session was closed. A change to any other causes at most a warning."""

    def add_arguments(self, arguments: object) -> None:
        """Start tracking the ORM objects among a function's arguments. They are copies, and belong to no session."""
        self._arguments = mapped_objects(arguments)
        self._track(self._arguments)

    def changed_argument_class(self) -> str | None:
        """Return the class name of such an argument with unsaved changes, or None if there is none."""
        states = map(sa.inspect, self._arguments)
        return next((state.class_.__name__ for state in states if state.transient and self._is_changed(state)), None)

    def add(self, instances: Iterable[Any]) -> None:
        """Start tracking the objects of a session that is about to be closed."""
        instances = list(instances)
        self._closed.update(map(sa.inspect, instances))
        self._track(instances)

    def _track(self, instances: Iterable[object]) -> None:
        for instance in instances:
            state: Any = sa.inspect(instance)
            self._states[state] = weakref.ref(instance, partial(self._forget_if_unchanged, state))
            self._accept(state)

    def accept_copied(self, instances: Iterable[object]) -> None:
        """Mark the changes to these detached ORM objects as saved, so that they are not reported as lost.

        Call this when the objects are passed to `Session.merge()` or to a bulk save.
        """
        for instance in instances if self._states else ():
            state: Any = sa.inspect(instance)
            self._accept(state)
            # A merge also copies the related objects that it cascades to.
            for _, _, related_state, _ in state.mapper.cascade_iterator("merge", state):
                self._accept(related_state)

    def accept_originals(self, copies: Iterable[Any]) -> None:
        """Avoid reporting a detached object's changes as lost when another session saves them through `merge()`.

        `copies` are the objects that the other session is flushing.
        """
        by_key = {sa.inspect(copy).key: sa.inspect(copy) for copy in copies} if self._states else {}
        for state in self._states.copy() if by_key else ():
            if state.key in by_key and state.object is not None and _has_changes_of(by_key[state.key], state):
                self._accept(state)

    def accept_all(self) -> None:
        """Do not report the detached objects' current changes as lost: the task function rolled back on purpose."""
        for state in self._states.copy():
            self._accept(state)

    def changed_class(self) -> str | None:
        """Return the class name of a detached ORM object with unsaved changes, or None if there is none."""
        return next((state.class_.__name__ for state in self._states.copy() if self._has_lost_change(state)), None)

    def _accept(self, state: InstanceState[Any]) -> None:
        if (instance := state.object) is None:
            self._states.pop(state, None)
        elif state.modified and state in self._states:
            self._accepted[state] = instance, _changes_of(state)

    def _has_lost_change(self, state: InstanceState[Any]) -> bool:
        return state in self._closed and state.detached and not state.was_deleted and self._is_changed(state)

    def _is_changed(self, state: InstanceState[Any]) -> bool:
        return state.modified and (state not in self._accepted or self._accepted[state][1] != _changes_of(state))

    def _forget_if_unchanged(self, state: InstanceState[Any], _reference: object) -> None:
        if not state.modified:
            self._states.pop(state, None)


def _has_changes_of(copy: InstanceState[Any], original: InstanceState[Any]) -> bool:
    """Whether a merged copy of an ORM object contains all changes that were made to the original."""
    changed = [attribute.key for attribute in original.attrs if attribute.history.has_changes()]
    columns = [key for key in changed if key in original.mapper.column_attrs]
    # Compare columns by value. A relationship only has to be modified in both objects, because the copy's related
    # objects are copies too.
    has_values = [copy.dict.get(key) for key in columns] == [original.dict.get(key) for key in columns]
    return has_values and all(copy.attrs[key].history.has_changes() for key in changed if key not in columns)


def _changes_of(state: InstanceState[Any]) -> list[object]:
    return [(attribute.key, history) for attribute in state.attrs if (history := attribute.history).has_changes()]
