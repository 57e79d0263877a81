"""What the library takes from OpenTelemetry. It never imports it first: that is slow, and most programs have none."""

from __future__ import annotations

import sys


def is_tracing() -> bool:
    """Whether the program has configured a provider of tracers."""
    trace = sys.modules.get("opentelemetry.trace")
    # Another thread may be in the middle of the import.
    if trace is None or not hasattr(trace, "get_tracer_provider"):
        return False
    return not isinstance(trace.get_tracer_provider(), trace.ProxyTracerProvider | trace.NoOpTracerProvider)
