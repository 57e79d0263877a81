"""Import paths of earlier releases. An old path gives the same module as the new one, never a copy."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from types import ModuleType
from typing import Final

MOVED: Final = {
    "recovery.async_queue": "recovery.queue.async_queue",
    "recovery.async_receiver": "recovery.queue.async_queue",
    "recovery.attempt": "recovery.worker.attempt",
    "recovery.backend": "recovery.storage.backends",
    "recovery.backends": "recovery.storage.backends",
    "recovery.canonical": "recovery.model.canonical",
    "recovery.cli.benching": "recovery.cli.bench",
    "recovery.cli.keep": "recovery.cli.database",
    "recovery.client": "recovery.remote.client",
    "recovery.clock": "recovery.storage.clock",
    "recovery.database": "recovery.storage.database",
    "recovery.delivery": "recovery.queue.delivery",
    "recovery.dispatcher": "recovery.worker.dispatcher",
    "recovery.doctor": "recovery.operations.doctor",
    "recovery.explain": "recovery.operations.explain",
    "recovery.group_commit": "recovery.storage.group_commit",
    "recovery.listing": "recovery.operations.listing",
    "recovery.loop": "recovery.worker.loop",
    "recovery.maintenance": "recovery.operations.maintenance",
    "recovery.messages": "recovery.model.messages",
    "recovery.methods": "recovery.queue.methods",
    "recovery.metrics": "recovery.worker.metrics",
    "recovery.migrate": "recovery.storage.migrate",
    "recovery.overview": "recovery.operations.explain",
    "recovery.processes": "recovery.worker.processes",
    "recovery.receiver": "recovery.queue.receiver",
    "recovery.schema": "recovery.storage.schema",
    "recovery.settings": "recovery.storage.settings",
    "recovery.states": "recovery.model.states",
    "recovery.telemetry": "recovery.worker.telemetry",
    "recovery.transactions": "recovery.storage.transactions",
    "recovery.validation": "recovery.model.validation",
}
"""The modules of a package move with it."""


def current_path(path: str) -> str | None:
    """Return where a module is today, or None if it has not moved."""
    if path in MOVED:
        return MOVED[path]
    package, _, name = path.rpartition(".")
    return f"{MOVED[package]}.{name}" if package in MOVED else None


class MovedModules(MetaPathFinder, Loader):
    """Imports a module by its old path."""

    def find_spec(
        self, fullname: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        current = current_path(fullname)
        return None if current is None or find_spec(current) is None else ModuleSpec(fullname, self)

    def exec_module(self, module: ModuleType) -> None:
        # An import returns whatever is in `sys.modules` afterwards.
        sys.modules[module.__name__] = import_module(str(current_path(module.__name__)))


def install() -> None:
    """Make the old paths importable."""
    sys.meta_path.insert(0, MovedModules())
    # A first import of this path would replace the function `recovery.migrate` by the module.
    sys.modules["recovery.migrate"] = import_module(MOVED["recovery.migrate"])


def moved_module(name: str) -> ModuleType:
    """Return a module that `import recovery` used to bring along, such as `recovery.states`."""
    if f"recovery.{name}" not in MOVED:
        raise AttributeError(f"module 'recovery' has no attribute {name!r}")
    return import_module(f"recovery.{name}")
