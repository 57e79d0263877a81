"""persist-queue, SQLiteQueue: deletes a task when it is fetched."""

import time
from pathlib import Path

from driver import in_threads
from persistqueue import SQLiteQueue


def opened(url):
    return SQLiteQueue(str(Path(url.removeprefix("sqlite:///")).parent), multithreading=True)


def enqueue(url, tasks, callers):
    return in_threads(opened(url).put, tasks, callers)


def process(url, tasks):
    queue = opened(url)
    for number in range(tasks):
        queue.put(number)
    started = time.perf_counter()
    for _ in range(tasks):
        queue.get(block=False)
    return time.perf_counter() - started
