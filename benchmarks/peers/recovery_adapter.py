"""recovery itself. Only its public API and its command are measured, so that an earlier release can run this too."""

import json
import os
import statistics
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import sqlalchemy as sa
from driver import (
    BATCH,
    CALLS,
    MARKS,
    SECONDS_MAX,
    TASKS_WRONG,
    WORKERS_CONNECTIONS,
    Worker,
    in_threads,
    latencies,
    marks,
)
from workloads import (
    CREATE_ORDERS,
    FILL_ORDERS,
    INSERT_ORDER,
    UNCONFIRMED_ORDERS,
    arguments_of,
    backlog_size,
    measure_backlog,
    measure_fleet,
    measure_requests,
    measure_sends,
)

from recovery import App, AuthContext, Envelope, Queue, migrate, open_engine

SENDER = "benchmark"
IDLE_SECONDS = 5.0
SEND_ALL_MAX = 10_000
SUSPEND = (
    "UPDATE tasks SET state = 'suspended' WHERE number <= :count",
    "UPDATE tasks SET caller = number - :count WHERE queue = 'nobody'",
    "INSERT INTO task_steps (number, step, item, kind, content, called)"
    " SELECT caller, 1, 0, 'call', fingerprint, task_id FROM tasks JOIN inbox USING (number) WHERE queue = 'nobody'",
)


def opened(url):
    migrate(url)
    return Queue.open(url, principal=SENDER, allowed_sources={SENDER})


def store(queue, numbers, options=lambda number: {}):
    for first in range(0, len(numbers), 1000):
        batch = [
            Envelope(f"message-{number}", SENDER, {"number": number}, **options(number))
            for number in numbers[first : first + 1000]
        ]
        queue.receive_all(batch, AuthContext(SENDER))


def check_done(queue, tasks):
    if (done := queue.counts().ended["done"]) != tasks:
        print(f"{done:,} of {tasks:,} tasks are done.", file=sys.stderr)
        sys.exit(TASKS_WRONG)


def work(handler, slots=1, tasks=0, handler_ms=0, prefetch=0):
    """`recovery work` with its default settings. It prints its line for each task to a file."""
    options = ["--handler", f"handlers:{handler}", "--slots", str(slots)]
    options += ["--as", SENDER] if handler == "request" else []
    options += ["--prefetch", str(prefetch)] if prefetch else []
    variables = {"BENCH_TASKS": str(tasks), "BENCH_HANDLER_MS": str(handler_ms)}
    return Worker("-m", "recovery", "work", *options, **variables)


def enqueue(url, tasks, callers):
    with opened(url) as queue:
        return in_threads(lambda number: queue.send("default", {"number": number}), tasks, callers)


def send_cost(url, tasks, driver):
    from session_senders import transactions

    migrate(url)
    app = App(url=url, principal=SENDER)
    queue = app.get_queue()

    @app.task
    def notify(order_id: int, event: str) -> None: ...

    def send(session, number):
        return notify.on(session).send(**arguments_of(number))

    def send_all(session, numbers):
        return queue.on(session).send_all([notify.message(**arguments_of(number)) for number in numbers])

    with transactions(url, driver) as commit:
        yield from measure_sends(commit, send, send_all, tasks)


def process(url, tasks, handler=None, slots=1, handler_ms=0, prefetch=0):
    with opened(url) as queue:
        store(queue, range(tasks))
        if handler is None:
            seconds = loop_over_batches(queue, threads=1 if url.startswith("sqlite") else 2)
        else:
            with work(handler, slots, tasks, handler_ms, prefetch) as worker:
                worker.wait_until(lambda: len(marks()) == 2 and not queue.has_open())
                seconds = time.monotonic() - marks()[0]
        check_done(queue, tasks)
    return (seconds, marks()[1]) if handler_ms else seconds


def loop_over_batches(queue, threads):
    def loop(number):
        while claims := queue.claim_batch(f"worker-{number}", BATCH):
            queue.finish_batch([(claim, None) for claim in claims])

    with ThreadPoolExecutor(threads) as pool:
        started = time.perf_counter()
        list(pool.map(loop, range(threads)))
        return time.perf_counter() - started


def plain_tasks(url, tasks, turns, parked=0):
    with opened(url) as queue:
        if parked:
            park(url, queue, parked)
        done = 0
        for handler, slots, count in (("function", 1, tasks // 40 + 2), ("coroutine", 500, min(tasks, 10_000))):
            vacuum(url)
            reconcile_ms = 1000 * in_threads(lambda _: queue.reconcile(), 1, 1)
            with work(handler, slots, count) as worker:
                for _ in range(turns[handler]):
                    rate = count / one_turn(queue, worker, range(done, done := done + count))
                    yield {"slots": slots, "tasks_per_second": rate, "reconcile_ms": reconcile_ms}
            check_done(queue, done)
        if {queue.counts().open.get(state, 0) for state in ("suspended", "blocked")} != {parked}:
            print("Tasks that had to wait did not.", file=sys.stderr)
            sys.exit(TASKS_WRONG)


def one_turn(queue, worker, numbers):
    """Store tasks in one commit. Return the seconds from the first call of a handler until the last task is done."""
    batch = [Envelope(f"plain-{number}", SENDER, {"number": number}) for number in numbers]
    last = queue.receive_all(batch, AuthContext(SENDER))[-1].task_id
    worker.wait_until(lambda: len(marks()) == 2 and queue.task(last).state == "done", every_seconds=0.002)
    seconds = time.monotonic() - marks()[0]
    MARKS.unlink()
    return seconds


def park(url, queue, count):
    """Store suspended tasks, their calls, and ten blocked tasks behind every tenth. A worker would take minutes."""
    store(queue, range(count), lambda number: {"key": None if number % 10 else f"key-{number // 10}"})
    store(queue, range(count, 2 * count), lambda _: {"queue": "nobody"})
    store(queue, range(2 * count, 3 * count), lambda number: {"key": f"key-{number % count // 10}"})
    with open_engine(url).begin() as connection:
        for statement in SUSPEND:
            connection.execute(sa.text(statement), {"count": count})


def vacuum(url):
    """Do now what autovacuum would do during the measurement."""
    if not url.startswith("sqlite"):
        with open_engine(url).connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
            connection.exec_driver_sql("VACUUM ANALYZE inbox, tasks")


def requests(url, tasks, slots):
    with opened(url) as queue:
        acks = [queue.send("default", {"calls": CALLS}) for _ in range(tasks)]
        with work("request", slots, tasks * (2 + CALLS)) as worker:
            worker.wait_until(lambda: len(marks()) == 2 and not queue.has_open())
            seconds = time.monotonic() - marks()[0]
        for ack in acks:
            check_sum(queue, ack, CALLS)
    return seconds


def fan_out(url, tasks, slots, widths):
    def seconds_of(calls):
        started = time.perf_counter()
        check_sum(queue, queue.send("default", {"calls": calls}), calls)
        return time.perf_counter() - started

    with opened(url) as queue, work("request", slots):
        seconds_of(widths[0])  # The worker starts.
        rounds = [[seconds_of(calls) for calls in widths] for _ in range(tasks)]
    medians = [statistics.median(seconds) for seconds in zip(*rounds, strict=True)]
    for calls, seconds in zip(widths, medians, strict=True):
        yield {"calls": calls, "median_ms": 1000 * seconds, "times_as_long": seconds / medians[0]}


def check_sum(queue, ack, calls):
    if (task := queue.wait(ack.task_id, SECONDS_MAX)).result != sum(range(calls)):
        print(f"A request is {task.state} without the sum of its calls.", file=sys.stderr)
        sys.exit(TASKS_WRONG)


def latency(url, tasks):
    with opened(url) as queue, work("timed") as worker:
        return latencies(worker, lambda: queue.send("default", {"sent_at": time.monotonic()}), tasks)


def backlog(url, tasks, batch_function=None, handler=None, gets_session=False, slots=1, prefetch=0, **options):
    from apps import batch_shop, confirm, engine, same_handler_shop

    def count_unconfirmed():
        with engine.connect() as connection:
            return connection.exec_driver_sql(UNCONFIRMED_ORDERS).scalar()

    count = backlog_size(tasks)
    with opened(url) as queue:
        with engine.begin() as connection:
            connection.exec_driver_sql(CREATE_ORDERS)
            connection.exec_driver_sql(FILL_ORDERS.format(count=count))
        if batch_function:
            app = "apps:batch_shop()"
            os.environ["BENCH_FUNCTION"] = batch_function
            function = batch_shop().tasks["confirm"]
            messages = [function.message([order_id]) for order_id in range(count)]
        elif handler:
            app = "apps:same_handler_shop()"
            os.environ["BENCH_HANDLER"] = json.dumps([handler, slots, gets_session])
            function = same_handler_shop().tasks["confirm"]
            messages = [function.message(order_id) for order_id in range(count)]
        else:
            app = "apps:shop"
            messages = [confirm.message(order_id) for order_id in range(count)]
        for first in range(0, count, SEND_ALL_MAX):
            queue.send_all(messages[first : first + SEND_ALL_MAX])
        flags = ["--app", app, "--slots", str(slots), *(["--prefetch", str(prefetch)] if prefetch else [])]
        with Worker("-m", "recovery", "work", *flags, BENCH_TASKS=str(tasks)) as worker:
            yield from measure_backlog(url, worker, count_unconfirmed, tasks=tasks, **options)
        check_done(queue, count)


def web_requests(url, tasks):
    from apps import Session, confirm, engine

    def request(order_id, sends):
        with Session.begin() as session:
            session.execute(sa.text(INSERT_ORDER.format(id=":id")), {"id": order_id})
            if sends:
                confirm.on(session).send(order_id=order_id)

    migrate(url)
    with engine.begin() as connection:
        connection.exec_driver_sql(CREATE_ORDERS)
    return measure_requests(request, tasks)


def fleet(url, processes, queues, **sizes):
    from apps import hold_in_queue

    def send(calls):
        messages = [hold_in_queue[0].message(**call) for call in calls]
        return queue.send_all(messages) if len(messages) > 1 else queue.send(messages[0])

    command = ("-m", "recovery", "work", "--app", "apps:fleet", "--concurrency", str(processes))
    with opened(url) as queue, Worker(*command, BENCH_QUEUES=str(queues)) as worker:
        yield from measure_fleet(url, worker, lambda: len(queue.workers()), send, processes=processes, **sizes)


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
            before = worker.cpu_seconds()
            time.sleep(IDLE_SECONDS)
            idle_percent = 100 * (worker.cpu_seconds() - before) / IDLE_SECONDS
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


def megabytes(worker):
    # The handlers' process is the oldest child.
    by_age = sorted(worker.of_each_process(lambda member: (member.create_time(), member.memory_full_info())))
    supervisor, handlers, *others = (usage for _, usage in by_age)
    private = sum(usage.uss for usage in (supervisor, *others))
    return {"worker_mb": handlers.rss / 1e6, "command_mb": (handlers.rss + private) / 1e6}


def count_connections(engine, worker):
    if engine.dialect.name == "sqlite":  # Each connection opens the write-ahead log once.
        return sum(
            worker.of_each_process(lambda member: sum(file.path.endswith("-wal") for file in member.open_files()))
        )
    with engine.connect() as connection:
        return connection.scalar(sa.text(WORKERS_CONNECTIONS))
