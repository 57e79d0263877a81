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
    """The ORM objects that a `close()` has detached. Unchanged ones are not kept alive."""

    def __init__(self) -> None:
        self._states: dict[InstanceState[Any], weakref.ref[Any]] = {}
        self._accepted: dict[InstanceState[Any], tuple[object, list[object]]] = {}
        """Each object whose changes so far are accounted for, with those changes."""

    def add(self, instances: Iterable[object]) -> None:
        """Watch for further changes to the objects of a session that is about to be closed."""
        for instance in instances:
            state: Any = sa.inspect(instance)
            self._states[state] = weakref.ref(instance, partial(self._forget_if_unchanged, state))
            self._accept(state)

    def accept_copied(self, instances: Iterable[object]) -> None:
        """Accept the changes that `merge` or a bulk save has copied, also of the objects that it cascades to."""
        for instance in instances if self._states else ():
            state: Any = sa.inspect(instance)
            self._accept(state)
            for _, _, related_state, _ in state.mapper.cascade_iterator("merge", state):
                self._accept(related_state)

    def accept_originals(self, copies: Iterable[Any]) -> None:
        """Accept the changes of each object that another session has just stored through a copy."""
        by_key = {sa.inspect(copy).key: sa.inspect(copy) for copy in copies} if self._states else {}
        for state in self._states.copy() if by_key else ():
            if state.key in by_key and state.object is not None and _has_changes_of(by_key[state.key], state):
                self._accept(state)

    def accept_all(self) -> None:
        """Accept all changes so far, which the function has discarded on purpose."""
        for state in self._states.copy():
            self._accept(state)

    def changed_class(self) -> str | None:
        """Return the class name of an object that was changed and is still detached, if there is one."""
        return next((state.class_.__name__ for state in self._states.copy() if self._has_lost_change(state)), None)

    def _accept(self, state: InstanceState[Any]) -> None:
        if (instance := state.object) is None:
            self._states.pop(state, None)
        elif state.modified and state in self._states:
            self._accepted[state] = instance, _changes_of(state)

    def _has_lost_change(self, state: InstanceState[Any]) -> bool:
        if not state.modified or not state.detached or state.was_deleted:
            return False
        return state not in self._accepted or self._accepted[state][1] != _changes_of(state)

    def _forget_if_unchanged(self, state: InstanceState[Any], _reference: object) -> None:
        if not state.modified:
            self._states.pop(state, None)


def _has_changes_of(copy: InstanceState[Any], original: InstanceState[Any]) -> bool:
    """Columns are compared by value. A relationship holds copies too, so it only has to be changed in both."""
    changed = [attribute.key for attribute in original.attrs if attribute.history.has_changes()]
    columns = [key for key in changed if key in original.mapper.column_attrs]
    has_values = [copy.dict.get(key) for key in columns] == [original.dict.get(key) for key in columns]
    return has_values and all(copy.attrs[key].history.has_changes() for key in changed if key not in columns)


def _changes_of(state: InstanceState[Any]) -> list[object]:
    return [(attribute.key, history) for attribute in state.attrs if (history := attribute.history).has_changes()]
