"""Keeps the import paths of earlier releases working. An old path imports the same module object as the new path."""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Sequence
from importlib import import_module
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from types import ModuleType
from typing import Any, Final

from recovery.compat.releases import FIRST_RELEASE, RELEASES

_FIRST_COMMIT: Final = RELEASES[FIRST_RELEASE].commit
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
    "recovery.app_database": "recovery.app.database_choice",
    "recovery.async_queue": "recovery.queue.async_queue",
    "recovery.async_receiver": "recovery.queue.async_queue",
    "recovery.attempt": "recovery.worker.execution.attempt",
    "recovery.backend": "recovery.storage.backends",
    "recovery.backends": "recovery.storage.backends",
    "recovery.backends.postgresql_silence": "recovery.storage.backends.postgresql.watchdog",
    "recovery.backends.sqlite_copies": "recovery.storage.backends.sqlite.copies",
    "recovery.backends.sqlite_forks": "recovery.storage.backends.sqlite.fork_gate",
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
    "recovery.model.functions": "recovery.app.task_functions",
    "recovery.model.inputs.claims": "recovery.model.inputs.finishes",
    "recovery.model.inputs.limits": "recovery.model.inputs.new_messages",
    "recovery.model.inputs.messages": "recovery.model.inputs.new_messages",
    "recovery.model.inputs.schedules": "recovery.model.schedules",
    "recovery.model.rates": "recovery.model.access.rates",
    "recovery.model.signing": "recovery.model.access.signing",
    "recovery.model.steps": "recovery.model.workflows.steps",
    "recovery.model.webhooks": "recovery.model.access.webhooks",
    "recovery.model.workflows.arguments": "recovery.model.workflows.once_arguments",
    "recovery.operations.approval_status": "recovery.operations.explain",
    "recovery.operations.key_stories": "recovery.operations.explain",
    "recovery.operations.sweep": "recovery.operations.maintenance",
    "recovery.operations.workload": "recovery.operations.workload_statistics",
    "recovery.overview": "recovery.operations.explain",
    "recovery.processes": "recovery.worker.pool.processes",
    "recovery.queue.arguments": "recovery.repositories.argument_checks",
    "recovery.queue.finishes": "recovery.repositories.sql.tasks.finishing",
    "recovery.queue.group_commits": "recovery.repositories.sql.unit_runner",
    "recovery.queue.repositories": "recovery.compat.repositories",
    "recovery.queue.settling": "recovery.queue.resolve_warnings",
    "recovery.receiver": "recovery.queue.receiver",
    "recovery.remote.tokens": "recovery.remote.client",
    "recovery.remote.waking": "recovery.remote.runtime",
    "recovery.repositories.access": "recovery.repositories.sql.access",
    "recovery.repositories.access.rates": "recovery.repositories.sql.access.buckets",
    "recovery.repositories.access.tokens": "recovery.repositories.sql.access.tokens",
    "recovery.repositories.access.webhooks": "recovery.repositories.sql.access.webhook_deliveries",
    "recovery.repositories.arguments": "recovery.repositories.argument_checks",
    "recovery.repositories.base": "recovery.repositories.sql.common",
    "recovery.repositories.callers": "recovery.repositories.sql.workflows.callers",
    "recovery.repositories.cancellations": "recovery.repositories.sql.tasks.cancellations",
    "recovery.repositories.continuations": "recovery.repositories.sql.messages.continuations",
    "recovery.repositories.declarations": "recovery.repositories.sql.schedules.declarations",
    "recovery.repositories.deleted_runs": "recovery.repositories.sql.retention.deleted_runs",
    "recovery.repositories.early_deletion": "recovery.repositories.sql.retention.early_deletion",
    "recovery.repositories.entries": "recovery.repositories.sql.entries",
    "recovery.repositories.exchange": "recovery.repositories.sql.tasks.exchanging",
    "recovery.repositories.keys": "recovery.repositories.sql.messages.keys",
    "recovery.repositories.leases": "recovery.repositories.sql.leases",
    "recovery.repositories.limits": "recovery.repositories.sql.limits.start_limits",
    "recovery.repositories.lines": "recovery.repositories.sql.messages.lines",
    "recovery.repositories.logs": "recovery.repositories.sql.tasks.task_logs",
    "recovery.repositories.new_steps": "recovery.model.workflows.new_steps",
    "recovery.repositories.old": "recovery.repositories.sql.retention.purging",
    "recovery.repositories.outlooks": "recovery.repositories.sql.readiness",
    "recovery.repositories.public": "recovery.repositories.sql.unit_runner",
    "recovery.repositories.questions": "recovery.repositories.sql.workflows.questions",
    "recovery.repositories.rates": "recovery.repositories.sql.access.buckets",
    "recovery.repositories.readiness": "recovery.repositories.sql.readiness",
    "recovery.repositories.replies": "recovery.repositories.sql.delivery.replies",
    "recovery.repositories.retention": "recovery.repositories.sql.retention.purging",
    "recovery.repositories.retried_steps": "recovery.repositories.sql.retries.new_retries",
    "recovery.repositories.retries": "recovery.repositories.sql.retries.retrying",
    "recovery.repositories.rows": "recovery.repositories.sql.rows",
    "recovery.repositories.schedules": "recovery.repositories.sql.schedules.stored_schedules",
    "recovery.repositories.short_paths": "recovery.repositories.sql.short_paths",
    "recovery.repositories.sql.awaiting": "recovery.repositories.async_base",
    "recovery.repositories.sql.method_arguments": "recovery.repositories.argument_checks",
    "recovery.repositories.sql.public": "recovery.repositories.sql.unit_runner",
    "recovery.repositories.sql.tasks.bookmarks": "recovery.repositories.sql.bookmarks",
    "recovery.repositories.sql.tasks.locking": "recovery.repositories.sql.locking",
    "recovery.repositories.sql.tasks.lookups": "recovery.repositories.sql.lookups",
    "recovery.repositories.sql.tasks.queries": "recovery.repositories.sql.queries",
    "recovery.repositories.steps": "recovery.repositories.sql.workflows.step_storage",
    "recovery.repositories.task_rows": "recovery.repositories.sql.queries",
    "recovery.repositories.tasks.bookmarks": "recovery.repositories.sql.bookmarks",
    "recovery.repositories.tasks.budgets": "recovery.repositories.sql.limits.budgets",
    "recovery.repositories.tasks.callers": "recovery.repositories.sql.workflows.callers",
    "recovery.repositories.tasks.cancellations": "recovery.repositories.sql.tasks.cancellations",
    "recovery.repositories.tasks.claimable": "recovery.repositories.sql.tasks.claimable",
    "recovery.repositories.tasks.claims": "recovery.repositories.sql.tasks.claims",
    "recovery.repositories.tasks.continuations": "recovery.repositories.sql.messages.continuations",
    "recovery.repositories.tasks.endings": "recovery.repositories.sql.tasks.finishing",
    "recovery.repositories.tasks.leases": "recovery.repositories.sql.locking",
    "recovery.repositories.tasks.lists": "recovery.repositories.sql.tasks.lists",
    "recovery.repositories.tasks.locking": "recovery.repositories.sql.locking",
    "recovery.repositories.tasks.lookups": "recovery.repositories.sql.lookups",
    "recovery.repositories.tasks.new_retries": "recovery.repositories.sql.retries.new_retries",
    "recovery.repositories.tasks.put_off": "recovery.repositories.sql.retries.put_off",
    "recovery.repositories.tasks.queries": "recovery.repositories.sql.queries",
    "recovery.repositories.tasks.repository": "recovery.repositories.tasks",
    "recovery.repositories.tasks.resolutions": "recovery.repositories.sql.retries.resolutions",
    "recovery.repositories.tasks.retried_steps": "recovery.repositories.sql.retries.new_retries",
    "recovery.repositories.tasks.retries": "recovery.repositories.sql.retries.retrying",
    "recovery.repositories.tasks.retry_plans": "recovery.repositories.sql.retries.retry_plans",
    "recovery.repositories.tokens": "recovery.repositories.sql.access.tokens",
    "recovery.repositories.unit": "recovery.repositories.sql.unit",
    "recovery.repositories.webhooks": "recovery.repositories.sql.access.webhook_deliveries",
    "recovery.repositories.workers": "recovery.repositories.sql.tasks.workers",
    "recovery.repositories.workflows": "recovery.repositories.sql.workflows",
    "recovery.repositories.workflows.approval_questions": "recovery.repositories.sql.workflows.approval_questions",
    "recovery.repositories.workflows.approvals": "recovery.repositories.sql.workflows.approval_decisions",
    "recovery.repositories.workflows.event_waits": "recovery.repositories.sql.workflows.event_waits",
    "recovery.repositories.workflows.events": "recovery.repositories.sql.workflows.emitting",
    "recovery.repositories.workflows.notices": "recovery.repositories.sql.delivery.notices",
    "recovery.repositories.workflows.questions": "recovery.repositories.sql.workflows.questions",
    "recovery.repositories.workflows.step_calls": "recovery.repositories.sql.workflows.step_calls",
    "recovery.repositories.workflows.step_notes": "recovery.repositories.sql.workflows.step_storage",
    "recovery.repositories.workflows.steps": "recovery.repositories.sql.workflows.step_storage",
    "recovery.repositories.workflows.suspensions": "recovery.repositories.sql.workflows.suspensions",
    "recovery.schema": "recovery.storage.schema",
    "recovery.settings": "recovery.storage.settings",
    "recovery.states": "recovery.model.states",
    "recovery.storage.autogenerate": "recovery.storage.upgrades.autogenerate",
    "recovery.storage.backends.postgresql.credentials": "recovery.storage.callers.credentials",
    "recovery.storage.backends.postgresql.notices": "recovery.storage.backends.postgresql.notify",
    "recovery.storage.backends.postgresql.sessions": "recovery.storage.backends.postgresql.begin",
    "recovery.storage.backends.postgresql.silence": "recovery.storage.backends.postgresql.watchdog",
    "recovery.storage.backends.postgresql_notices": "recovery.storage.backends.postgresql.notify",
    "recovery.storage.backends.postgresql_silence": "recovery.storage.backends.postgresql.watchdog",
    "recovery.storage.backends.sqlite.callers": "recovery.storage.callers.sqlite_engines",
    "recovery.storage.backends.sqlite.forks": "recovery.storage.backends.sqlite.fork_gate",
    "recovery.storage.backends.sqlite.notices": "recovery.storage.backends.sqlite.backend",
    "recovery.storage.backends.sqlite_copies": "recovery.storage.backends.sqlite.copies",
    "recovery.storage.backends.sqlite_drivers": "recovery.storage.backends.sqlite.drivers",
    "recovery.storage.backends.sqlite_forks": "recovery.storage.backends.sqlite.fork_gate",
    "recovery.storage.backends.sqlite_locks": "recovery.storage.backends.sqlite.locks",
    "recovery.storage.backends.sqlite_mounts": "recovery.storage.backends.sqlite.mounts",
    "recovery.storage.backends.sqlite_notices": "recovery.storage.backends.sqlite.backend",
    "recovery.storage.backends.sqlite_write_lock": "recovery.storage.backends.sqlite.write_lock",
    "recovery.storage.execution_options": "recovery.storage.callers.execution_options",
    f"recovery.storage.release_{_FIRST_COMMIT}": "recovery.storage.upgrades.first_release",
    "recovery.storage.sessions": "recovery.storage.callers.orm_sessions",
    "recovery.storage.sqlalchemy_internals": "recovery.storage.callers.sqlalchemy_internals",
    f"recovery.storage.upgrades.release_{_FIRST_COMMIT}": "recovery.storage.upgrades.first_release",
    "recovery.task_session": "recovery.app.session_sends",
    "recovery.telemetry": "recovery.worker.telemetry",
    "recovery.transactions": "recovery.storage.transactions",
    "recovery.validation": "recovery.model.validation",
    "recovery.worker.attempt": "recovery.worker.execution.attempt",
    "recovery.worker.background": "recovery.worker.loop",
    "recovery.worker.cron": "recovery.worker.declared_schedules",
    "recovery.worker.execution.batching": "recovery.worker.batches.batcher",
    "recovery.worker.execution.costs": "recovery.worker.execution.attempt",
    "recovery.worker.execution.detached_objects": "recovery.worker.sessions.detached_objects",
    "recovery.worker.execution.failures": "recovery.worker.execution.failure_hooks",
    "recovery.worker.execution.merged_calls": "recovery.worker.batches.merged_calls",
    "recovery.worker.execution.open_transactions": "recovery.worker.sessions.open_transactions",
    "recovery.worker.execution.session_guard": "recovery.worker.sessions.guard",
    "recovery.worker.execution.sessions": "recovery.worker.sessions.committing",
    "recovery.worker.keeper": "recovery.worker.execution.keeper",
    "recovery.worker.ledger": "recovery.worker.pool.ledger",
    "recovery.worker.lookahead": "recovery.worker.workflows.lookahead",
    "recovery.worker.pool.config": "recovery.worker.pool.pool",
    "recovery.worker.pool.leftovers": "recovery.worker.pool.processes",
    "recovery.worker.pool.purging": "recovery.worker.pool.pool",
    "recovery.worker.processes": "recovery.worker.pool.processes",
    "recovery.worker.rehearsal": "recovery.worker.workflows.rehearsal",
    "recovery.worker.reloading": "recovery.worker.pool.reloading",
    "recovery.worker.replay": "recovery.worker.workflows.replay",
    "recovery.worker.runner": "recovery.worker.execution.runner",
    "recovery.worker.scheduler": "recovery.worker.execution.scheduler",
    "recovery.worker.slots": "recovery.worker.execution.slots",
    "recovery.worker.steps": "recovery.worker.workflows.task_argument",
    "recovery.worker.wanted_steps": "recovery.worker.workflows.wanted_steps",
}
"""Maps each old module path to its current path. An entry for a package also covers the modules directly in it."""
CONTENTS_MOVED: Final = {
    "recovery.app": ["recovery.app.application"],
    "recovery.operations.listing": ["recovery.compat.listing"],
    "recovery.queue": ["recovery.queue.queue", "recovery.repositories.sql.unit_runner"],
    "recovery.repositories": [
        "recovery.repositories.argument_checks",
        "recovery.repositories.async_base",
        "recovery.repositories.base_classes",
        "recovery.repositories.inbox",
        "recovery.repositories.receipts",
        *(path for path in MOVED.values() if path.startswith("recovery.repositories.sql.")),
    ],
    "recovery.repositories.argument_checks": ["recovery.repositories.sql.retries.retrying"],
    "recovery.repositories.inbox": ["recovery.repositories.sql.messages.storing"],
    "recovery.repositories.journal": ["recovery.repositories.sql.tasks.history", "recovery.repositories.sql.entries"],
    "recovery.repositories.outbox": ["recovery.repositories.sql.delivery.replies"],
    "recovery.repositories.receipts": ["recovery.repositories.sql.delivery.effects"],
    "recovery.repositories.sql.unit_runner": ["recovery.repositories.base_classes"],
    "recovery.storage.backends": ["recovery.storage.backends.base", "recovery.storage.urls"],
    "recovery.storage.backends.postgresql": ["recovery.storage.backends.postgresql.backend"],
    "recovery.storage.backends.sqlite": ["recovery.storage.backends.sqlite.backend"],
    "recovery.storage.transactions": ["recovery.storage.callers.savepoints", "recovery.compat.settings"],
}
"""Maps each module that still exists, but lost some of its names, to the modules that now define those names."""
RENAMED: Final = {
    "Finish": "CheckedFinish",
    "History": "TaskHistory",
    "Kind": "EntryKind",
    "LOOK_SECONDS": "POLL_SECONDS",
    "Note": "ProcessNote",
    "Outcome": "DeliveryOutcome",
    "PublicMethods": "RepositoryBase",
    "PublicRepository": "RepositoryBase",
    "Units": "UnitRunner",
}
"""Maps the old internal names to their current ones. Other names that ended in Repository end in Sql."""


def current_name(name: str) -> str:
    """Return the name that a class has today if it has been renamed."""
    return RENAMED.get(name) or re.sub("Repository$", "Sql", name)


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
        current = import_module(str(current_path(module.__name__)))
        vars(current).setdefault("__getattr__", getter_of_moved_names(current.__name__, []))
        sys.modules[module.__name__] = current


def install() -> None:
    """Install the import hooks that make old module paths and moved names importable."""
    sys.meta_path.insert(0, MovedModules())
    # Register this path now. Importing it later would replace the function `recovery.migrate` with the module.
    sys.modules["recovery.migrate"] = import_module(MOVED["recovery.migrate"])
    for path, new_homes in CONTENTS_MOVED.items():
        vars(import_module(path))["__getattr__"] = getter_of_moved_names(path, new_homes)
    # This module was a package, and only a package can have modules below it.
    vars(import_module("recovery.repositories.tasks"))["__path__"] = []


def getter_of_moved_names(path: str, new_homes: Sequence[str]) -> Callable[[str], Any]:
    """Return a module-level `__getattr__` function that finds names that were moved or renamed."""
    is_package = hasattr(import_module(path), "__path__")

    def attribute(name: str) -> Any:
        # For a submodule, the error makes the import system import it.
        if not (name.startswith("__") or (is_package and find_spec(f"{path}.{name}") is not None)):
            if current_name(name) in vars(sys.modules[path]):
                return vars(sys.modules[path])[current_name(name)]
            for module in map(import_module, new_homes):
                if hasattr(module, name) or hasattr(module, current_name(name)):
                    return getattr(module, name if hasattr(module, name) else current_name(name))
        raise AttributeError(f"module {path!r} has no attribute {name!r}")

    return attribute


def moved_module(name: str) -> ModuleType:
    """Return a module that has moved, so that an old attribute access such as `recovery.states` still works.

    Raises AttributeError if the name is not a moved module.
    """
    if f"recovery.{name}" not in MOVED:
        raise AttributeError(f"module 'recovery' has no attribute {name!r}")
    return import_module(f"recovery.{name}")
