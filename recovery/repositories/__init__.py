"""The five public repositories. Each one validates its arguments, runs in your transaction, and never commits.

- `InboxRepository` stores each message once, and creates its task.
- `TaskRepository` claims tasks (with SKIP LOCKED on PostgreSQL), and ends, retries and lists them.
- `OutboxRepository` claims replies, and records their delivery.
- `JournalRepository` reads the history of a task.
- `ReceiptRepository` makes each reply take effect once.

The rules and the SQL that they run are in `sql/`.
"""

from recovery.repositories.inbox import InboxRepository
from recovery.repositories.journal import JournalRepository
from recovery.repositories.outbox import OutboxRepository
from recovery.repositories.receipts import ReceiptRepository
from recovery.repositories.tasks import TaskRepository

__all__ = ["InboxRepository", "JournalRepository", "OutboxRepository", "ReceiptRepository", "TaskRepository"]
