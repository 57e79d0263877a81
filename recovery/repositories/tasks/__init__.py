"""Claims, endings and retries. Users call `TaskRepository`."""

from typing import TYPE_CHECKING

__all__ = ["TaskRepository"]

if TYPE_CHECKING:  # At run time, `compat.paths` provides it: importing it here would make a circle.
    from recovery.repositories.tasks.repository import TaskRepository
