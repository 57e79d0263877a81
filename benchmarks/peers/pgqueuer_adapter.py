"""pgqueuer: fetches jobs in batches, over asyncpg. It runs on uvloop, as under its own command."""

import asyncio
import inspect
import json
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, contextmanager, nullcontext

import asyncpg
import uvloop
from driver import (
    CONNECTIONS,
    WORKERS_CONNECTIONS,
    Progress,
    connect_asyncpg,
    counter,
    in_coroutines,
    latencies,
    mark,
    serving,
)
from pgqueuer import PgQueuer
from pgqueuer.db import AsyncpgDriver, AsyncpgPoolDriver
from pgqueuer.queries import Queries
from pgqueuer.types import QueueExecutionMode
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


@contextmanager
def sender(url):
    """Install the tables. Yield a function that runs coroutines, a connection, and pgqueuer's queries on it."""
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        run = runner.get_loop().run_until_complete
        connection = run(connect_asyncpg(url))
        queries = Queries(AsyncpgDriver(connection))
        run(queries.install())
        yield run, connection, queries


@asynccontextmanager
async def opened(url, pooled):
    """A driver, and the tables. A pool resets a connection after each use, which costs a round trip."""
    if pooled:
        driver = AsyncpgPoolDriver(link := await asyncpg.create_pool(url, min_size=CONNECTIONS, max_size=CONNECTIONS))
    else:
        driver = AsyncpgDriver(link := await connect_asyncpg(url))
    await Queries(driver).install()
    yield driver
    await link.close()


def enqueue(url, tasks, callers):
    async def run():
        async with opened(url, pooled=callers > 1) as driver:
            queries = Queries(driver)
            return await in_coroutines(
                lambda number: queries.enqueue("task", b'{"number":%d}' % number), tasks, callers
            )

    return uvloop.run(run())


def send_cost(url, tasks, driver):
    def payload(number):
        return json.dumps(arguments_of(number)).encode()

    def send(number):
        return queries.enqueue("notify", payload(number))

    def send_all(numbers):
        return queries.enqueue(["notify"] * len(numbers), [payload(number) for number in numbers], [0] * len(numbers))

    async def commit(send, items):
        async with connection.transaction():
            for item in items:
                await send(item)

    with sender(url) as (run, connection, queries):
        yield from measure_sends(lambda send, items: run(commit(send, items)), send, send_all, tasks)


def process(url, tasks, batch, limit, handler_ms, pooled):
    progress = Progress(tasks, handler_ms)

    async def run():
        async with opened(url, pooled) as driver:
            payloads = [b'{"number":%d}' % number for number in range(tasks)]
            await Queries(driver).enqueue(["task"] * tasks, payloads, [0] * tasks)
            queuer = PgQueuer(driver)

            @queuer.entrypoint("task")
            async def task(job):
                await progress.handle_async()

            worker = asyncio.create_task(
                queuer.qm.run(batch_size=batch, max_concurrent_tasks=limit, mode=QueueExecutionMode.drain)
            )
            seconds = await asyncio.to_thread(progress.wait, counter(url, "SELECT count(*) FROM pgqueuer"))
            await worker
            return seconds

    return uvloop.run(run())


def latency(url, tasks):
    with sender(url) as (run, _, queries), serving(__name__, "serve") as worker:
        return latencies(worker, lambda: run(queries.enqueue("task", b"%f" % time.monotonic())), tasks)


def serve(url):
    """The worker of `latency`, with the default settings."""

    async def run():
        queuer = PgQueuer(AsyncpgDriver(await connect_asyncpg(url, "worker")))

        @queuer.entrypoint("task")
        async def task(job):
            mark(time.monotonic() - float(job.payload))

        await queuer.qm.run()

    uvloop.run(run())


def backlog(url, tasks, counts_connections=False, **form):
    count = backlog_size(tasks)
    with sender(url) as (run, connection, queries):
        run(connection.execute(CREATE_ORDERS))
        run(connection.execute(FILL_ORDERS.format(count=count)))
        run(queries.enqueue(["confirm"] * count, [b"%d" % order_id for order_id in range(count)], [0] * count))
        with serving(
            __name__, "serve_handler" if "handler" in form else "serve_backlog", tasks=tasks, **form
        ) as worker:
            unconfirmed = counter(url, UNCONFIRMED_ORDERS)
            yield from measure_backlog(url, worker, unconfirmed, tasks=tasks, counts_connections=counts_connections)


def serve_handler(url, tasks, handler, slots, batch, limit):
    """The worker of `same-handler`. If it may hold more jobs than it has slots, the others wait at a semaphore."""
    from order_handlers import committing_handler  # The other scenarios do not load SQLAlchemy.

    function = committing_handler(handler, url, slots, tasks)
    is_async = inspect.iscoroutinefunction(function)

    async def run():
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(slots))
        queuer = PgQueuer(AsyncpgDriver(await connect_asyncpg(url, "worker")))
        gate = asyncio.Semaphore(slots) if limit > slots else nullcontext()

        @queuer.entrypoint("confirm")
        async def confirm(job):
            order_id = int(job.payload)
            async with gate:
                await (function(order_id) if is_async else asyncio.to_thread(function, order_id))

        await queuer.qm.run(batch_size=batch, max_concurrent_tasks=limit)

    uvloop.run(run())


class Gatherer:
    """Sends the UPDATEs of the handlers that started together with one `executemany`."""

    def __init__(self, pool):
        self._pool = pool
        self._rows = []
        self._sending = None

    async def execute(self, statement, *row):
        """Return once this UPDATE is committed."""
        if not self._rows:
            self._sending = asyncio.create_task(self._send(statement))
        self._rows.append(row)
        await asyncio.shield(self._sending)

    async def _send(self, statement):
        rows = self._rows
        self._rows = []
        await self._pool.executemany(statement, rows)


def serve_backlog(url, tasks, batch=1, limit=0, pool_size=0, gathers=False):
    """The handler's UPDATE commits by itself, on the worker's one connection or on a pool for the handlers."""

    async def run():
        driver = AsyncpgDriver(await connect_asyncpg(url, "worker"))
        database = driver
        if pool_size:
            database = await connect_asyncpg(url, "worker", pool_size=pool_size)
        if gathers:
            database = Gatherer(database)
        queuer = PgQueuer(driver)

        @queuer.entrypoint("confirm")
        async def confirm(job):
            await database.execute(CONFIRM_ORDER.format(id="$1"), int(job.payload))
            count_task(tasks)

        await queuer.qm.run(batch_size=batch, max_concurrent_tasks=limit)

    uvloop.run(run())


def web_requests(url, tasks):
    async def request(order_id, sends):
        async with connection.transaction():
            await connection.execute(INSERT_ORDER.format(id="$1"), order_id)
            if sends:
                await queries.enqueue("confirm", b"%d" % order_id)

    with sender(url) as (run, connection, queries):
        run(connection.execute(CREATE_ORDERS))
        yield from measure_requests(lambda order_id, sends: run(request(order_id, sends)), tasks)


def fleet(url, processes, queues, **sizes):
    def send(calls):
        payloads = [json.dumps(call).encode() for call in calls]
        run(queries.enqueue(["queue-0"] * len(calls), payloads, [0] * len(calls)))

    with (
        sender(url) as (run, _, queries),
        serving(__name__, "serve_fleet", processes=processes, queues=queues) as worker,
    ):
        yield from measure_fleet(url, worker, counter(url, WORKERS_CONNECTIONS), send, processes=processes, **sizes)


def serve_fleet(url, processes, queues):
    """Workers with the default settings. An entrypoint stands for a queue."""

    async def hold(job):
        call = json.loads(job.payload)
        mark_start(call["sent_at"])
        await asyncio.sleep(call["hold_seconds"])

    async def run():
        queuer = PgQueuer(AsyncpgDriver(await connect_asyncpg(url, "worker")))
        for number in range(queues):
            queuer.entrypoint(f"queue-{number}")(hold)
        await queuer.qm.run()

    in_processes(processes, lambda: uvloop.run(run()))
