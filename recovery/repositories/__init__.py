"""The repositories. None of them commits.

Users call `InboxRepository`, `TaskRepository`, `OutboxRepository`, `JournalRepository` and `ReceiptRepository`, which
check their arguments, and give each call a savepoint. The others have the rules and their SQL: they work in the `Unit`
that they are given, and trust their transaction.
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

__all__ = [
    "CallerRepository",
    "CancellationRepository",
    "ClaimRepository",
    "ContinuationRepository",
    "EffectRepository",
    "EndingRepository",
    "EventRepository",
    "ExchangeRepository",
    "InboxRepository",
    "JournalEntryRepository",
    "JournalRepository",
    "KeyRepository",
    "LimitRepository",
    "ListRepository",
    "LogRepository",
    "LookupRepository",
    "MessageRepository",
    "NoticeRepository",
    "OutboxRepository",
    "QuestionRepository",
    "ReadinessRepository",
    "ReceiptRepository",
    "ReplyRepository",
    "ResolutionRepository",
    "RetentionRepository",
    "RetryPlanRepository",
    "RetryRepository",
    "ScheduleRepository",
    "StepRepository",
    "TaskRepository",
    "TokenRepository",
    "Unit",
    "WebhookRepository",
    "WorkerRepository",
]
