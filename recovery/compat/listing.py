"""The names that `recovery.listing` of release 0.1.0 (schema 0001) had, and that today's code does not need."""

from __future__ import annotations

from typing import Any

import sqlalchemy as sa

from recovery.model.filters import PAGE_MAX, TaskFilter
from recovery.model.messages import Task
from recovery.repositories.sql.tasks.lists import ListSql
from recovery.repositories.sql.unit import Unit
from recovery.storage.settings import Settings

__all__ = ["PAGE_MAX", "TaskFilter", "list_tasks"]


def list_tasks(connection: sa.Connection, settings: Settings, wanted: TaskFilter, **page: Any) -> list[Task]:
    """Return the tasks that match a filter."""
    return ListSql(Unit(connection, settings)).tasks(wanted, **page)
