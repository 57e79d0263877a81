"""The sends of a function with a session are recognized as duplicates at once, and are undone with its savepoints."""

import os
from contextlib import suppress

import sqlalchemy as sa
from sqlalchemy.orm import sessionmaker

import recovery
from recovery.worker import Worker

recovery.migrate()
app = recovery.App(session=sessionmaker(sa.create_engine(os.environ["RECOVERY_URL"])), principal="shop")


@app.task(session=True, max_attempts=1)
def welcome(session) -> list[bool]:
    queue = app.get_queue()
    first = queue.send("mail", {}, message_id="kept")
    with suppress(KeyError), session.begin_nested():
        queue.send("mail", {}, message_id="undone")
        raise KeyError
    is_cancelled = queue.cancel(queue.send("mail", {}, message_id="withdrawn").task_id)
    return [first.duplicate, queue.send("mail", {}, message_id="kept").duplicate, is_cancelled]


queue = recovery.Queue.open(principal="shop")
task_id = welcome.send().task_id
Worker(queue, app).run(drain=True)
assert queue.task(task_id).result == [False, True, True], queue.task(task_id).reason
states = {task.message_id: task.state for task in queue.tasks(queue="mail")}
assert states == {"kept": "pending", "withdrawn": "cancelled"}
