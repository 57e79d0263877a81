"""The library's loggers. Unless a program configures logging, their warnings go to standard error."""

import logging
import os
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from typing import Final


def always_enabled_logger(name: str) -> logging.Logger:
    """Return a logger that cannot be disabled.

    By default, `logging.config.dictConfig` and `fileConfig` disable every logger that already exists.
    """
    named_logger = logging.getLogger(name)
    stays_enabled = property(lambda _: False, lambda _, __: None)
    named_logger.__class__ = type(type(named_logger).__name__, (type(named_logger),), {"disabled": stays_enabled})
    return named_logger


logger: Final = always_enabled_logger("recovery")


class _OnlyOnce:
    """Like `functools.cache`, which would let two threads through if they made the first call together."""

    def __init__(self, warn: Callable[[str], None]) -> None:
        self.__wrapped__ = warn
        self._first_calls: dict[str, object] = {}

    def __call__(self, sentence: str) -> None:
        call = object()
        if self._first_calls.setdefault(sentence, call) is call:
            self.__wrapped__(sentence)

    def cache_clear(self) -> None:
        """Forget which warnings have been logged."""
        self._first_calls.clear()


@_OnlyOnce
def warn_once(sentence: str) -> None:
    """Log a warning only the first time that it occurs. A forked child does not repeat its parent's warnings."""
    logger.warning("Warning: %s", sentence)


@cache
def warn_once_in_child(sentence: str) -> None:
    """Print a warning to standard error, once, from a process that a task function has forked."""
    # Logging could hang: if another thread was writing during the fork, that file's buffer stays locked in the child.
    with suppress(AttributeError, OSError, ValueError):  # Standard error may be missing or closed.
        os.write(sys.stderr.fileno(), f"Warning: {sentence}\n".encode())
