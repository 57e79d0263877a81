"""Matches what a function with `batch=` has returned to its items (clause 4.41)."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from itertools import islice
from operator import is_not
from typing import Any, Final

from recovery.errors import InvalidEnvelope
from recovery.storage.log import warn_once
from recovery.worker import endings
from recovery.worker.execution.attempt import Attempt

WRONG_RESULT: Final = (
    "{name} has batch=, so it must return None, or a dict or a list with one value for each item. It returned "
    "{returned}."
)
MISSING: Final = object()
"""The value of an item that a merged call's dict lacks."""
REORDERED: Final = (
    "{name} reordered its list of items, so its results cannot be matched to their tasks, which now run one by one. "
    "Sort a copy with sorted(), or return a dict from item to result."
)


def values_of(call: Attempt, result: Any) -> list[Any] | None:
    """Return one value for each item, in the order of the items, or None for None. Raises InvalidEnvelope."""
    if result is None:
        return None
    if isinstance(result, Mapping) and call.code.items is not None:
        return _in_order(call, result)
    if not isinstance(result, list):
        hint = ", so call its tolist()" if hasattr(result, "tolist") else ""
        if isinstance(result, BaseException):
            hint = ", so raise that instead. A session with batch= cannot be committed with a failure"
        raise _wrong_result(call, f"an object of type {type(result).__name__}{hint}")
    if call.item_count not in (None, len(result)):
        raise _wrong_result(call, f"a list of {len(result)} for a list of {call.item_count}")
    if call.is_merged and _is_reordered(call.code.items or (), call.code.original_items):
        warn_once(REORDERED.format(name=call.callee.name))
        raise InvalidEnvelope(REORDERED.format(name=call.callee.name), field="result")
    return result


def parts_of(call: Attempt, values: Sequence[Any]) -> list[list[Any]]:
    """Divide the values of a call's items among its tasks."""
    remaining = iter(values)
    return [list(islice(remaining, member.item_count or 0)) for member in call.members]


def lacks_items(values: Sequence[Any] | None) -> bool:
    """Return whether any of these values is `MISSING`."""
    return any(value is MISSING for value in values or ())


def errors_in(values: Sequence[Any] | None) -> list[BaseException]:
    """Return the exceptions among these values."""
    return [value for value in values or () if isinstance(value, BaseException)]


def error_of_call(call: Attempt, result: Any) -> BaseException | None:
    """Return the exception among a result's values that counts as raised by the whole call, if there is one."""
    with suppress(InvalidEnvelope):  # A wrong result is refused later.
        if errors := errors_in(values_of(call, result)):
            permanent = call.callee.permanent
            has_all_failed = len(errors) == call.item_count and all(
                endings.may_be_outage(error, permanent) or endings.is_postponement(error) for error in errors
            )
            # A session's writes cannot be told apart by item.
            if has_all_failed or not call.is_merged or call.callee.new_session is not None:
                return errors[0]
    return None


def _in_order(call: Attempt, result: Mapping[Any, Any]) -> list[Any]:
    items = call.code.original_items
    try:
        missing = sum(item not in result for item in items)
    except TypeError:
        raise _wrong_result(call, "a dict, but its items are not hashable, so it needs a list") from None
    # A defaultdict or a Counter fills its gaps, unless it has other keys, which may be meant for those items.
    has_defaults = hasattr(result, "__missing__") and result.keys() <= set(items)
    if has_defaults or not missing:
        return [result[item] for item in items]
    if call.callee.new_session is None and not hasattr(result, "__missing__"):
        values = [result.get(item, MISSING) for item in items]
        if any(part and not (lacks_items(part) or errors_in(part)) for part in parts_of(call, values)):
            return values
    raise _wrong_result(call, f"a dict that lacks {missing} of {len(items)} items; its keys must be the items")


def _is_reordered(items: Sequence[Any], before: Sequence[Any]) -> bool:
    has_moved = len(items) == len(before) and any(map(is_not, items, before))
    return has_moved and set(map(id, items)) == set(map(id, before))


def _wrong_result(call: Attempt, returned: str) -> InvalidEnvelope:
    return InvalidEnvelope(WRONG_RESULT.format(name=call.callee.name, returned=returned), field="result")
