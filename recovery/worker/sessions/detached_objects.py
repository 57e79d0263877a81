"""Detects lost writes, where a task function changes an ORM object that is in no session.

See contract clause 4.26.
"""

from __future__ import annotations

import weakref
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from operator import is_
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
        self._arguments: dict[InstanceState[Any], tuple[object, dict[str, object]]] = {}
        """Each ORM object among the function's arguments, with a snapshot of its attributes."""

    def add_arguments(self, arguments: object) -> None:
        """Start tracking the ORM objects among a function's arguments. They are copies, and belong to no session."""
        self._arguments = {sa.inspect(row): (row, vars(row).copy()) for row in mapped_objects(arguments)}

    def changed_argument_class(self) -> str | None:
        """Return the class name of such an argument with unsaved changes, or None if there is none."""
        unsaved = (snapshot for state, snapshot in self._arguments.items() if state.transient)
        return next((type(row).__name__ for row, before in unsaved if was_assigned_since(row, before)), None)

    def add(self, instances: Iterable[object]) -> None:
        """Start tracking the objects of a session that is about to be closed."""
        for instance in instances:
            state: Any = sa.inspect(instance)
            self._states[state] = weakref.ref(instance, partial(self._forget_if_unchanged, state))
            self._accept(state)

    def accept_copied(self, instances: Iterable[object]) -> None:
        """Mark the changes to these detached ORM objects as saved, so that they are not reported as lost.

        Call this when the objects are passed to `Session.merge()` or to a bulk save.
        """
        for instance in instances if self._states or self._arguments else ():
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
        self._arguments.clear()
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
        elif state in self._arguments:
            self._arguments[state] = instance, vars(instance).copy()

    def _has_lost_change(self, state: InstanceState[Any]) -> bool:
        if not state.modified or not state.detached or state.was_deleted:
            return False
        return state not in self._accepted or self._accepted[state][1] != _changes_of(state)

    def _forget_if_unchanged(self, state: InstanceState[Any], _reference: object) -> None:
        if not state.modified:
            self._states.pop(state, None)


def was_assigned_since(row: Any, before: dict[str, object]) -> bool:
    """Return whether an ORM object has an unflushed change that this copy of its `vars` lacks. Nothing is loaded."""
    values = vars(row)
    if len(values) == len(before) and all(map(is_, values.values(), before.values())):
        return False
    state = sa.inspect(row)
    assigned = set(state.mapper.attrs.keys()) - state.unmodified
    names = (name for name in assigned if not before or before.get(name, ...) is not values.get(name, ...))
    with suppress(Exception):  # SQLAlchemy compares the old value with the new, which runs the code of their type.
        return any(state.attrs[name].history.has_changes() for name in names)
    return True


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
