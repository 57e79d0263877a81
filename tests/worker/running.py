"""Runs a worker in a thread for the length of a `with` block."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from recovery.worker import Worker


@contextmanager
def running(queue, app, **options):
    worker = Worker(queue, app, **{"grace_seconds": 0, **options})
    with ThreadPoolExecutor(1) as thread:
        ended = thread.submit(worker.run)
        try:
            yield worker
        finally:
            worker.stop()
            ended.result()
