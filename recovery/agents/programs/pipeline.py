"""`recovery work --then`: the result of a program or an agent becomes the next task."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from recovery.errors import Misconfigured
from recovery.handlers import Finish
from recovery.model.messages import Claim, Message
from recovery.model.validation import checked_names
from recovery.queue import Queue

Program = Callable[[Any, Claim], Any]


def handing_on(queue: Queue, program: Program, then: Sequence[str]) -> Program:
    """Return a handler that sends each result to the queues `then`, in the transaction that stores it."""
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
    """A payload is an object. A text gets the form that `recovery send` gives it."""
    if isinstance(result, dict):
        return result
    return {"prompt": result} if isinstance(result, str) else {"result": result}
