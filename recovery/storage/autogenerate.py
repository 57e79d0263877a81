"""For an application that keeps its own tables, with its own Alembic, in the queue's database."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from recovery.storage.schema import tables

IncludeName = Callable[[str | None, Any, Any], bool]


def alembic_filter(*table_prefixes: str, include_name: IncludeName | None = None) -> IncludeName:
    """Hide the tables of recovery from your Alembic, whose autogenerate would drop them.

    In `env.py`, write `context.configure(…, include_name=recovery.alembic_filter())`. Name each `table_prefix` that you
    use. If you already have an `include_name`, pass it here: it decides about everything else.
    """
    sets = [tables(prefix) for prefix in table_prefixes or ("",)]
    ours = {name for known in sets for name in (*known.metadata.tables, known.version.name)}

    def is_included(name: str | None, type_: Any, parent_names: Any) -> bool:
        # A table of the same name in another schema is the application's.
        if type_ == "table" and name in ours and parent_names.get("schema_name") is None:
            return False
        return include_name is None or include_name(name, type_, parent_names)

    return is_included
