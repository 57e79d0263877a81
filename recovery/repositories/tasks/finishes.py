"""Tell a worker that its handler has finished a claim by itself, perhaps in a transaction that it never commits."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar

from recovery.model.messages import Claim

on_finish: ContextVar[Callable[[Claim], None] | None] = ContextVar("recovery.on_finish", default=None)
"""Called with each claim that a method of the queue has finished. A worker sets it for its handlers."""


def report_finish(claim: Claim) -> None:
    """Call `on_finish`, if it is set."""
    if (report := on_finish.get()) is not None:
        report(claim)
