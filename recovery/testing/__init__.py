"""Tools for testing programs that use the queue.

- `run_claimable` runs your handlers.
- `run_request` runs a whole workflow, including its child tasks and questions.
- `recovery.testing.fixtures` provides a test queue as a pytest fixture.
- `redirect` points the application's own queue at a test's database.
- `fake_webhooks` records and answers the requests of `post_webhook`.
- `recovery.testing.recording` records a process's queue operations in a history file.
- `check` compares those history files with the contents of the tables.
"""

from recovery.testing.checker import RULES, Verdict, check
from recovery.testing.evidence import Evidence, Violation
from recovery.testing.history import DamagedHistory, History, Operation, in_folder, read_histories
from recovery.testing.redirecting import redirect, redirect_async
from recovery.testing.running import (
    make_claim,
    run_claimable,
    run_claimable_async,
    run_request,
    run_request_async,
    sent,
    temporary_queue,
)
from recovery.testing.tables import Place
from recovery.testing.webhooks import FakeWebhooks, WebhookRequest, fake_webhooks

__all__ = [
    "RULES",
    "DamagedHistory",
    "Evidence",
    "FakeWebhooks",
    "History",
    "Operation",
    "Place",
    "Verdict",
    "Violation",
    "WebhookRequest",
    "check",
    "fake_webhooks",
    "in_folder",
    "make_claim",
    "read_histories",
    "redirect",
    "redirect_async",
    "run_claimable",
    "run_claimable_async",
    "run_request",
    "run_request_async",
    "sent",
    "temporary_queue",
]
