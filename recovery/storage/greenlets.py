"""What gevent has done to this process."""

from __future__ import annotations

import sys


def is_patched(module: str) -> bool:
    """Whether gevent has patched a module of the standard library. This does not import gevent."""
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_module_patched(module))
