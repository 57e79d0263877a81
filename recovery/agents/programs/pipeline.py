"""Implement `recovery work --then QUEUE`, which sends each result of a program or an agent to QUEUE as a new task."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from recovery.errors import Misconfigured
from recovery.handlers import Finish
from recovery.model.messages import Claim, Message
from recovery.model.validation import checked_names
from recovery.queue import Queue

Program = Callable[[Any, Claim], Any]


def forward_results(queue: Queue, program: Program, then: Sequence[str]) -> Program:
    """Wrap a handler so that each result is also sent as a new task to every `--then` queue.

    The new tasks are sent in the same transaction that stores the result.
    """
    if queue.settings.principal is None:
        raise Misconfigured("To forward results, the worker needs a name: --as NAME.")
    names = checked_names(list(dict.fromkeys(then)), "--then")
    queue.runtime.check_may_send(names)

    def handle(payload: Any, claim: Claim) -> Finish:
        result = program(payload, claim)
        return Finish(result, [Message(name, payload_of(result)) for name in names])

    vars(handle)["runs_program"] = True
    return handle


def payload_of(result: Any) -> dict[str, Any]:
    """Convert a result to a task payload, which must be a JSON object.

    A string becomes `{"prompt": ...}`, as with `recovery send`. Any other non-object becomes `{"result": ...}`.
    """
    if isinstance(result, dict):
        return result
    return {"prompt": result} if isinstance(result, str) else {"result": result}
