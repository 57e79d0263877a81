"""Read the current OpenTelemetry span, and suppress tracing of internal calls.

OpenTelemetry is used only if the program has already imported it, because the import is slow and most programs do not
need it.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from recovery.errors import InvalidEnvelope
from recovery.model.fields import Rule

PATTERN: Final = "^00-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2}$"


def is_tracing() -> bool:
    """Return whether the program has configured an OpenTelemetry tracer provider."""
    trace = sys.modules.get("opentelemetry.trace")
    # Another thread may be in the middle of the import.
    if trace is None or not hasattr(trace, "get_tracer_provider"):
        return False
    return not isinstance(trace.get_tracer_provider(), trace.ProxyTracerProvider | trace.NoOpTracerProvider)


def current_traceparent() -> str | None:
    """Return the current span as a W3C `traceparent` string, or None if there is no span."""
    if not is_tracing():
        return None
    span = sys.modules["opentelemetry.trace"].get_current_span().get_span_context()
    return f"00-{span.trace_id:032x}-{span.span_id:016x}-{span.trace_flags:02x}" if span.is_valid else None


@contextmanager
def untraced() -> Iterator[None]:
    """Suppress OpenTelemetry's automatic spans for SQLAlchemy, database drivers and HTTP calls in this block."""
    context = sys.modules.get("opentelemetry.context")
    if context is None or not hasattr(context, "detach"):
        yield
        return
    token = context.attach(context.set_value("suppress_instrumentation", True))
    try:
        yield
    finally:
        context.detach(token)


def _checked_traceparent(value: object, field: str) -> str:
    if type(value) is not str or not re.fullmatch(PATTERN, value):
        form = "00-TRACE-SPAN-FLAGS, with 32, 16 and 2 lower-case hex digits"
        raise InvalidEnvelope(f"{field} must have the form of W3C Trace Context: {form}.", field=field)
    return value


TRACEPARENT: Final = Rule(_checked_traceparent, {"type": "string", "pattern": PATTERN})
