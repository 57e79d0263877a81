"""The library's loggers. Unless a program configures logging, their warnings go to standard error."""

import logging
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


@cache
def warn_once(sentence: str) -> None:
    """Log a warning only the first time that it occurs. A forked child does not repeat its parent's warnings."""
    logger.warning("Warning: %s", sentence)
