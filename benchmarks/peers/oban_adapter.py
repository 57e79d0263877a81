"""oban: fetches jobs in batches, over psycopg."""

import asyncio

from driver import CONNECTIONS, Progress, counter, in_coroutines
from oban import Oban, worker
from oban.schema import install

OPEN = "SELECT count(*) FROM oban_jobs WHERE state <> 'completed'"


def prepared(progress):
    """A worker that only counts, and waits if handlers do."""

    @worker(queue="default")
    class Task:
        async def process(self, job):
            await progress.handle_async()

    return Task


def enqueue(url, tasks, callers):
    async def run():
        pool = await Oban.create_pool(url, min_size=CONNECTIONS, max_size=CONNECTIONS)
        await install(pool)
        oban, task = Oban(pool=pool), prepared(Progress(tasks))
        seconds = await in_coroutines(lambda number: oban.enqueue(task.new({"number": number})), tasks, callers)
        await pool.close()
        return seconds

    return asyncio.run(run())


def process(url, tasks, limit, handler_ms):
    async def run():
        progress = Progress(tasks, handler_ms)
        pool = await Oban.create_pool(url, min_size=CONNECTIONS, max_size=CONNECTIONS)
        await install(pool)
        task = prepared(progress)
        await Oban(pool=pool).enqueue_many([task.new({"number": number}) for number in range(tasks)])
        async with Oban(pool=pool, queues={"default": limit}, stager={"interval": 0.1}):
            seconds = await asyncio.to_thread(progress.wait, counter(url, OPEN))
        await pool.close()
        return seconds

    return asyncio.run(run())
