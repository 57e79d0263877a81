"""A run of rows that violate a constraint does not put off the other tasks of a batch."""

import os

import sqlalchemy as sa
from sqlalchemy import orm

import recovery
from recovery.worker import Worker

recovery.migrate()
engine = recovery.open_engine(os.environ["RECOVERY_URL"])
app = recovery.App(session=orm.sessionmaker(engine), principal="shop")
outcomes = []


@app.task(batch=100, session=True, backoff=600)
def store(session, prices: list[int]):
    session.execute(sa.text("INSERT INTO prices VALUES (:cents)"), [{"cents": cents} for cents in prices])


def report(outcome):
    outcomes.append(outcome)
    if len(outcomes) == 30:
        worker.stop()


with engine.begin() as connection:
    connection.exec_driver_sql("CREATE TABLE prices (cents integer CHECK (cents > 0))")
queue = app.get_queue()
queue.send_all([store.message([750 if number == 20 else -1]) for number in range(30)])
worker = Worker(queue, app, report=report)
worker.run()
assert [task.attempts for task in queue.tasks()] == [1] * 30
assert len(queue.tasks(state="done")) == 1
