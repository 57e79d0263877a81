"""An Alembic plug-in that keeps autogenerate away from recovery's tables, with no line in `env.py`.

Every `import alembic` loads this module, while Alembic itself is only partly imported. So it lives outside the package
`recovery`, which it imports only for a database that has a queue, or beside alembic-utils.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from types import ModuleType
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from alembic.autogenerate.api import AutogenContext
    from alembic.runtime.plugins import Plugin
    from alembic.util import PriorityDispatchResult

VERSION_TABLE: Final = "recovery_version"


def setup(plugin: Plugin) -> None:
    """Register the plug-in. It is on by default, because its entry point's name begins with `alembic.autogenerate`."""
    from alembic.util import DispatchPriority

    plugin.add_autogenerate_comparator(_hide_queues, "schema", priority=DispatchPriority.FIRST)


def _hide_queues(comparison: AutogenContext, _operations: object, schemas: set[str | None]) -> PriorityDispatchResult:
    from alembic.util import PriorityDispatchResult

    if "alembic_utils" in sys.modules:  # It compares functions, also in schemas that are not among `schemas`.
        from recovery.storage.upgrades.autogenerate import hide_routines

        hide_routines(comparison)
    for schema in schemas:
        names = set(comparison.inspector.get_table_names(schema))
        # If the running Alembic keeps its own revision in a queue's version table, it is migrating that queue.
        for name in names - {comparison.migration_context.version_table}:
            prefix = name.removesuffix(VERSION_TABLE)
            if name.endswith(VERSION_TABLE) and f"{prefix}inbox" in names:
                from recovery.storage.upgrades.autogenerate import hide_queue

                hide_queue(comparison, prefix, schema)
    return PriorityDispatchResult.CONTINUE


class _IterableModule(ModuleType):
    """Alembic 1.18.0 iterates over what an entry point names, whereas later releases expect a module."""

    def __iter__(self) -> Iterator[ModuleType]:
        yield self


sys.modules[__name__].__class__ = _IterableModule
