"""Import paths of earlier releases. An old path gives the same module as the new one, never a copy."""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from importlib import import_module
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from types import ModuleType
from typing import Any, Final

MOVED: Final = {
    "recovery.agents.agent": "recovery.agents.coding.agent",
    "recovery.agents.places": "recovery.agents.coding.places",
    "recovery.agents.profiles": "recovery.agents.coding.profiles",
    "recovery.agents.runs": "recovery.agents.programs.runs",
    "recovery.agents.supervisor": "recovery.agents.programs.supervisor",
    "recovery.async_queue": "recovery.queue.async_queue",
    "recovery.async_receiver": "recovery.queue.async_queue",
    "recovery.attempt": "recovery.worker.execution.attempt",
    "recovery.backend": "recovery.storage.backends",
    "recovery.backends": "recovery.storage.backends",
    "recovery.backends.postgresql_silence": "recovery.storage.backends.postgresql.silence",
    "recovery.backends.sqlite_copies": "recovery.storage.backends.sqlite.copies",
    "recovery.backends.sqlite_forks": "recovery.storage.backends.sqlite.forks",
    "recovery.backends.sqlite_locks": "recovery.storage.backends.sqlite.locks",
    "recovery.backends.sqlite_write_lock": "recovery.storage.backends.sqlite.write_lock",
    "recovery.canonical": "recovery.model.encoding.canonical",
    "recovery.cli.benching": "recovery.cli.commands.evaluation.bench",
    "recovery.cli.deliver": "recovery.cli.commands.deliver",
    "recovery.cli.demo": "recovery.cli.commands.evaluation.demo",
    "recovery.cli.keep": "recovery.cli.commands.maintenance.database",
    "recovery.cli.mcp": "recovery.cli.commands.mcp",
    "recovery.cli.send": "recovery.cli.commands.send",
    "recovery.cli.serve": "recovery.cli.commands.service.serve",
    "recovery.cli.status": "recovery.cli.commands.status",
    "recovery.cli.tasks": "recovery.cli.commands.tasks",
    "recovery.cli.team": "recovery.worker.pool.pool",
    "recovery.cli.work": "recovery.cli.commands.work",
    "recovery.client": "recovery.remote.client",
    "recovery.clock": "recovery.storage.clock",
    "recovery.database": "recovery.storage.database",
    "recovery.delivery": "recovery.queue.delivery",
    "recovery.dispatcher": "recovery.worker.dispatcher",
    "recovery.doctor": "recovery.operations.doctor",
    "recovery.explain": "recovery.operations.explain",
    "recovery.group_commit": "recovery.storage.group_commit",
    "recovery.http.api": "recovery.http.routes.api",
    "recovery.listing": "recovery.operations.listing",
    "recovery.loop": "recovery.worker.loop",
    "recovery.maintenance": "recovery.operations.maintenance",
    "recovery.messages": "recovery.model.messages",
    "recovery.methods": "recovery.queue.methods",
    "recovery.metrics": "recovery.worker.metrics",
    "recovery.migrate": "recovery.storage.migrate",
    "recovery.overview": "recovery.operations.explain",
    "recovery.processes": "recovery.worker.pool.processes",
    "recovery.queue.arguments": "recovery.repositories.arguments",
    "recovery.queue.finishes": "recovery.repositories.tasks.finishes",
    "recovery.receiver": "recovery.queue.receiver",
    "recovery.repositories.old": "recovery.repositories.retention",
    "recovery.repositories.tokens": "recovery.repositories.access.tokens",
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


def former_module(path: str) -> Callable[[str], Any]:
    """Return the `__getattr__` of a module or a package whose earlier contents are now at `path`."""

    def attribute(name: str) -> Any:
        if name.startswith("__") or find_spec(f"{path.rpartition('.')[0]}.{name}") is not None:
            raise AttributeError(name)  # The import system then imports the submodule.
        return getattr(import_module(path), name)

    return attribute


def moved_module(name: str) -> ModuleType:
    """Return a module that `import recovery` used to bring along, such as `recovery.states`."""
    if f"recovery.{name}" not in MOVED:
        raise AttributeError(f"module 'recovery' has no attribute {name!r}")
    return import_module(f"recovery.{name}")
