"""A job that runs in chunks in the torture. Like `batches.py`, it has its own rules, and is hidden from the checker."""

from __future__ import annotations

import json
import random
import time
from collections import defaultdict
from collections.abc import Iterator
from typing import Any

import sqlalchemy as sa

from recovery import App, AuthContext, Envelope, NextChunk, Queue
from recovery.model.chunks import position_in
from recovery.testing import Violation

from ..harness.databases import Tables
from ..harness.measure import say
from .batches import hide_from_checker

QUEUE = "chunks"
PAGES = 8


def prepare(tables: Tables) -> None:
    """Create the table in which the function stores a row for each chunk."""
    with tables.begin() as connection:
        connection.exec_driver_sql(f"CREATE TABLE {tables.prefix}pages (job TEXT NOT NULL, page INTEGER NOT NULL)")


def add_function(app: App, prefix: str) -> None:
    """Register the job. Some of its chunks raise after they have written."""

    @app.task(queue=QUEUE, session=True, backoff=0)
    def copy(session: Any, job: str, page: int = 0) -> NextChunk | None:
        time.sleep(random.uniform(0, 0.02))
        session.execute(sa.text(f"INSERT INTO {prefix}pages VALUES (:job, :page)"), {"job": job, "page": page})
        if random.random() < 0.03:
            raise ValueError("This chunk fails.")
        return NextChunk(page=page + 1) if page + 1 < PAGES else None


def send_one(queue: Queue, auth: AuthContext, name: str, chance: random.Random) -> None:
    """Send a job, and sometimes cancel it while it runs."""
    payload = {"recovery:function": "copy", "job": name}
    envelope = Envelope(f"{QUEUE}:{name}", auth.principal, payload, queue=QUEUE, max_attempts=10, reply_to=None)
    ack = queue.receive(envelope, auth)
    if chance.random() < 0.2:
        time.sleep(chance.uniform(0, 0.1))
        queue.cancel(ack.task_id)


def judge(tables: Tables) -> Iterator[Violation]:
    """Check that each job has stored exactly the pages before its position, or all of them if it is done."""
    schema = tables.schema
    tasks = schema.tasks
    pages = defaultdict(list)
    with tables.begin() as connection:
        for job, page in connection.exec_driver_sql(f"SELECT job, page FROM {tables.prefix}pages ORDER BY page"):
            pages[job].append(page)
        joined = tasks.join(schema.inbox, schema.inbox.c.number == tasks.c.number)
        joined = joined.outerjoin(schema.checkpoints, schema.checkpoints.c.number == tasks.c.number)
        columns = (schema.inbox.c.payload, tasks.c.state, schema.checkpoints.c.data)
        rows = connection.execute(sa.select(*columns).select_from(joined).where(tasks.c.queue == QUEUE)).all()
    hide_from_checker(tables, QUEUE)
    say(f"{len(rows):,} long jobs have committed {sum(map(len, pages.values())):,} chunks")
    for row in rows:
        job = json.loads(row.payload)["job"]
        position = position_in(json.loads(row.data or "null"))
        next_page = 0 if position is None else position.arguments["page"]
        if (stored := pages.pop(job, [])) != list(range(PAGES if row.state == "done" else next_page)):
            yield Violation("one effect", job, f"it is {row.state} at page {next_page}, and has stored {stored}")
    yield from (Violation("one effect", job, "it has an effect and no task") for job in pages)
