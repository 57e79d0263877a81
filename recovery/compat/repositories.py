"""Re-exports the repository classes, so that their import path from releases 0.1.0 and 0.2.0 keeps working."""

from recovery.repositories import (
    InboxRepository,
    JournalRepository,
    OutboxRepository,
    ReceiptRepository,
    TaskRepository,
)
from recovery.repositories.base_classes import RepositoryBase as Repository

__all__ = [
    "InboxRepository",
    "JournalRepository",
    "OutboxRepository",
    "ReceiptRepository",
    "Repository",
    "TaskRepository",
]
