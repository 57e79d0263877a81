"""Where 688dd75 and 97fd088 had the public repositories. They are defined in `recovery.repositories`."""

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
