"""Create PostgreSQL's stored functions for sends, claims and finishes. This locks no table."""

from __future__ import annotations

import re
from pathlib import Path

from alembic import op

revision = "0032"
down_revision = "0031"


def _definitions() -> list[str]:
    """Return the statements that create the functions. SQLite has none."""
    context = op.get_context()
    if context.dialect.name != "postgresql":
        return []
    sql = Path(__file__).with_suffix(".sql").read_text(encoding="utf-8")
    sql = sql.replace("table_prefix_", context.opts["table_prefix"])
    return re.findall(r"^CREATE .*?^\$function\$", sql, re.DOTALL | re.MULTILINE)


def upgrade() -> None:
    for definition in _definitions():
        op.execute(definition)


def downgrade() -> None:
    for definition in _definitions():
        name = definition.removeprefix("CREATE OR REPLACE FUNCTION ").partition("(")[0]
        op.execute(f"DROP FUNCTION IF EXISTS {name}")
