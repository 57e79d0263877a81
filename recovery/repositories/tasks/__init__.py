"""Repositories that claim, end and retry tasks. `TaskRepository` is the public API."""

from typing import TYPE_CHECKING

__all__ = ["TaskRepository"]

if TYPE_CHECKING:  # At run time `compat.paths` provides this name, because importing it here would be circular.
    from recovery.repositories.tasks.repository import TaskRepository
