"""Fixtures for pytest. In conftest.py, write: pytest_plugins = ["recovery.testing.fixtures"]."""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import Any

import pytest

from recovery.queue import Queue
from recovery.storage.clock import ManualClock
from recovery.storage.database import url_of
from recovery.testing.running import temporary_queue
from recovery.testing.webhooks import FakeWebhooks, fake_webhooks


@pytest.fixture
def recovery_clock() -> ManualClock:
    """The clock of `recovery_queue`. It moves only when you call `advance(seconds)`."""
    return ManualClock(round(time.time()))


@pytest.fixture
def recovery_queue(recovery_clock: ManualClock, monkeypatch: pytest.MonkeyPatch) -> Iterator[Queue]:
    """An empty queue in a temporary database, which acts as the user `test`.

    During the test, `Queue.open()` without a URL and `my_task.send()` also use this database.
    """
    with temporary_queue(clock=recovery_clock) as queue:
        url = url_of(queue)
        open_queue = Queue.open

        def open_with_clock(url_or_default: Any = None, /, **settings: Any) -> Queue:
            target = settings.pop("url", url_or_default)
            if target in (None, url):
                settings.setdefault("clock", recovery_clock)
            return open_queue(target, **settings)

        monkeypatch.setenv("RECOVERY_URL", url)
        monkeypatch.setattr(Queue, "open", staticmethod(open_with_clock))
        yield queue


@pytest.fixture
def recovery_webhooks() -> Iterator[FakeWebhooks]:
    """Records and answers the requests of `post_webhook` during the test, and sends none."""
    with fake_webhooks() as webhooks:
        yield webhooks
