"""The library's loggers. Unless a program configures logging, their warnings go to standard error."""

import logging
from functools import cache
from typing import Final


def lasting_logger(name: str) -> logging.Logger:
    """Return a logger that stays enabled. By default, `dictConfig` and `fileConfig` disable all that exist already."""
    named = logging.getLogger(name)
    stays_enabled = property(lambda _: False, lambda _, __: None)
    named.__class__ = type(type(named).__name__, (type(named),), {"disabled": stays_enabled})
    return named


logger: Final = lasting_logger("recovery")


@cache
def warn_once(sentence: str) -> None:
    """Log a warning, once in a process and its forks."""
    logger.warning("Warning: %s", sentence)
