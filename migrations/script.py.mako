"""${message}"""

# A released revision never changes, so it imports nothing from recovery. Set VERSION in schema.py to its name.
# Older processes go on if it only adds tables, indexes, and columns that may be empty or have a default.
# Otherwise keep them out: UPDATE {prefix}recovery_version SET oldest_usable = (the oldest revision that still works).
# Use only `op`, name no schema, and read no rows on PostgreSQL: there, the printed SQL says which tables to lock.
# A downgrade is refused if what it drops holds data, unless that is in BOOKKEEPING, in downgrade_checks.py.

from __future__ import annotations

import sqlalchemy as sa
from alembic import op
${imports if imports else ""}
revision = ${repr(up_revision)}
down_revision = ${repr(down_revision)}


def upgrade() -> None:
    prefix = op.get_context().opts["table_prefix"]
    ${upgrades if upgrades else "raise NotImplementedError"}


def downgrade() -> None:
    prefix = op.get_context().opts["table_prefix"]
    ${downgrades if downgrades else "raise NotImplementedError"}
