"""litequeue: takes tasks one by one. By its own default, a power cut may lose tasks that were acknowledged."""

import time

from driver import in_threads
from litequeue import LiteQueue


def opened(url, synchronous):
    queue = LiteQueue(url.removeprefix("sqlite:///"))
    if synchronous:
        queue.conn.execute(f"PRAGMA synchronous = {synchronous}")
    return queue


def enqueue(url, tasks, callers, synchronous=""):
    queue = opened(url, synchronous)
    return in_threads(lambda number: queue.put(str(number)), tasks, callers)


def process(url, tasks, synchronous=""):
    queue = opened(url, synchronous)
    with queue.transaction(mode="IMMEDIATE"):
        for number in range(tasks):
            queue.put(str(number))
    started = time.perf_counter()
    while message := queue.pop():
        queue.done(message.message_id, claim_id=message.claim_id)
    seconds = time.perf_counter() - started
    assert queue.done_count() == tasks
    return seconds
