"""Warnings about how the library is set up. Unless a program configures logging, they go to standard error."""

import logging
from functools import cache


@cache
def warn_once(sentence: str) -> None:
    """Log a warning, once in a process and its forks."""
    logging.getLogger("recovery").warning("Warning: %s", sentence)
