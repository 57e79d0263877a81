"""procrastinate: fetches one job at a time, over psycopg. It logs nothing, and its pool starts with one connection."""

import asyncio
from contextlib import contextmanager

import procrastinate
import sqlalchemy as sa
from driver import counter, serving
from session_senders import transactions
from sqlalchemy.orm import sessionmaker
from workloads import (
    CONFIRM_ORDER,
    CREATE_ORDERS,
    FILL_ORDERS,
    INSERT_ORDER,
    UNCONFIRMED_ORDERS,
    arguments_of,
    backlog_size,
    count_task,
    in_processes,
    mark_start,
    measure_backlog,
    measure_fleet,
    measure_requests,
    measure_sends,
)

POOL = {"min_size": 1, "max_size": 4}
WORKERS = "SELECT count(*) FROM procrastinate_workers"


@contextmanager
def sender(url):
    """An open app that can defer jobs. The tables are installed."""
    with procrastinate.App(connector=procrastinate.SyncPsycopgConnector(conninfo=url, **POOL)).open() as app:
        app.schema_manager.apply_schema()
        yield app


def worker_app(url, autocommit, slots=1):
    """Autocommit is not the default, but saves the round trips of BEGIN and COMMIT."""

    async def configure(connection):
        if autocommit:
            await connection.set_autocommit(True)

    sizes = POOL | {"max_size": POOL["max_size"] + slots - 1}
    connector = procrastinate.PsycopgConnector(conninfo=url, configure=configure, **sizes)
    return procrastinate.App(connector=connector)


def sessions(url):
    return sessionmaker(sa.create_engine(url.replace("postgresql:", "postgresql+psycopg:", 1), pool_size=10))


def backlog(url, tasks, uses_session, slots=1, **options):
    count = backlog_size(tasks)
    with sender(url) as app:
        app.connector.execute_query(CREATE_ORDERS)
        app.connector.execute_query(FILL_ORDERS.format(count=count))
        app.configure_task("confirm").batch_defer(*({"order_id": order_id} for order_id in range(count)))
    with serving(__name__, "serve_backlog", tasks=tasks, uses_session=uses_session, slots=slots) as worker:
        yield from measure_backlog(url, worker, counter(url, UNCONFIRMED_ORDERS), tasks=tasks, **options)


def serve_backlog(url, tasks, uses_session, slots):
    """The UPDATE commits by itself: in a session as in the README, or as one statement on the worker's own pool."""
    app = worker_app(url, autocommit=not uses_session, slots=slots)
    new_session = sessions(url)

    def in_session(order_id):
        with new_session.begin() as session:
            session.execute(sa.text(CONFIRM_ORDER.format(id=":id")), {"id": order_id})
        count_task(tasks)

    async def on_pool(order_id):
        await app.connector.execute_query_async(CONFIRM_ORDER.format(id="%(id)s"), id=order_id)
        count_task(tasks)

    app.task(name="confirm")(in_session if uses_session else on_pool)
    app.run_worker(concurrency=slots)


def web_requests(url, tasks, uses_session):
    """Both rows send from a session, because the kind of handler does not matter to the sender."""
    new_session = sessions(url)

    def request(order_id, sends):
        with new_session.begin() as session:
            session.execute(sa.text(INSERT_ORDER.format(id=":id")), {"id": order_id})
            if sends:
                connection = session.connection().connection.driver_connection
                app.configure_task("confirm", connection=connection).defer(order_id=order_id)

    with sender(url) as app:
        app.connector.execute_query(CREATE_ORDERS)
        yield from measure_requests(request, tasks)


def send_cost(url, tasks, driver):
    def task_in(session):
        return app.configure_task("notify", connection=session.connection().connection.driver_connection)

    def send(session, number):
        task_in(session).defer(**arguments_of(number))

    def send_all(session, numbers):
        task_in(session).batch_defer(*map(arguments_of, numbers))

    with sender(url) as app, transactions(url, driver) as commit:
        yield from measure_sends(commit, send, send_all, tasks)


def fleet(url, processes, queues, **sizes):
    def send(calls):
        app.configure_task("hold", queue="queue-0").batch_defer(*calls)

    with sender(url) as app, serving(__name__, "serve_fleet", processes=processes, queues=queues) as worker:
        yield from measure_fleet(url, worker, counter(url, WORKERS), send, processes=processes, **sizes)


def serve_fleet(url, processes, queues):
    app = worker_app(url, autocommit=True)

    @app.task(name="hold")
    async def hold(sent_at, hold_seconds):
        mark_start(sent_at)
        await asyncio.sleep(hold_seconds)

    in_processes(processes, lambda: app.run_worker(queues=[f"queue-{number}" for number in range(queues)]))
