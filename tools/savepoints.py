"""Measure what the savepoints of `queue.on` cost PostgreSQL. Run `python -m tools.savepoints`.

One transaction sends, and stays open. Then other rows are inserted, each in a transaction of its own, and a third
session counts them.
"""

from __future__ import annotations

import contextlib
from pathlib import Path
from typing import Any

import psycopg

from benchmarks.harness.postgres import Server
from recovery import Message, Queue, migrate

ROWS, SCANS = 100_000, 40
CASES = ((60, 1), (1_000, 1), (1, 1_000))
"""Calls, and messages in each."""
INSERT = f"DO $$ BEGIN FOR i IN 1..{ROWS} LOOP INSERT INTO others VALUES (i); COMMIT; END LOOP; END $$"
LOOKUPS = "SELECT blks_hit + blks_read FROM pg_stat_slru WHERE lower(name) LIKE 'subtrans%'"


def lookups(other: psycopg.Connection) -> int:
    """Return how often the server has looked into pg_subtrans. Needs PostgreSQL 15."""
    other.execute("SELECT pg_stat_force_next_flush()")
    return other.execute(LOOKUPS).fetchall()[0][0]


def cpu_seconds(session: Any) -> float:
    """Return the CPU time of a session's server process, which other load on the machine changes little. Linux only."""
    return int(Path(f"/proc/{session.info.backend_pid}/schedstat").read_text().split()[0]) / 1e9


def scan_seconds(other: psycopg.Connection) -> float:
    """Return the server's mean CPU time for a count of the other rows."""
    began = cpu_seconds(other)
    for _ in range(SCANS):
        other.execute("SELECT count(*) FROM others")
    return (cpu_seconds(other) - began) / SCANS


def measure(queue: Queue, other: psycopg.Connection, calls: int, size: int) -> str:
    """Return one line of the report."""
    other.execute("TRUNCATE others")
    with queue.engine.begin() as connection:
        began = cpu_seconds(sender := connection.connection.driver_connection)
        for _ in range(calls):
            if size == 1:
                queue.on(connection).send("default", {})
            else:
                queue.on(connection).send_all([Message("default", {}) for _ in range(size)])
        sending = cpu_seconds(sender) - began
        other.execute(INSERT)
        scan_seconds(other)  # The first count marks the rows as committed.
        before = lookups(other)
        beside = scan_seconds(other)
        each = (lookups(other) - before) // SCANS
    return f"{calls:>5} x {size:<5} sending: {sending * 1000:4.0f} ms; count: {each:>6} lookups, {beside * 1000:.1f} ms"


def main() -> None:
    """Measure each case on a new server."""
    with contextlib.closing(Server.create(durable=False)) as server:
        migrate(url := server.admin_url)
        with Queue.open(url, principal="shop") as queue, psycopg.connect(url, autocommit=True) as other:
            other.execute("CREATE TABLE others (id int) WITH (autovacuum_enabled = off)")
            for calls, size in CASES:
                print(measure(queue, other, calls, size))  # noqa: T201 - the report


if __name__ == "__main__":
    main()
