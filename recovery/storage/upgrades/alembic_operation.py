"""The Alembic operation that makes autogenerate write a call to `alembic_upgrade`.

Importing this module loads Alembic.
"""

from __future__ import annotations

from collections.abc import Mapping

from alembic.autogenerate import renderers
from alembic.autogenerate.api import AutogenContext
from alembic.operations import MigrateOperation


class UpgradeRecoveryTables(MigrateOperation):
    """An Alembic operation that upgrades recovery's tables. Autogenerate writes it as a call to `alembic_upgrade`."""

    def __init__(self, revision: str, arguments: Mapping[str, str | None]) -> None:
        self.revision = revision
        self.arguments = {name: value for name, value in arguments.items() if value is not None}

    def to_diff_tuple(self) -> tuple[str, str]:
        """Return the description of this operation that `alembic check` prints."""
        return "upgrade_recovery_tables", self.revision


@renderers.dispatch_for(UpgradeRecoveryTables)
def _render(context: AutogenContext, operation: UpgradeRecoveryTables) -> str:
    context.imports.add("import recovery")
    keywords = "".join(f', {name}="{value}"' for name, value in operation.arguments.items())
    return f'recovery.alembic_upgrade("{operation.revision}"{keywords})'
