"""Durations: callers give seconds or a timedelta, and everything inside has seconds."""

from __future__ import annotations

from datetime import timedelta
from typing import TypeVar

Duration = float | timedelta
T = TypeVar("T")


def as_seconds(value: T | timedelta) -> T | float:
    """Return the seconds of a timedelta, and anything else as it is."""
    return timedelta.total_seconds(value) if isinstance(value, timedelta) else value
