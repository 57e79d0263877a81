"""The warning for what only an earlier release documents."""

from __future__ import annotations

import sys
import warnings
from collections.abc import Callable
from contextvars import ContextVar
from functools import partial, wraps
from types import FrameType
from typing import Any, TypeVar, cast

F = TypeVar("F", bound=Callable[..., Any])
_has_warned = ContextVar("recovery.has_warned", default=False)


def warn(old: str, remedy: str) -> None:
    """Warn at the line of the caller's own program: Python shows and filters warnings by that line."""
    level = 1
    frame: FrameType | None = sys._getframe()
    while frame is not None and frame.f_globals.get("__name__", "").partition(".")[0] in ("recovery", "dataclasses"):
        frame, level = frame.f_back, level + 1
    warnings.warn(f"{old} is deprecated. {remedy}", DeprecationWarning, stacklevel=level)


def deprecated(remedy: str) -> Callable[[F], F]:
    """Let a method warn at each call."""

    def decorate(method: F) -> F:
        warn_of_call = partial(warn, f"{method.__name__}()", remedy)

        @wraps(method)
        def call(*args: Any, **kwargs: Any) -> Any:
            if not _has_warned.get():
                warn_of_call()
            return method(*args, **kwargs)

        vars(call)["deprecation"] = warn_of_call
        return cast("F", call)

    return decorate


def warn_of_settle(settle: object) -> None:
    """Warn if the caller passed `settle` to `claim`, `claim_batch` or `claim_reply`, where it has no effect."""
    if settle is not None:
        warn("The argument settle", "Leave it out: a claim always updates overdue rows first, if it can.")


def warns_like(method: Callable[..., Any], coroutine: F) -> F:
    """Let the coroutine for a method warn in its place. The method runs in a thread, far from the caller's line."""
    warn_of_call = getattr(method, "deprecation", None)
    if warn_of_call is None:
        return coroutine

    @wraps(coroutine)
    async def call(*args: Any, **kwargs: Any) -> Any:
        warn_of_call()
        token = _has_warned.set(True)
        try:
            return await coroutine(*args, **kwargs)
        finally:
            _has_warned.reset(token)

    return cast("F", call)
