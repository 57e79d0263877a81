"""The types of columns."""

from __future__ import annotations

from typing import Final

import sqlalchemy as sa

Key: Final = sa.Text().with_variant(sa.Text(collation="C"), "postgresql")
"""Text that is compared byte by byte, whatever the locale of the database."""
Number: Final = sa.BigInteger().with_variant(sa.Integer(), "sqlite")
"""SQLite counts only a primary key of the type INTEGER up by itself."""
Seconds: Final[sa.Double[float]] = sa.Double()
