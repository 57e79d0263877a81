"""The rules and their SQL. A repository works in the `Unit` that it is given, and never commits.

These classes trust their arguments and their transaction. The ones that users call, such as `recovery.TaskRepository`,
check both first: see `recovery.queue.repositories`.
"""

from typing import TYPE_CHECKING

from recovery.compat.paths import former_module
from recovery.repositories.access.tokens import TokenRepository
from recovery.repositories.access.webhooks import WebhookRepository
from recovery.repositories.exchange import ExchangeRepository
from recovery.repositories.inbox import MessageRepository
from recovery.repositories.journal import JournalEntryRepository
from recovery.repositories.keys import KeyRepository
from recovery.repositories.logs import LogRepository
from recovery.repositories.outbox import ReplyRepository
from recovery.repositories.readiness import ReadinessRepository
from recovery.repositories.receipts import EffectRepository
from recovery.repositories.retention import RetentionRepository
from recovery.repositories.schedules import ScheduleRepository
from recovery.repositories.tasks.callers import CallerRepository
from recovery.repositories.tasks.cancellations import CancellationRepository
from recovery.repositories.tasks.claims import ClaimRepository
from recovery.repositories.tasks.continuations import ContinuationRepository
from recovery.repositories.tasks.endings import EndingRepository
from recovery.repositories.tasks.lists import ListRepository
from recovery.repositories.tasks.lookups import LookupRepository
from recovery.repositories.tasks.resolutions import ResolutionRepository
from recovery.repositories.tasks.retries import RetryRepository
from recovery.repositories.tasks.retry_plans import RetryPlanRepository
from recovery.repositories.unit import Unit
from recovery.repositories.workers import WorkerRepository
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
    "ExchangeRepository",
    "JournalEntryRepository",
    "KeyRepository",
    "ListRepository",
    "LogRepository",
    "LookupRepository",
    "MessageRepository",
    "NoticeRepository",
    "QuestionRepository",
    "ReadinessRepository",
    "ReplyRepository",
    "ResolutionRepository",
    "RetentionRepository",
    "RetryPlanRepository",
    "RetryRepository",
    "ScheduleRepository",
    "StepRepository",
    "TokenRepository",
    "Unit",
    "WebhookRepository",
    "WorkerRepository",
]

if not TYPE_CHECKING:  # A type checker would accept every misspelt name.
    __getattr__ = former_module("recovery.queue.repositories")  # `TaskRepository` and the like are the public ones.
