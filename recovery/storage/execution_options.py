"""Keep a caller's execution options from changing how the library's statements run."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

import sqlalchemy as sa

PLAIN: Final[dict[str, Any]] = {
    "yield_per": None,
    "stream_results": False,
    "no_parameters": False,
    "driver_column_names": False,
    "preserve_rowcount": True,
}
"""The options that change a cursor or its result. The others, such as `schema_translate_map`, stay the caller's."""


def set_plain_options(connection: sa.Connection) -> dict[str, Any]:
    """Override those of the options that the connection has, and return their former values."""
    former = {name: value for name, value in connection.get_execution_options().items() if name in PLAIN}
    if former:
        connection.execution_options(**{name: PLAIN[name] for name in former})
    return former


@contextmanager
def plain_options(connection: sa.Connection) -> Iterator[None]:
    """Override them while the block runs."""
    former = set_plain_options(connection)
    try:
        yield
    finally:
        if former:
            connection.execution_options(**former)
