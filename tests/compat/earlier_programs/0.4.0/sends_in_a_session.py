"""A function with a session waits for a task that it has sent, lets a helper commit, and sends from a forked child."""

import multiprocessing
import os

import sqlalchemy as sa
from sqlalchemy.orm import sessionmaker

import recovery
from recovery.worker import Worker

recovery.migrate()
Session = sessionmaker(sa.create_engine(os.environ["RECOVERY_URL"]))
app = recovery.App(session=Session, principal="shop")


@app.task(queue="taxes")
def tax() -> int:
    return 19


@app.task(session=True, max_attempts=1)
def invoice(session) -> int:
    queue = app.get_queue()
    child = multiprocessing.get_context("fork").Process(target=queue.send, args=["copies", {}])
    child.start()
    child.join()
    rate = queue.wait(queue.send(tax.message()).task_id, 30).result
    queue.send("copies", {})
    with Session.begin() as helper:
        helper.execute(sa.text("CREATE TABLE audit AS SELECT 1 AS line"))
    return rate


queue = recovery.Queue.open(principal="shop")
task_id = invoice.send().task_id
Worker(queue, app).run(drain=True)
assert queue.task(task_id).result == 19, queue.task(task_id).reason
assert len(queue.tasks(queue="copies")) == 2
