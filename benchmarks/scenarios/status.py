"""The time of the command `recovery status` and of the service's first page, beside few and many ended tasks.

The ended tasks are those of 7 task functions, and all ended within the last hour. A tenth of them failed, with 3
different errors. Half of the replies were delivered, and nobody collects the others. Both databases also have 100
waiting tasks. They take turns, and each time is a median. The page keeps its chart and its rates for a few seconds.
"""

from __future__ import annotations

import subprocess
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection

from recovery import Misconfigured, open_engine
from recovery.cli.commands.evaluation.children import RECOVERY, child_environment

from ..harness.databases import Database, Tables, store
from ..harness.measure import Point, Sizes, percentile_ms, say
from ..harness.postgres import free_port
from ..harness.workers import TasksWrong

FEW, WAITING, FAILED, TURNS = 1_000, 100, 20, 15
NUMBERS = (
    "(WITH RECURSIVE numbers(n) AS (SELECT 1001 UNION ALL SELECT n + 1 FROM numbers WHERE n < 1000 + {rows})"
    " SELECT n, n = n / 10 * 10 AS failed, n = n / 2 * 2 AS sent FROM numbers) AS numbers"
)
ENDED = (
    "inbox (number, task_id, sender, message_id, fingerprint, payload, hops)"
    " SELECT n, 'task-' || n, 'benchmark', 'ended-' || n, 'none',"
    """ '{{"order":' || n || ',"recovery:function":"function_' || (n - n / 7 * 7) || '"}}', 0""",
    "tasks (number, queue, priority, max_attempts, received_at, deadline, available_at, claimed_at, ended_at, fence,"
    " state) SELECT n, 'default', 0, 3, {at}, {at}, {at}, {at}, {at} + 1, 1,"
    " CASE WHEN failed THEN 'failed' ELSE 'done' END",
    "outbox (number, result, available_at, fence, recipient, state, ended_at) SELECT n,"
    """ '"KeyError: ' || n || ' (at shop.py:' || (n - n / 3 * 3) || ')"', {at}, 1,"""
    " CASE WHEN sent THEN 'benchmark' ELSE 'waits' END, CASE WHEN sent THEN 'sent' ELSE 'pending' END,"
    " CASE WHEN sent THEN {at} END",
)


def run(database: Database, sizes: Sizes) -> Iterator[Point]:
    """Measure with a thousand and with `sizes.rows` ended tasks."""
    with ExitStack() as stack:
        views: dict[tuple[str, int], Callable[[], bytes]] = {}
        for rows in sorted({FEW, sizes.rows}):
            say(f"{database.name}: storing {rows:,} ended tasks")
            tables = stack.enter_context(database.new_tables())
            _fill(tables, rows)
            views |= {(name, rows): view for name, view in stack.enter_context(_views(tables)).items()}
        seconds = defaultdict(list)
        for _ in range(TURNS):
            for key, view in views.items():
                began_at = time.perf_counter()
                if f"{FAILED + key[1] // 10} failed".encode() not in view():
                    raise TasksWrong(f"{key[0]} does not show the failed tasks.")
                seconds[key].append(time.perf_counter() - began_at)
    for (name, rows), times in sorted(seconds.items()):
        yield {"database": database.name, "view": name, "ended_tasks": rows, "median_ms": percentile_ms(times, 50)}


def _fill(tables: Tables, rows: int) -> None:
    with tables.queue() as queue:
        store(queue, WAITING + FAILED)
        for claim in queue.claim_batch("worker", FAILED):
            queue.fail(claim, "broke", retryable=False)
    engine = open_engine(tables.url)
    with engine.begin() as connection:
        for insert in ENDED:
            statement = f"INSERT INTO {tables.prefix}{insert} FROM {NUMBERS}"
            connection.exec_driver_sql(statement.format(rows=rows, at=time.time() - 600))
            if engine.dialect.name == "postgresql":  # As autovacuum would have done long ago.
                connection.exec_driver_sql(f"ANALYZE {tables.prefix}{insert.split()[0]}")
    engine.dispose()


@contextmanager
def _views(tables: Tables) -> Iterator[dict[str, Callable[[], bytes]]]:
    """Start the service, and yield a function for each thing that is measured."""
    with tables.queue() as queue:
        cookie = {"Cookie": f"recovery={queue.create_token('operator', operates=True)}"}
    port, environment = free_port(), child_environment(RECOVERY_URL=tables.url)

    def command(*arguments: str) -> list[str]:
        return [*RECOVERY, *arguments, "--table-prefix", tables.prefix]

    def page() -> bytes:
        while service.poll() is None:
            try:
                with closing(HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
                    connection.request("GET", "/", headers=cookie)
                    return connection.getresponse().read()
            except ConnectionRefusedError:
                time.sleep(0.1)
        raise Misconfigured("The service has not started. It needs: pip install jinja2 starlette uvicorn")

    with subprocess.Popen(command("serve", "--port", str(port)), env=environment, stderr=subprocess.DEVNULL) as service:
        try:
            page()
            yield {"recovery status": lambda: subprocess.check_output(command("status"), env=environment), "page": page}
        finally:
            service.terminate()
