"""DBOS: a workflow enqueues its steps, and its thread polls for their results."""

import sqlite3
import sys
from contextlib import closing

from dbos import DBOS
from driver import CALLS, TASKS_WRONG, Progress


def requests(url, tasks, slots, poll_seconds):
    if url.startswith("sqlite"):  # DBOS leaves the file in the slower default mode.
        with closing(sqlite3.connect(url.removeprefix("sqlite:///"))) as connection:
            connection.execute("PRAGMA journal_mode = WAL")
    DBOS(config={"name": "benchmark", "system_database_url": url, "log_level": "ERROR"})
    begun, ended = Progress(tasks), Progress(tasks)

    @DBOS.step()
    def part(number):
        return number

    @DBOS.workflow()
    def request():
        begun.count()
        handles = [DBOS.enqueue_workflow("parts", part, number) for number in range(CALLS)]
        total = sum(handle.get_result(polling_interval_sec=poll_seconds) for handle in handles)
        ended.count()
        return total

    DBOS.launch()
    handles = [DBOS.enqueue_workflow("requests", request) for _ in range(tasks)]
    # Nothing runs before its queue is registered. In one queue, waiting requests would take all slots.
    for name in ("parts", "requests"):
        DBOS.register_queue(name, worker_concurrency=slots, polling_interval_sec=poll_seconds)
    seconds = ended.wait(lambda: DBOS.list_queued_workflows(limit=1)) + ended.started - begun.started
    results = {handle.get_result() for handle in handles}
    DBOS.destroy()
    if results != {sum(range(CALLS))}:
        sys.exit(TASKS_WRONG)
    return seconds
