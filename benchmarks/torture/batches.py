"""A function with `batch=` and a session in the torture. It has its own rules, and is hidden from the checker."""

from __future__ import annotations

import json
import random
import time
from collections import Counter
from collections.abc import Iterator

import sqlalchemy as sa

from recovery import App, AuthContext, Envelope, Queue, open_engine
from recovery.testing import Violation
from recovery.testing.tables import read_open_tasks
from recovery.testing.waiting_rules import stranded

from ..harness.databases import Tables
from ..harness.measure import say

QUEUE = "batches"
BAD = "bad:"
TASKS_AT_ONCE = 30


def prepare(tables: Tables) -> None:
    """Create the table in which the function stores a row for each item."""
    with tables.begin() as connection:
        connection.exec_driver_sql(f"CREATE TABLE {tables.prefix}confirmed (item TEXT NOT NULL)")


def new_app(url: str, prefix: str) -> App:
    """Return the App. Its function raises for a bad item, after it has written all of them."""
    from sqlalchemy.orm import Session, sessionmaker

    app = App(session=sessionmaker(open_engine(url)))

    @app.task(queue=QUEUE, session=True, batch=20, backoff=0)
    def confirm(session: Session, items: list[str]) -> list[str]:
        time.sleep(random.uniform(0, 0.02))
        session.execute(sa.text(f"INSERT INTO {prefix}confirmed VALUES (:item)"), [{"item": item} for item in items])
        if any(item.startswith(BAD) for item in items):
            raise ValueError("This item is bad.")
        return items

    return app


def send_some(queue: Queue, auth: AuthContext, name: str, chance: random.Random) -> None:
    """Send tasks, of which one in a hundred is bad and some have a key. Cancel one, which may be running by then."""
    envelopes = []
    for position in range(TASKS_AT_ONCE):
        item = f"{BAD * (chance.random() < 0.01)}{name}:{position}"
        key = f"{name}:{chance.randrange(3)}" if chance.random() < 0.2 else None
        payload = {"recovery:function": "confirm", "items": [item]}
        options = {"queue": QUEUE, "key": key, "max_attempts": 10, "reply_to": None, "expires_in": 86_400}
        envelopes.append(Envelope(message_id=f"{QUEUE}:{item}", sender=auth.principal, payload=payload, **options))  # type: ignore[arg-type]
    acks = queue.receive_all(envelopes, auth)
    time.sleep(chance.uniform(0, 0.05))
    queue.cancel(chance.choice(acks).task_id)


def judge(tables: Tables) -> Iterator[Violation]:
    """Check that exactly the done tasks have their effect, and that no good item has failed as a bad one.

    A task may end without passing its key on (clause 12.2), so keys are checked only after a sweep.
    """
    with Queue.open(tables.url, table_prefix=tables.prefix) as queue:
        queue.reconcile()
    schema = tables.schema
    tasks = schema.tasks
    with tables.begin() as connection:
        effects = Counter(connection.exec_driver_sql(f"SELECT item FROM {tables.prefix}confirmed").scalars())
        joined = tasks.join(schema.inbox, schema.inbox.c.number == tasks.c.number)
        joined = joined.outerjoin(schema.outbox, schema.outbox.c.number == tasks.c.number)
        columns = (schema.inbox.c.payload, tasks.c.state, tasks.c.last_error, schema.outbox.c.result)
        rows = connection.execute(sa.select(*columns).select_from(joined).where(tasks.c.queue == QUEUE)).all()
        open_tasks = [task for task in read_open_tasks(connection, tables.prefix) if task["queue"] == QUEUE]
    hide_from_checker(tables, QUEUE)
    say(f"The function with batch= has done {sum(row.state == 'done' for row in rows):,} of {len(rows):,} tasks")
    yield from (Violation("waits for something", *finding) for finding in stranded(open_tasks))
    for row in rows:
        (item,) = json.loads(row.payload)["items"]
        is_done = row.state == "done"
        if (count := effects.pop(item, 0)) != is_done:
            yield Violation("one effect", item, f"its task is {row.state}, and it has {count} effects")
        if is_done and (item.startswith(BAD) or json.loads(row.result) != [item]):
            yield Violation("its own result", item, f"its result is {row.result}")
        if not item.startswith(BAD) and "ValueError" in f"{row.last_error} {row.result}":
            yield Violation("its own failure", item, "it has lost an attempt to a bad item")
    yield from (Violation("one effect", item, "it has an effect and no task") for item in effects)


def hide_from_checker(tables: Tables, queue: str) -> None:
    """Delete the tasks of a queue whose operations no history has recorded."""
    schema = tables.schema
    numbers = sa.select(schema.tasks.c.number).where(schema.tasks.c.queue == queue)
    with tables.begin() as connection:
        for table in (schema.journal, schema.checkpoints, schema.outbox, schema.inbox, schema.tasks):
            connection.execute(sa.delete(table).where(table.c.number.in_(numbers)))
        connection.execute(sa.delete(schema.task_keys).where(schema.task_keys.c.queue == queue))
