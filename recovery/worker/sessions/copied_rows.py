"""Detects a lost change to an ORM object that is in no session (clause 4.26(d) and (e))."""

from __future__ import annotations

import weakref
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from operator import is_
from typing import TYPE_CHECKING, Any, Final

import sqlalchemy as sa

from recovery.model.encoding.annotations import PASS_THE_ID

if TYPE_CHECKING:
    from sqlalchemy.orm import InstanceState

CHANGED_COPY: Final = (
    "a function with session=True changed an argument of the class {kind}. That object is a copy and is not in the "
    f"session, so the worker cannot store the change. {PASS_THE_ID}"
)
DETACHED: Final = (
    "a function with session=True changed an object ({kind}) after its session was closed, so the worker cannot store "
    "the change. Call session.add() on the object, or load it in the session that the function receives"
)


class CopiedRows:
    """The ORM objects among a function's arguments, and those that the end of an inner scope has detached."""

    def __init__(self) -> None:
        self._arguments: dict[InstanceState[Any], tuple[object, dict[str, object]]] = {}
        """Each argument, with a snapshot of its attributes."""
        self._detached: dict[object, dict[InstanceState[Any], weakref.ref[Any]]] = {}
        """The detached objects, by identity key. Unchanged ones are not kept in memory."""

    def add_arguments(self, rows: Iterable[Any]) -> None:
        """Start tracking these arguments, or take their changes so far as saved."""
        self._arguments |= {sa.inspect(row): (row, vars(row).copy()) for row in rows}

    def add_detached(self, rows: Iterable[Any]) -> None:
        """Start tracking the objects of a session that is about to be closed."""
        for row in rows:
            if not (state := sa.inspect(row)).modified:
                reference = weakref.ref(row, partial(self._forget_if_unchanged, state))
                self._detached.setdefault(state.key, {})[state] = reference

    def notice_update(self, key: object) -> None:
        """Record that a session stores this row, as it does after a `merge` of a detached object."""
        for state in [state for state in self._detached.get(key, ()) if state.modified]:
            del self._detached[key][state]

    def lost_change(self) -> str | None:
        """Describe a change that nothing will store, or return None if there is none."""
        for state, (row, before) in self._arguments.items():
            if state.transient and was_assigned_since(row, before):
                return CHANGED_COPY.format(kind=type(row).__name__)
        for states in list(self._detached.values()):
            for state in list(states):
                if state.modified and state.detached and not state.was_deleted and _has_net_change(state):
                    return DETACHED.format(kind=state.class_.__name__)
        return None

    def accept_all(self) -> None:
        """Do not report the changes so far, because the function has rolled back on purpose."""
        self._arguments.clear()
        for key in list(self._detached):
            self.notice_update(key)

    def copy_one(self, merge: Callable[..., Any], instance: object, **options: Any) -> Any:
        """Call `Session.merge`, which saves an object's changes so far."""
        merged = merge(instance, **options)
        self._accept([instance])
        return merged

    def copy_all(self, copy: Callable[..., Any], *args: Any, **options: Any) -> Any:
        """Call a method that saves the changes of several objects."""
        instances = list(args[0] if args else options.pop("objects" if "objects" in options else "instances"))
        copies = copy(instances, *args[1:], **options)
        self._accept(instances)
        return copies

    def _accept(self, instances: Iterable[Any]) -> None:
        for state in map(sa.inspect, instances):
            # A merge also copies the related objects that it cascades to.
            for each in (state, *(related for _, _, related, _ in state.mapper.cascade_iterator("merge", state))):
                self.notice_update(each.key)
                if each in self._arguments:
                    self.add_arguments([each.object])

    def _forget_if_unchanged(self, state: InstanceState[Any], _reference: object) -> None:
        if not state.modified and (states := self._detached.get(state.key)) is not None:
            states.pop(state, None)
            if not states:
                self._detached.pop(state.key, None)


def _has_net_change(state: InstanceState[Any]) -> bool:
    return (row := state.object) is None or was_assigned_since(row, {})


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
