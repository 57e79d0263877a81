"""BeanQueue: commits a handler's writes together with its task's ending, in a SQLAlchemy session on psycopg2."""

import os

import bq
import sqlalchemy as sa
from bq.db.base import Base
from driver import counter, serving
from order_handlers import handler_with_session
from workloads import CREATE_ORDERS, FILL_ORDERS, UNCONFIRMED_ORDERS, backlog_size, measure_backlog

ENGINE = sa.create_engine(os.environ["BENCH_URL"].replace(":", "+psycopg2:", 1), pool_size=15)
CONFIG = bq.Config(PROCESSOR_PACKAGES=["beanqueue_adapter"], EVENT_MODEL=None, METRICS_HTTP_SERVER_ENABLED=False)
QUEUE = bq.BeanQueue(config=CONFIG, engine=ENGINE)
handler = None


@QUEUE.processor()
def confirm(db, order_id):
    handler(db, order_id)


def backlog(url, tasks, slots=1, batch=None, counts_connections=False, **_):
    count = backlog_size(tasks)
    with ENGINE.begin() as connection:
        Base.metadata.create_all(connection)
        connection.exec_driver_sql(CREATE_ORDERS)
        connection.exec_driver_sql(FILL_ORDERS.format(count=count))
    with QUEUE.make_session() as session:
        session.add_all(confirm.run(order_id=order_id) for order_id in range(count))
        session.commit()
    with serving(__name__, "serve_handler", tasks=tasks, slots=slots, batch=batch or slots) as worker:
        unconfirmed = counter(url, UNCONFIRMED_ORDERS)
        yield from measure_backlog(url, worker, unconfirmed, tasks=tasks, counts_connections=counts_connections)


def serve_handler(url, tasks, slots, batch):
    """With one thread, all tasks of a batch share a commit. With more, each has its own."""
    global handler
    handler = handler_with_session("Session", tasks)
    CONFIG.MAX_WORKER_THREADS = slots
    CONFIG.BATCH_SIZE = batch
    QUEUE.process_tasks(())
