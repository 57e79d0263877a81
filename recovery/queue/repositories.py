"""Re-exports the public repositories from `recovery.repositories`, at their import path in 0.1.0 and 0.2.0."""

from recovery.repositories import (
    InboxRepository,
    JournalRepository,
    OutboxRepository,
    ReceiptRepository,
    TaskRepository,
)
from recovery.repositories.public import PublicRepository as Repository

__all__ = [
    "InboxRepository",
    "JournalRepository",
    "OutboxRepository",
    "ReceiptRepository",
    "Repository",
    "TaskRepository",
]
