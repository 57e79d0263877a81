"""The task functions that `recovery work --app` runs in the scenarios `example` and `fleet`."""

import json
import os
import time

import sqlalchemy as sa
from order_handlers import committing_handler, handler_with_session, session_factory  # type: ignore[import-not-found]
from sqlalchemy import orm
from workloads import CONFIRM_ORDER, count_task, mark_start  # type: ignore[import-not-found]

import recovery

URL = os.environ["BENCH_URL"]  # `recovery work` may hide RECOVERY_URL from its handlers.
TASKS = int(os.environ.get("BENCH_TASKS", 0))
QUEUES = int(os.environ.get("BENCH_QUEUES", 1))

engine = sa.create_engine(URL.replace("postgresql:", "postgresql+psycopg:", 1), pool_size=10)
Session = orm.sessionmaker(engine)
shop = recovery.App(session=Session, principal="shop")
fleet = recovery.App(url=URL, principal="shop")


@shop.task(queue="orders", max_attempts=5, session=True)
def confirm(session: orm.Session, order_id: int) -> str:
    """The README's example."""
    session.execute(sa.text(CONFIRM_ORDER.format(id=":id")), {"id": order_id})
    count_task(TASKS)
    return f"Order {order_id} is confirmed."


def confirm_all(session: orm.Session, order_ids: list[int]) -> list[str]:
    """The example of the guide to batches."""
    session.execute(sa.text(CONFIRM_ORDER.format(id=":id")), [{"id": order_id} for order_id in order_ids])
    return _results(order_ids)


def confirm_each(session: orm.Session, order_ids: list[int]) -> list[str]:
    """The same with one statement for each order."""
    update = sa.text(CONFIRM_ORDER.format(id=":id"))
    for order_id in order_ids:
        session.execute(update, {"id": order_id})
    return _results(order_ids)


def _results(order_ids: list[int]) -> list[str]:
    for _ in order_ids:
        count_task(TASKS)
    return [f"Order {order_id} is confirmed." for order_id in order_ids]


def batch_shop() -> recovery.App:
    """Return an App for the function that BENCH_FUNCTION names."""
    app = recovery.App(session=Session, principal="shop")
    function = {"all": confirm_all, "each": confirm_each}[os.environ["BENCH_FUNCTION"]]
    app.task(queue="orders", name="confirm", max_attempts=5, session=True, batch=100)(function)
    return app


def same_handler_shop() -> recovery.App:
    """Return an App for the handler that BENCH_HANDLER describes."""
    kind, slots, gets_session = json.loads(os.environ["BENCH_HANDLER"])
    # The async engine connects with its own function, so the queue needs an explicit sslmode. This is libpq's default.
    os.environ.setdefault("PGSSLMODE", "prefer")
    app = recovery.App(url=URL, principal="shop")
    if gets_session:
        app.task(name="confirm", session=session_factory(kind, URL, slots))(handler_with_session(kind, TASKS))
    else:
        app.task(committing_handler(kind, URL, slots, TASKS), name="confirm")
    return app


def hold(sent_at: float, hold_seconds: float) -> None:
    """Mark how long the task took to get here, and occupy the slot."""
    mark_start(sent_at)
    time.sleep(hold_seconds)


hold_in_queue = [fleet.task(queue=f"queue-{number}")(hold) for number in range(QUEUES)]
