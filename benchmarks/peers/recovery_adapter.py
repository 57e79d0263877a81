"""recovery itself, by its public API and its command alone, so that an earlier release can run this too."""

import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import sqlalchemy as sa
from driver import BATCH, TASKS_WRONG, Worker, in_threads, latencies, marks

from recovery import AuthContext, Envelope, Queue, migrate, open_engine

SENDER = "benchmark"
IDLE_SECONDS = 5.0
CONNECTIONS = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND application_name = 'worker'"


def opened(url):
    migrate(url)
    return Queue.open(url, principal=SENDER, allowed_sources={SENDER})


def store(queue, numbers):
    for first in range(0, len(numbers), 1000):
        batch = [Envelope(f"message-{number}", SENDER, {"number": number}) for number in numbers[first : first + 1000]]
        queue.receive_all(batch, AuthContext(SENDER))


def check_done(queue, tasks):
    if (done := queue.counts().ended["done"]) != tasks:
        print(f"{done:,} of {tasks:,} tasks are done.", file=sys.stderr)
        sys.exit(TASKS_WRONG)


def work(handler, slots=1, tasks=0):
    """`recovery work` with its default settings. It prints its line for each task to a file."""
    options = ["--handler", f"handlers:{handler}", *(["--slots", str(slots)] if slots > 1 else [])]
    return Worker("-m", "recovery", "work", *options, BENCH_TASKS=str(tasks), PGAPPNAME="worker")


def enqueue(url, tasks, callers):
    with opened(url) as queue:
        return in_threads(lambda number: queue.send("default", {"number": number}), tasks, callers)


def process(url, tasks, handler=None, slots=1):
    with opened(url) as queue:
        store(queue, range(tasks))
        if handler is None:
            seconds = loop_over_batches(queue, threads=1 if url.startswith("sqlite") else 2)
        else:
            with work(handler, slots, tasks) as worker:
                worker.wait_until(lambda: len(marks()) == 2 and not queue.has_open())
                seconds = time.monotonic() - marks()[0]
        check_done(queue, tasks)
    return seconds


def loop_over_batches(queue, threads):
    def loop(number):
        while claims := queue.claim_batch(f"worker-{number}", BATCH):
            queue.finish_batch([(claim, None) for claim in claims])

    with ThreadPoolExecutor(threads) as pool:
        started = time.perf_counter()
        list(pool.map(loop, range(threads)))
        return time.perf_counter() - started


def latency(url, tasks):
    with opened(url) as queue, work("timed") as worker:
        return latencies(worker, lambda: queue.send("default", {"sent_at": time.monotonic()}), tasks)


def footprint(url, tasks, slots):
    samples, engine = [], open_engine(url)

    def sample_until_done():
        samples.append(megabytes(worker) | {"connections": float(count_connections(engine, worker))})
        return not queue.has_open()

    with opened(url) as queue:
        store(queue, range(3 * slots))
        with work("waiting", slots) as worker:
            worker.wait_until(marks)
            worker.wait_until(sample_until_done, every_seconds=0.1)
            time.sleep(1)
            before = cpu_seconds(worker)
            time.sleep(IDLE_SECONDS)
            idle_percent = 100 * (cpu_seconds(worker) - before) / IDLE_SECONDS
        check_done(queue, 3 * slots)
    peaks = {name: max(sample[name] for sample in samples) for name in samples[0]}
    yield {"slots": slots, "handlers_at_once": max(marks()), **peaks, "idle_cpu_percent": idle_percent}


def memory(url, tasks, slots):
    with opened(url) as queue, work("coroutine", slots) as worker:
        for tenth in range(10):
            numbers = range(tasks * tenth // 10, tasks * (tenth + 1) // 10)
            store(queue, numbers)
            worker.wait_until(lambda: not queue.has_open(), every_seconds=0.1)
            yield {"tasks": numbers.stop, **megabytes(worker)}
        check_done(queue, tasks)


def of_each_process(worker, read):
    """Read something of the command and of each process that it has started."""
    import psutil

    command, values = psutil.Process(worker.process.pid), []
    for member in (command, *command.children(recursive=True)):
        with suppress(psutil.NoSuchProcess):  # The purge comes and goes.
            values.append(read(member))
    return values


def megabytes(worker):
    # The handlers' process is the oldest child.
    by_age = sorted(of_each_process(worker, lambda member: (member.create_time(), member.memory_full_info())))
    supervisor, handlers, *others = (usage for _, usage in by_age)
    private = sum(usage.uss for usage in (supervisor, *others))
    return {"worker_mb": handlers.rss / 1e6, "command_mb": (handlers.rss + private) / 1e6}


def cpu_seconds(worker):
    return sum(of_each_process(worker, lambda member: sum(member.cpu_times()[:4])))


def count_connections(engine, worker):
    if engine.dialect.name == "sqlite":  # Each connection opens the write-ahead log once.
        return sum(
            of_each_process(worker, lambda member: sum(file.path.endswith("-wal") for file in member.open_files()))
        )
    with engine.connect() as connection:
        return connection.scalar(sa.text(CONNECTIONS))
