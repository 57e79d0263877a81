"""Adapts handlers that were written for earlier releases to the current calling convention."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from recovery.compat.deprecation import warn
from recovery.errors import Misconfigured
from recovery.model.encoding.annotations import signature_of


def current_handler(handler: Callable[..., Any]) -> Callable[..., Any]:
    """Adapt a handler that was written for an earlier release. Other handlers are returned unchanged.

    Earlier releases accepted a class instead of an instance, and a function that takes only `claim`.
    """
    if isinstance(handler, type) and any("__call__" in vars(base) for base in handler.__mro__):
        warn("A class as a handler", "Pass an instance instead.")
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
