"""pgqueuer: fetches jobs in batches, over asyncpg. It runs on uvloop, as under its own command."""

import asyncio
import time
from contextlib import asynccontextmanager

import asyncpg
import uvloop
from driver import CONNECTIONS, Progress, Worker, counter, in_coroutines, latencies, mark
from pgqueuer import PgQueuer
from pgqueuer.db import AsyncpgDriver, AsyncpgPoolDriver
from pgqueuer.queries import Queries
from pgqueuer.types import QueueExecutionMode


@asynccontextmanager
async def opened(url, pooled):
    """A driver, and the tables. A pool resets a connection after each use, which costs a round trip."""
    if pooled:
        driver = AsyncpgPoolDriver(link := await asyncpg.create_pool(url, min_size=CONNECTIONS, max_size=CONNECTIONS))
    else:
        driver = AsyncpgDriver(link := await asyncpg.connect(url))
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


def process(url, tasks, batch, limit, handler_ms):
    progress = Progress(tasks, handler_ms)

    async def run():
        async with opened(url, pooled=True) as driver:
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
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        run = runner.get_loop().run_until_complete
        queries = Queries(AsyncpgDriver(run(asyncpg.connect(url))))
        run(queries.install())
        with Worker("-m", "driver", __name__, "serve") as worker:
            return latencies(worker, lambda: run(queries.enqueue("task", b"%f" % time.monotonic())), tasks)


def serve(url):
    """The worker of `latency`, with the default settings."""

    async def run():
        queuer = PgQueuer(AsyncpgDriver(await asyncpg.connect(url)))

        @queuer.entrypoint("task")
        async def task(job):
            mark(time.monotonic() - float(job.payload))

        await queuer.qm.run()

    uvloop.run(run())
