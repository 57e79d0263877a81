"""An operator who pauses one tenant after another, and the check that no task of a paused tenant has started."""

from __future__ import annotations

import random
import time
import uuid
from collections.abc import Iterable, Iterator
from functools import partial
from pathlib import Path

from recovery import Envelope, Queue
from recovery.testing import History, Violation
from recovery.testing.recording import RecordedQueue
from recovery.testing.tables import QueueRows

from ..harness.databases import Tables
from .actors import AUTH, LIMITS, SENDER, SETTINGS, TENANTS, until_answered
from .faults import Event, FaultLog
from .limits import starts

PAUSE_SECONDS = 2.0
STORED_PAUSE = "stored_pause"
"""The kind of event that names a tenant, and the times between which its pause was certainly stored."""


def pause_a_tenant(tables: Tables, log: FaultLog, folder: Path) -> None:
    """Pause a tenant of the limited queue for a while, and send it a task that only the pause holds back."""
    tenant = random.choice(TENANTS)
    name = f"pause-{uuid.uuid4()}"
    payload = {"message": name, "text": "", "takes_steps": False}
    envelope = Envelope(message_id=name, sender=SENDER, payload=payload, queue=LIMITS.queue, tenant=tenant)
    with (
        History(folder / f"{name}.jsonl", name, sync=False) as history,
        Queue.open(tables.url, table_prefix=tables.prefix, lazy=True, **SETTINGS) as queue,
    ):
        until_answered(partial(queue.pause, LIMITS.queue, tenant=tenant))
        began_at = time.time()
        until_answered(RecordedQueue(queue, history).receive, envelope, AUTH)
        time.sleep(PAUSE_SECONDS)
        log.add(STORED_PAUSE, tenant, f"{began_at} {time.time()}")
        until_answered(partial(queue.unpause, LIMITS.queue, tenant=tenant))


def violations(rows: QueueRows, events: Iterable[Event]) -> Iterator[Violation]:
    """Yield what breaks clause 17.12."""
    spans = {tenant: starts(rows, LIMITS.queue, tenant) for tenant in TENANTS}
    for pause in (event for event in events if event.kind == STORED_PAUSE):
        began_at, ended_at = map(float, pause.detail.split())
        if count := sum(began_at < span.began_at < ended_at for span in spans[pause.life]):
            yield Violation("limits hold", f"tenant {pause.life}", f"{count} of its tasks started during its pause")
