"""Keeps the import paths of earlier releases working. An old path imports the same module object as the new path."""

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
    "recovery.agents.acp": "recovery.agents.coding.acp",
    "recovery.agents.acp_client": "recovery.agents.coding.acp_client",
    "recovery.agents.agent": "recovery.agents.coding.agent",
    "recovery.agents.agent_steps": "recovery.agents.coding.steps",
    "recovery.agents.conversation": "recovery.agents.coding.conversation",
    "recovery.agents.failures": "recovery.agents.coding.failures",
    "recovery.agents.output": "recovery.agents.programs.output",
    "recovery.agents.pipeline": "recovery.agents.programs.pipeline",
    "recovery.agents.places": "recovery.agents.coding.places",
    "recovery.agents.profiles": "recovery.agents.coding.profiles",
    "recovery.agents.program_steps": "recovery.agents.programs.steps",
    "recovery.agents.runs": "recovery.agents.programs.runs",
    "recovery.agents.step_commands": "recovery.agents.programs.step_commands",
    "recovery.agents.supervisor": "recovery.agents.programs.supervisor",
    "recovery.agents.worker_faults": "recovery.agents.programs.worker_faults",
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
    "recovery.cli.actions": "recovery.cli.commands.actions",
    "recovery.cli.begun_calls": "recovery.cli.commands.started_calls",
    "recovery.cli.bench": "recovery.cli.commands.evaluation.bench",
    "recovery.cli.benching": "recovery.cli.commands.evaluation.bench",
    "recovery.cli.commands.begun_calls": "recovery.cli.commands.started_calls",
    "recovery.cli.database": "recovery.cli.commands.maintenance.database",
    "recovery.cli.deliver": "recovery.cli.commands.deliver",
    "recovery.cli.demo": "recovery.cli.commands.evaluation.demo",
    "recovery.cli.demo_team": "recovery.cli.commands.evaluation.demo_team",
    "recovery.cli.files": "recovery.cli.input.files",
    "recovery.cli.filters": "recovery.cli.input.filters",
    "recovery.cli.input.local_file": "recovery.cli.options",
    "recovery.cli.keep": "recovery.cli.commands.maintenance.database",
    "recovery.cli.limits": "recovery.cli.input.limits",
    "recovery.cli.local_file": "recovery.cli.options",
    "recovery.cli.logs": "recovery.cli.commands.logs",
    "recovery.cli.mcp": "recovery.cli.commands.mcp",
    "recovery.cli.progress": "recovery.cli.output.progress",
    "recovery.cli.questions": "recovery.cli.commands.questions",
    "recovery.cli.reader": "recovery.cli.input.reader",
    "recovery.cli.schedule": "recovery.cli.commands.schedule",
    "recovery.cli.send": "recovery.cli.commands.send",
    "recovery.cli.serve": "recovery.cli.commands.service.serve",
    "recovery.cli.status": "recovery.cli.commands.status",
    "recovery.cli.steps": "recovery.cli.commands.steps",
    "recovery.cli.targets": "recovery.cli.input.targets",
    "recovery.cli.tasks": "recovery.cli.commands.tasks",
    "recovery.cli.team": "recovery.worker.pool.pool",
    "recovery.cli.terminal": "recovery.cli.output.terminal",
    "recovery.cli.torture": "recovery.cli.commands.evaluation.torture",
    "recovery.cli.up.wiring": "recovery.cli.up.file",
    "recovery.cli.wait": "recovery.cli.commands.wait",
    "recovery.cli.webhooks": "recovery.cli.commands.service.webhooks",
    "recovery.cli.work": "recovery.cli.commands.work",
    "recovery.client": "recovery.remote.client",
    "recovery.clock": "recovery.storage.clock",
    "recovery.compat.answers": "recovery.compat.wire",
    "recovery.compat.claims": "recovery.compat.handlers",
    "recovery.compat.signatures": "recovery.model.encoding.annotations",
    "recovery.database": "recovery.storage.database",
    "recovery.delivery": "recovery.queue.delivery",
    "recovery.dispatcher": "recovery.worker.dispatcher",
    "recovery.doctor": "recovery.operations.doctor",
    "recovery.explain": "recovery.operations.explain",
    "recovery.group_commit": "recovery.storage.group_commit",
    "recovery.http.api": "recovery.http.routes.api",
    "recovery.http.continuations": "recovery.http.routes.continuations",
    "recovery.http.exchange": "recovery.http.routes.exchange",
    "recovery.http.health": "recovery.http.service",
    "recovery.http.interventions": "recovery.http.routes.interventions",
    "recovery.http.logs": "recovery.http.routes.logs",
    "recovery.http.questions": "recovery.http.routes.questions",
    "recovery.http.steps": "recovery.http.routes.steps",
    "recovery.http.webhook_kinds": "recovery.http.routes.webhook_kinds",
    "recovery.http.webhooks": "recovery.http.routes.webhooks",
    "recovery.listing": "recovery.operations.listing",
    "recovery.loop": "recovery.worker.loop",
    "recovery.maintenance": "recovery.operations.maintenance",
    "recovery.messages": "recovery.model.messages",
    "recovery.methods": "recovery.queue.methods",
    "recovery.metrics": "recovery.worker.metrics",
    "recovery.migrate": "recovery.storage.migrate",
    "recovery.model.access.title_templates": "recovery.model.access.templates",
    "recovery.model.canonical": "recovery.model.encoding.canonical",
    "recovery.model.conversion": "recovery.model.encoding.conversion",
    "recovery.model.inputs.limits": "recovery.model.inputs.messages",
    "recovery.model.inputs.schedules": "recovery.model.schedules",
    "recovery.model.rates": "recovery.model.access.rates",
    "recovery.model.signing": "recovery.model.access.signing",
    "recovery.model.steps": "recovery.model.workflows.steps",
    "recovery.model.webhooks": "recovery.model.access.webhooks",
    "recovery.operations.approval_status": "recovery.operations.explain",
    "recovery.operations.key_stories": "recovery.operations.explain",
    "recovery.operations.sweep": "recovery.operations.maintenance",
    "recovery.overview": "recovery.operations.explain",
    "recovery.processes": "recovery.worker.pool.processes",
    "recovery.queue.arguments": "recovery.repositories.arguments",
    "recovery.queue.finishes": "recovery.repositories.tasks.endings",
    "recovery.queue.group_commits": "recovery.repositories.public",
    "recovery.queue.settling": "recovery.queue.resolve_warnings",
    "recovery.receiver": "recovery.queue.receiver",
    "recovery.remote.tokens": "recovery.remote.client",
    "recovery.remote.waking": "recovery.remote.runtime",
    "recovery.repositories.callers": "recovery.repositories.tasks.callers",
    "recovery.repositories.cancellations": "recovery.repositories.tasks.cancellations",
    "recovery.repositories.continuations": "recovery.repositories.tasks.continuations",
    "recovery.repositories.new_steps": "recovery.model.workflows.new_steps",
    "recovery.repositories.old": "recovery.repositories.retention",
    "recovery.repositories.outlooks": "recovery.repositories.readiness",
    "recovery.repositories.questions": "recovery.repositories.workflows.questions",
    "recovery.repositories.rates": "recovery.repositories.access.rates",
    "recovery.repositories.retried_steps": "recovery.repositories.tasks.new_retries",
    "recovery.repositories.retries": "recovery.repositories.tasks.retries",
    "recovery.repositories.steps": "recovery.repositories.workflows.steps",
    "recovery.repositories.task_rows": "recovery.repositories.tasks.queries",
    "recovery.repositories.tasks.leases": "recovery.repositories.tasks.locking",
    "recovery.repositories.tasks.retried_steps": "recovery.repositories.tasks.new_retries",
    "recovery.repositories.tokens": "recovery.repositories.access.tokens",
    "recovery.repositories.webhooks": "recovery.repositories.access.webhooks",
    "recovery.repositories.workflows.step_notes": "recovery.repositories.workflows.steps",
    "recovery.schema": "recovery.storage.schema",
    "recovery.settings": "recovery.storage.settings",
    "recovery.states": "recovery.model.states",
    "recovery.storage.autogenerate": "recovery.storage.upgrades.autogenerate",
    "recovery.storage.backends.postgresql_notices": "recovery.storage.backends.postgresql.notices",
    "recovery.storage.backends.postgresql_silence": "recovery.storage.backends.postgresql.silence",
    "recovery.storage.backends.sqlite.notices": "recovery.storage.backends.sqlite.backend",
    "recovery.storage.backends.sqlite_copies": "recovery.storage.backends.sqlite.copies",
    "recovery.storage.backends.sqlite_drivers": "recovery.storage.backends.sqlite.drivers",
    "recovery.storage.backends.sqlite_forks": "recovery.storage.backends.sqlite.forks",
    "recovery.storage.backends.sqlite_locks": "recovery.storage.backends.sqlite.locks",
    "recovery.storage.backends.sqlite_mounts": "recovery.storage.backends.sqlite.mounts",
    "recovery.storage.backends.sqlite_notices": "recovery.storage.backends.sqlite.backend",
    "recovery.storage.backends.sqlite_write_lock": "recovery.storage.backends.sqlite.write_lock",
    "recovery.storage.release_905cba8": "recovery.storage.upgrades.release_905cba8",
    "recovery.telemetry": "recovery.worker.telemetry",
    "recovery.transactions": "recovery.storage.transactions",
    "recovery.validation": "recovery.model.validation",
    "recovery.worker.attempt": "recovery.worker.execution.attempt",
    "recovery.worker.background": "recovery.worker.loop",
    "recovery.worker.execution.costs": "recovery.worker.execution.attempt",
    "recovery.worker.keeper": "recovery.worker.execution.keeper",
    "recovery.worker.ledger": "recovery.worker.pool.ledger",
    "recovery.worker.pool.config": "recovery.worker.pool.pool",
    "recovery.worker.pool.leftovers": "recovery.worker.pool.processes",
    "recovery.worker.pool.purging": "recovery.worker.pool.pool",
    "recovery.worker.processes": "recovery.worker.pool.processes",
    "recovery.worker.reloading": "recovery.worker.pool.reloading",
    "recovery.worker.runner": "recovery.worker.execution.runner",
    "recovery.worker.scheduler": "recovery.worker.execution.scheduler",
    "recovery.worker.slots": "recovery.worker.execution.slots",
}
"""Maps each old module path to its current path. An entry for a package also covers the modules directly in it."""
CONTENTS_MOVED: Final = {
    "recovery.repositories.journal": "recovery.repositories.entries",
    "recovery.repositories.outbox": "recovery.repositories.replies",
    "recovery.repositories.tasks": "recovery.repositories.tasks.repository",
    "recovery.storage.backends.postgresql": "recovery.storage.backends.postgresql.backend",
    "recovery.storage.backends.sqlite": "recovery.storage.backends.sqlite.backend",
    "recovery.storage.transactions": "recovery.compat.settings",
}
"""Maps each module that still exists, but lost some of its names, to the module that now defines those names."""


def current_path(path: str) -> str | None:
    """Return the current import path for an old module path, or None if the module has not moved."""
    if path in MOVED:
        return MOVED[path]
    package, _, name = path.rpartition(".")
    return f"{MOVED[package]}.{name}" if package in MOVED else None


class MovedModules(MetaPathFinder, Loader):
    """An import hook that resolves an old module path to the module at its current path."""

    def find_spec(
        self, fullname: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        current = current_path(fullname)
        return None if current is None or find_spec(current) is None else ModuleSpec(fullname, self)

    def exec_module(self, module: ModuleType) -> None:
        # The import statement returns the entry in `sys.modules`, so replace it with the real module.
        sys.modules[module.__name__] = import_module(str(current_path(module.__name__)))


def install() -> None:
    """Install the import hooks that make old module paths and moved names importable."""
    sys.meta_path.insert(0, MovedModules())
    # Register this path now. Importing it later would replace the function `recovery.migrate` with the module.
    sys.modules["recovery.migrate"] = import_module(MOVED["recovery.migrate"])
    for path, new_home in CONTENTS_MOVED.items():
        vars(import_module(path))["__getattr__"] = _getter_of_moved_names(path, new_home)


def _getter_of_moved_names(path: str, new_home: str) -> Callable[[str], Any]:
    """Return a module-level `__getattr__` function that looks up moved names in their new module."""
    is_package = hasattr(import_module(path), "__path__")

    def attribute(name: str) -> Any:
        if name.startswith("__") or (is_package and find_spec(f"{path}.{name}") is not None):
            raise AttributeError(name)  # The import system then imports the submodule.
        return getattr(import_module(new_home), name)

    return attribute


def moved_module(name: str) -> ModuleType:
    """Return a module that has moved, so that an old attribute access such as `recovery.states` still works.

    Raises AttributeError if the name is not a moved module.
    """
    if f"recovery.{name}" not in MOVED:
        raise AttributeError(f"module 'recovery' has no attribute {name!r}")
    return import_module(f"recovery.{name}")
