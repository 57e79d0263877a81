"""The Alembic operation that makes autogenerate write a call to `alembic_upgrade` or `alembic_downgrade`.

Importing this module loads Alembic.
"""

from __future__ import annotations

from collections.abc import Mapping

from alembic.autogenerate import renderers
from alembic.autogenerate.api import AutogenContext
from alembic.operations import MigrateOperation


class MigrateRecoveryTables(MigrateOperation):
    """An Alembic operation that migrates recovery's tables. `direction` is "upgrade" or "downgrade"."""

    def __init__(self, direction: str, revision: str, arguments: Mapping[str, str | None]) -> None:
        self.direction = direction
        self.revision = revision
        self.arguments = {name: value for name, value in arguments.items() if value is not None}

    def to_diff_tuple(self) -> tuple[str, str]:
        """Return the description of this operation that `alembic check` prints."""
        return f"{self.direction}_recovery_tables", self.revision


@renderers.dispatch_for(MigrateRecoveryTables)
def _render(context: AutogenContext, operation: MigrateRecoveryTables) -> str:
    context.imports.add("import recovery")
    keywords = "".join(f', {name}="{value}"' for name, value in operation.arguments.items())
    return f'recovery.alembic_{operation.direction}("{operation.revision}"{keywords})'
