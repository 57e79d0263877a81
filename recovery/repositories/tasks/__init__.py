"""Claims, endings and retries. Users call `TaskRepository`."""

from typing import TYPE_CHECKING

from recovery.compat.paths import former_module

__all__ = ["TaskRepository"]

if TYPE_CHECKING:
    from recovery.repositories.tasks.repository import TaskRepository
else:  # At its first use: it needs the inbox, which imports modules of this package.
    __getattr__ = former_module("recovery.repositories.tasks.repository")
