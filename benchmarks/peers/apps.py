"""The task functions that `recovery work --app` runs in the scenarios `example` and `fleet`."""

import os
import time

import sqlalchemy as sa
from sqlalchemy import orm
from workloads import CONFIRM_ORDER, count_task, mark_start  # type: ignore[import-not-found]

import recovery

URL = os.environ["BENCH_URL"]  # `recovery work` may hide RECOVERY_URL from its handlers.
TASKS = int(os.environ.get("BENCH_TASKS", 0))
QUEUES = int(os.environ.get("BENCH_QUEUES", 1))

engine = sa.create_engine(URL.replace("postgresql:", "postgresql+psycopg:", 1))
Session = orm.sessionmaker(engine)
shop = recovery.App(session=Session, principal="shop")
fleet = recovery.App(url=URL, principal="shop")


@shop.task(queue="orders", max_attempts=5, session=True)
def confirm(session: orm.Session, order_id: int) -> str:
    """The README's example."""
    session.execute(sa.text(CONFIRM_ORDER.format(id=":id")), {"id": order_id})
    count_task(TASKS)
    return f"Order {order_id} is confirmed."


def hold(sent_at: float, hold_seconds: float) -> None:
    """Mark how long the task took to get here, and occupy the slot."""
    mark_start(sent_at)
    time.sleep(hold_seconds)


hold_in_queue = [fleet.task(queue=f"queue-{number}")(hold) for number in range(QUEUES)]
