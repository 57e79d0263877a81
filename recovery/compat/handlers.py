"""How handlers of earlier releases are called, and what they expect of their `claim`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from recovery.compat.deprecation import warn
from recovery.errors import Misconfigured
from recovery.model.encoding.annotations import signature_of


def current_handler(handler: Callable[..., Any]) -> Callable[..., Any]:
    """Return a function of the payload for a class or for a function of `claim` alone. Any other stays as it is."""
    if isinstance(handler, type) and any("__call__" in vars(base) for base in handler.__mro__):
        warn("A class as a handler", "Name an instance of it.")
        try:
            handler = handler()
        except Exception as error:
            raise Misconfigured(f"The handler's class cannot be instantiated: {type(error).__name__}.") from error
    try:
        first = next(iter(signature_of(handler).parameters), None)
    except (TypeError, ValueError):
        return handler
    if first != "claim":
        return handler
    warn("A handler that takes only the claim", "Write handler(payload, claim).")
    return lambda _payload, claim: handler(claim=claim)
