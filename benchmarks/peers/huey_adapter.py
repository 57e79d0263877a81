"""huey: deletes a task when it is fetched."""

from driver import Progress, in_threads
from huey import SqliteHuey


def prepared(url, tasks, handler_ms=0):
    huey, progress = SqliteHuey(filename=url.removeprefix("sqlite:///")), Progress(tasks, handler_ms)

    @huey.task()
    def task(number):
        progress.handle()

    return huey, task, progress


def enqueue(url, tasks, callers):
    _, task, _ = prepared(url, tasks)
    return in_threads(task, tasks, callers)


def process(url, tasks, threads, handler_ms):
    return min(process_with(url, tasks, count, handler_ms) for count in threads)


def process_with(url, tasks, threads, handler_ms):
    huey, task, progress = prepared(url, tasks, handler_ms)
    for number in range(tasks):
        task(number)
    consumer = huey.create_consumer(workers=threads, periodic=False, initial_delay=0.005, max_delay=0.01)
    consumer.start()
    seconds = progress.wait(lambda: len(huey))
    consumer.stop(graceful=True)
    return seconds
