"""The warning for what only an earlier release documents."""

from __future__ import annotations

import inspect
import sys
import warnings
from collections.abc import Callable
from contextvars import ContextVar
from functools import wraps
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
    return lambda method: _warning(method, lambda _: warn(f"{method.__name__}()", remedy))


def takes_settle(method: F) -> F:
    """Let a method that claims take the argument `settle`, which has no effect any more."""

    def drop_settle(arguments: dict[str, Any]) -> None:
        if arguments.pop("settle", None) is not None:
            warn("The argument settle", "Leave it out: a claim always updates overdue rows first, if it can.")

    call, signature = _warning(method, drop_settle), inspect.signature(method)
    settle = inspect.Parameter("settle", inspect.Parameter.KEYWORD_ONLY, default=None)
    vars(call)["__signature__"] = signature.replace(parameters=[*signature.parameters.values(), settle])
    return call


def _warning(method: F, check: Callable[[dict[str, Any]], None]) -> F:
    @wraps(method)
    def call(*args: Any, **kwargs: Any) -> Any:
        if not _has_warned.get():
            check(kwargs)
        return method(*args, **kwargs)

    vars(call)["deprecation"] = check
    return cast("F", call)


def warns_like(method: Callable[..., Any], coroutine: F) -> F:
    """Let the coroutine for a method warn in its place. The method runs in a thread, far from the caller's line."""
    check = getattr(method, "deprecation", None)
    if check is None:
        return coroutine

    @wraps(coroutine)
    async def call(*args: Any, **kwargs: Any) -> Any:
        check(kwargs)
        token = _has_warned.set(True)
        try:
            return await coroutine(*args, **kwargs)
        finally:
            _has_warned.reset(token)

    return cast("F", call)
