"""The warning for what only an earlier release documents."""

from __future__ import annotations

import inspect
import sys
import warnings
from collections.abc import Callable
from functools import wraps
from types import FrameType
from typing import Any, TypeVar, cast

F = TypeVar("F", bound=Callable[..., Any])


def warn(old: str, remedy: str) -> None:
    """Warn at the line of the caller's own program: Python shows and filters warnings by that line."""
    level = 1
    frame: FrameType | None = sys._getframe()
    while frame is not None and frame.f_globals.get("__name__", "").partition(".")[0] == "recovery":
        frame, level = frame.f_back, level + 1
    warnings.warn(f"{old} is deprecated. {remedy}", DeprecationWarning, stacklevel=level)


def takes_settle(method: F) -> F:
    """Let a method that claims take the argument `settle`, which has no effect any more."""

    @wraps(method)
    def call(*args: Any, settle: bool | None = None, **kwargs: Any) -> Any:
        if settle is not None:
            warn("The argument settle", "Leave it out: a claim always updates overdue rows first, if it can.")
        return method(*args, **kwargs)

    signature = inspect.signature(method)
    settle = inspect.Parameter("settle", inspect.Parameter.KEYWORD_ONLY, default=None)
    vars(call)["__signature__"] = signature.replace(parameters=[*signature.parameters.values(), settle])
    return cast("F", call)
