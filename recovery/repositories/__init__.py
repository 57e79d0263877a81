"""The five public repositories. Each one validates its arguments, runs in your transaction, and never commits.

- `InboxRepository` stores each message once, and creates its task.
- `TaskRepository` claims tasks (with SKIP LOCKED on PostgreSQL), and ends, retries and lists them.
- `OutboxRepository` claims replies, and records their delivery.
- `JournalRepository` reads the history of a task.
- `ReceiptRepository` makes each reply take effect once.

The other classes are internal. They contain the business rules and the SQL.
"""

from recovery.repositories.access.tokens import TokenRepository
from recovery.repositories.access.webhooks import WebhookRepository
from recovery.repositories.entries import JournalEntryRepository
from recovery.repositories.exchange import ExchangeRepository
from recovery.repositories.inbox import InboxRepository, MessageRepository
from recovery.repositories.journal import JournalRepository
from recovery.repositories.keys import KeyRepository
from recovery.repositories.limits import LimitRepository
from recovery.repositories.logs import LogRepository
from recovery.repositories.outbox import OutboxRepository
from recovery.repositories.readiness import ReadinessRepository
from recovery.repositories.receipts import EffectRepository, ReceiptRepository
from recovery.repositories.replies import ReplyRepository
from recovery.repositories.retention import RetentionRepository
from recovery.repositories.schedules import ScheduleRepository
from recovery.repositories.tasks.callers import CallerRepository
from recovery.repositories.tasks.cancellations import CancellationRepository
from recovery.repositories.tasks.claims import ClaimRepository
from recovery.repositories.tasks.continuations import ContinuationRepository
from recovery.repositories.tasks.endings import EndingRepository
from recovery.repositories.tasks.lists import ListRepository
from recovery.repositories.tasks.lookups import LookupRepository
from recovery.repositories.tasks.repository import TaskRepository
from recovery.repositories.tasks.resolutions import ResolutionRepository
from recovery.repositories.tasks.retries import RetryRepository
from recovery.repositories.tasks.retry_plans import RetryPlanRepository
from recovery.repositories.unit import Unit
from recovery.repositories.workers import WorkerRepository
from recovery.repositories.workflows.events import EventRepository
from recovery.repositories.workflows.notices import NoticeRepository
from recovery.repositories.workflows.questions import QuestionRepository
from recovery.repositories.workflows.steps import StepRepository

__all__ = ["InboxRepository", "TaskRepository", "OutboxRepository", "JournalRepository", "ReceiptRepository"]  # noqa: RUF022
__all__ += [  # The internal classes.
    "CallerRepository", "CancellationRepository", "ClaimRepository", "ContinuationRepository", "EffectRepository",
    "EndingRepository", "EventRepository", "ExchangeRepository", "JournalEntryRepository", "KeyRepository",
    "LimitRepository", "ListRepository", "LogRepository", "LookupRepository", "MessageRepository", "NoticeRepository",
    "QuestionRepository", "ReadinessRepository", "ReplyRepository", "ResolutionRepository", "RetentionRepository",
    "RetryPlanRepository", "RetryRepository", "ScheduleRepository", "StepRepository", "TokenRepository", "Unit",
    "WebhookRepository", "WorkerRepository",
]  # fmt: skip
