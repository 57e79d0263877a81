"""The throughput of one worker process, beside other queues. Handlers do nothing, or wait for "handler ms".

The clock runs from the first call of a handler until the database has no open task. Rows that say "loop" are
hand-written loops over the library's calls; all others run the queue's own worker.

Rows with the same "slots", "handler ms" and "prefetch" run one after the other, and are compared. The ratio in another
queue's row is the speed of `recovery work` divided by that queue's, so above 1 recovery is faster. It is the median of
the rounds' own ratios, and need not equal the quotient of the two rates.

With "no limit", pgqueuer goes on fetching batches however many jobs are running. "Limit of 10" is its
`max_concurrent_tasks=10`. With "no pool" it has one connection, which is quicker for batches of 1. Where handlers wait,
they count how many run at once.

Unsynced, which is its default, litequeue may lose acknowledged tasks in a power cut.
`docs/reference/benchmark-scenarios.md` says what else each queue leaves to its user.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from ..harness.databases import Database
from ..harness.measure import Point, Sizes
from ..peers import queues
from ..peers.queues import PREFETCH, Row, compare, measure

RATE = "tasks_processed_per_second"
HANDLER_MS = 20


def _recovery(key: str, slots: int, scale: float, handler: str = "coroutine") -> Row:
    label = f"recovery work, {slots} slots, async" if slots > 1 else "recovery work, one slot"
    return Row(key, label, queues.RECOVERY, scale, {"handler": handler, "slots": slots})


def _pgqueuer(batch: int, scale: float, limit: int = 0) -> Row:
    label = f"pgqueuer, batches of {batch}, " + (f"limit of {limit}" if limit else "no limit")
    options = {"batch": batch, "limit": limit, "pooled": batch > 1}
    return Row("pgqueuer", label if batch > 1 else f"{label}, no pool", queues.PGQUEUER, scale, options)


def _bullmq(concurrency: int, scale: float) -> Row:
    return Row("bullmq", f"BullMQ, concurrency of {concurrency}", queues.BULLMQ, scale, {"concurrency": concurrency})


def _oban(limit: int, scale: float) -> Row:
    return Row("oban", f"oban, limit of {limit}", queues.OBAN, scale, {"limit": limit})


def _huey(scale: float, *threads: int) -> Row:
    counts = " and ".join(map(str, threads))
    label = f"huey, {'best of ' if len(threads) > 1 else ''}{counts} threads"
    return Row("huey", label, queues.HUEY, scale, {"threads": threads})


def _comparison(slots: int, *rows: Row, handler_ms: int = 0, prefetch: int = 0) -> tuple[Row, ...]:
    """`recovery work` with so many slots, and then the workers that it is compared with."""
    facts = {"slots": slots, "handler_ms": handler_ms, "prefetch": prefetch}
    return tuple(replace(row, options={**row.options, "handler_ms": handler_ms}, facts=facts) for row in rows)


PREFETCHING = Row(
    "prefetch", "recovery work, one slot", queues.RECOVERY, 5, {"handler": "function", "prefetch": PREFETCH}
)
COMPARISONS = (
    _comparison(1, _recovery("one-slot", 1, 1, "function"), _pgqueuer(1, 1, limit=1), _bullmq(1, 1), _huey(1, 1, 10)),
    _comparison(1, PREFETCHING, _huey(1, 1, 10), prefetch=PREFETCH),
    _comparison(
        10,
        _recovery("ten-slots", 10, 2),
        _pgqueuer(10, 1, limit=10),
        _pgqueuer(10, 2),
        _bullmq(10, 1),
        _oban(10, 1),
        _huey(1, 1, 10),
    ),
    # BullMQ is left out here: it was no quicker with a concurrency of 500 than with 10.
    _comparison(500, _recovery("coroutines", 500, 10), _pgqueuer(500, 10), _oban(500, 5), _huey(1, 1, 10)),
    _comparison(
        10,
        _recovery("waits", 10, 0.5, "delayed"),
        _pgqueuer(10, 0.5, limit=10),
        _pgqueuer(10, 1),
        _bullmq(10, 0.5),
        _oban(10, 0.5),
        _huey(0.5, 10),
        handler_ms=HANDLER_MS,
    ),
)
OTHERS = (
    Row("earlier", "recovery work of {earlier}", queues.EARLIER, 1, {"handler": "function"}),
    Row("threads", "recovery work, 32 threads", queues.RECOVERY, 2, {"handler": "function", "slots": 32}),
    Row("batch", "recovery, loop over claim_batch", queues.RECOVERY, 5),
    Row("persist-queue", "persist-queue, loop", queues.PERSIST_QUEUE),
    Row("litequeue", "litequeue, synced, loop", queues.LITEQUEUE, 1, {"synchronous": "FULL"}),
    Row("litequeue", "litequeue, unsynced, loop", queues.LITEQUEUE),
)
ROWS = (*(row for rows in COMPARISONS for row in rows), *OTHERS)


def run(database: Database, sizes: Sizes) -> Iterator[Point]:
    """Measure every row once. If `--only` names our row of some comparisons, the others are left out."""
    for rows in [rows for rows in COMPARISONS if rows[0].is_wanted(database, sizes)] or COMPARISONS:
        yield from compare(rows, "process", RATE, database, sizes)
    yield from measure(OTHERS, "process", database, sizes)
