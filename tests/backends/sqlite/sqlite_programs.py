"""Ordinary programs that use a queue in a SQLite file. Each reports how many messages were acknowledged to it.

Every program runs in a process of its own, beside visitors that open and close the same file all the time: SQLite
deletes the write-ahead log when it believes that the last user of the file has gone.
"""

from __future__ import annotations

import hashlib
import itertools
import multiprocessing
import os
import threading
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from multiprocessing.connection import Connection
from multiprocessing.synchronize import Barrier, Event
from pathlib import Path

import sqlalchemy as sa

from recovery import AuthContext, Busy, Envelope, Queue, RecoveryError, Unavailable, migrate, open_engine

AUTH = AuthContext("agent-a")
MESSAGES = 25
FORKED = 3


def open_queue(url: str) -> Queue:
    """A queue that accepts what `store` sends."""
    return Queue.open(url, allowed_sources={AUTH.principal})


def open_at_last(url: str) -> Queue:
    """The same where the folder is being read: until the first connection is set up, its files may be deleted."""
    while True:
        try:
            return open_queue(url)
        except (Busy, Unavailable):  # Busy: the reading thread has dropped the locks during each try.
            continue


def store(queue: Queue, count: int = MESSAGES) -> int:
    """Send messages and return how many were acknowledged."""
    for number in range(count):
        queue.receive(Envelope(f"{os.getpid()}-{time.time_ns()}-{number}", AUTH.principal, {}, deadline=4e9), AUTH)
    return count


def visit(url: str, done: Event) -> None:
    """Open and close the file again and again, as `recovery status` does."""
    while not done.wait(0.002):
        with suppress(Unavailable), open_queue(url) as queue:  # Its files may be deleted, as above.
            queue.counts()


def migrate_beside(url: str, report: Connection) -> None:
    """Run the migration while a queue is open in the same process."""
    with open_queue(url) as queue:
        for _ in range(4):
            migrate(url)
            report.send(store(queue))


def fork_inside(url: str, report: Connection) -> None:
    """Fork while a queue is open and close it; each child opens a queue of its own."""
    processes = multiprocessing.get_context("fork")

    def child() -> None:
        for _ in range(3):
            with open_queue(url) as own:
                report.send(store(own))

    with open_queue(url) as queue:
        report.send(store(queue))
        children = [processes.Process(target=child) for _ in range(FORKED)]
        for process in children:
            process.start()
    for process in children:
        process.join()


@contextmanager
def reading_the_folder(url: str, pause_seconds: float = 0) -> Iterator[None]:
    """Start a thread that reads all files in the database's folder, again and again, until the block ends."""
    folder = Path(str(sa.make_url(url).database)).parent
    done = threading.Event()

    def read() -> None:
        while not done.wait(pause_seconds):
            for file in folder.iterdir():
                with suppress(FileNotFoundError):  # The last one who closes the database removes its log.
                    hashlib.sha256(file.read_bytes())

    reader = threading.Thread(target=read)
    reader.start()
    try:
        yield
    finally:
        done.set()
        reader.join()


def read_the_folder(url: str, report: Connection) -> None:
    """Store messages while another thread of this process reads all files in the database's folder."""
    with reading_the_folder(url), open_at_last(url) as queue:
        report.send(store(queue, 4 * MESSAGES))


def read_the_folder_together(url: str, report: Connection) -> None:
    """The same in three processes, so that one may write while another one loses its locks."""
    processes = multiprocessing.get_context("fork")
    readers = [processes.Process(target=read_the_folder, args=(url, report)) for _ in range(3)]
    for process in readers:
        process.start()
    for process in readers:
        process.join()


def count_while_the_folder_is_read(url: str, seconds: float, report: Connection) -> None:
    """Count messages in four threads while another one reads the folder. Report how many counts were right."""
    until = time.monotonic() + seconds

    def count(_: int) -> Counter[str]:
        outcomes, received = Counter[str](), 0
        while time.monotonic() < until:
            try:
                counts = queue.counts()
            except RecoveryError as error:
                outcomes[type(error).__name__] += 1
            else:
                is_right = received <= counts.received == sum(counts.open.values())
                outcomes["right" if is_right else "wrong"] += 1
                received = counts.received
        return outcomes

    with open_queue(url) as queue, reading_the_folder(url, 0.05), ThreadPoolExecutor(4) as pool:
        report.send(sum(pool.map(count, range(4)), Counter()))


def write_with_a_short_log(url: str, done: Event) -> None:
    """Store messages without a pause. SQLite overwrites its write-ahead log after a few of them."""
    engine = open_engine(url)
    sa.event.listen(engine, "connect", lambda driver, _: driver.execute("PRAGMA wal_autocheckpoint = 10"))
    queue = Queue(engine, allowed_sources={AUTH.principal})
    while not done.is_set():
        store(queue, 1)


def daemonize(url: str, report: Connection) -> None:
    """Open a queue, then leave the terminal by forking twice, as a classic service does; use the same queue."""
    queue = open_queue(url)
    report.send(store(queue))
    for _ in range(2):
        if os.fork():
            os._exit(0)
        os.setsid() if os.getpid() != os.getsid(0) else None
    report.send(store(queue, 3 * MESSAGES))
    os._exit(0)


def fork_beside_a_writer(url: str, report: Connection) -> None:
    """Fork again and again while a thread writes; every child stores messages through the queue it inherited."""
    done = threading.Event()
    stored = itertools.count()
    with open_queue(url) as queue:

        def write() -> None:
            while not done.is_set():
                store(queue, 1)
                next(stored)

        writer = threading.Thread(target=write)
        writer.start()
        for _ in range(8):
            child = os.fork()
            if child == 0:
                report.send(store(queue, 2))
                os._exit(0)
            os.waitpid(child, 0)
        done.set()
        writer.join()
    report.send(next(stored))


def write_without_pause(url: str, start: Barrier, counts, index: int, report: Connection) -> None:
    """Store messages until all writers together have 600; report the longest wait, in messages of the others."""
    longest = 0
    with open_queue(url) as queue:
        store(queue, 1)  # The first one compiles the statements.
        start.wait()
        while (before := sum(counts)) < 600:
            counts[index] += store(queue, 1)
            longest = max(longest, sum(counts) - before)
    report.send(longest)
