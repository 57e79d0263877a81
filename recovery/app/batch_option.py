"""Checks for `@app.task(batch=...)`, which lets a worker run many tasks in one call (clause 4.41)."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from inspect import Parameter
from typing import Annotated, Any, Final, get_args, get_origin

from recovery.app.task_functions import TaskFunction
from recovery.errors import Misconfigured
from recovery.model.encoding.annotations import encryption_marks, evaluated
from recovery.model.validation import checked_int

BATCH_ITEMS_MAX: Final = 1_000
CONFLICTS: Final = {
    "max_attempts=1": "A task may have to run again because of another in its call. Allow at least 2 attempts.",
    "claim=True": "One call has many claims. Put what the function needs, such as an id, into the items of its list.",
    "steps=True": "Steps belong to one task. Take them in a workflow that sends its calls to this function.",
    "approval=": "An approval is for one task. Ask for it in a workflow that then calls this function.",
    "a schedule": "A schedule sends no list. Schedule another function that sends tasks to this one.",
}
NEEDS_LIST: Final = (
    "{name} has batch=, so the first parameter that a sender passes must be a list, as in order_ids: list[int]. To "
    "send one item, pass a list of one."
)


def check_batch_options(size: int, uses: Mapping[str, bool]) -> None:
    """Raise Misconfigured for a wrong size, or if the function uses one of the `CONFLICTS`."""
    checked_int(size, "batch", 2, BATCH_ITEMS_MAX, Misconfigured)
    for option, remedy in CONFLICTS.items():
        if uses[option]:
            raise Misconfigured(f"batch= cannot be combined with {option}. {remedy}")


def list_parameter(function: TaskFunction[..., ..., Any]) -> str:
    """Return the name of the parameter whose lists a worker joins. Raises Misconfigured if it is not a list."""
    first = next(iter(function._signature.parameters.values()), None)
    if first is None or first.kind in (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD):
        raise Misconfigured(NEEDS_LIST.format(name=function.name))
    kind = Any
    with suppress(Misconfigured):  # The type of the items may be defined later. The worker checks again.
        kind = evaluated(first.annotation, function.function)
    if get_origin(kind) is Annotated:
        if encryption_marks(get_args(kind)[1:]):
            raise Misconfigured(
                f"{function.name} has batch=, so a worker must be able to join its lists. Encrypt the items instead of "
                "the whole list: list[Annotated[Item, Encrypted(keys)]]"
            )
        kind = get_args(kind)[0]
    if kind is not Any and (get_origin(kind) or kind) is not list:
        raise Misconfigured(NEEDS_LIST.format(name=function.name))
    return first.name


def shared_queue_error(name: str, queue: str) -> Misconfigured:
    """Return the error for a function with `batch=` that would share its queue with another function."""
    return Misconfigured(
        f"{name} has batch=, so it cannot share the queue {queue!r} with another function: a worker claims many tasks "
        f"at once for it. Give it a queue of its own: @app.task(queue={name!r}, batch=...)"
    )
