"""A SQLite file loses no acknowledged message, whatever an ordinary program does with it."""

from __future__ import annotations

import contextlib
import multiprocessing
import os
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
import sqlalchemy as sa

from recovery import Busy, Misconfigured, Queue, SchemaMismatch, Unavailable, migrate, open_engine
from tests.backends.sqlite import sqlite_programs as programs

ROUNDS = int(os.environ.get("RECOVERY_ROUNDS", "1"))
"""How often each program runs. One round finds a lost lock nearly always; the proof is a hundred."""
PATIENCE_SECONDS = 120.0

# Each process is forked by one that has a single thread and has imported all this, and starts in no time.
processes = multiprocessing.get_context("forkserver")
processes.set_forkserver_preload(["pytest", programs.__name__])


@pytest.fixture(params=["sqlite", "sqlite+pysqlite3"])
def url(request, tmp_path):
    """A migrated file, for Python's own SQLite library and for the one of the extra."""
    found = f"{request.param}:///{tmp_path}/recovery.db"
    migrate(found)
    return found


@contextlib.contextmanager
def visitors(url):
    """Two processes that open and close the file until the block ends."""
    done = processes.Event()
    visiting = [processes.Process(target=programs.visit, args=(url, done)) for _ in range(2)]
    for process in visiting:
        process.start()
    try:
        yield
    finally:
        done.set()
        for process in visiting:
            process.join(PATIENCE_SECONDS)
    assert [process.exitcode for process in visiting] == [0, 0]


def acknowledged(program: Any, url: str) -> int:
    """Run a program until it and all its descendants have ended; return how many messages they got an answer for."""
    ours, theirs = processes.Pipe(duplex=False)
    process = processes.Process(target=program, args=(url, theirs))
    process.start()
    theirs.close()
    count = 0
    with contextlib.suppress(EOFError):  # The last one who could report has ended.
        while ours.poll(PATIENCE_SECONDS):
            count += ours.recv()
    process.join(PATIENCE_SECONDS)
    assert process.exitcode == 0
    return count


@pytest.mark.slow
@pytest.mark.parametrize(
    "program",
    [
        programs.migrate_beside,
        programs.fork_inside,
        programs.read_the_folder,
        programs.read_the_folder_together,
        programs.daemonize,
        programs.fork_beside_a_writer,
    ],
    ids=lambda program: program.__name__,
)
def test_9_6_no_acknowledged_message_is_lost(url, program):
    """Every message that was acknowledged is in the file afterwards, and the file is sound."""
    stored = 0
    for _ in range(ROUNDS):
        with visitors(url):
            stored += acknowledged(program, url)
        with programs.open_queue(url) as queue:
            assert stored == queue.counts().received
        engine = open_engine(url)
        with engine.connect() as connection:
            assert connection.exec_driver_sql("PRAGMA integrity_check").scalar() == "ok"
        engine.dispose()


@pytest.mark.slow
def test_9_6_reads_are_right_while_the_folder_is_read(url):
    """A program that reads the database's files makes SQLite lose its locks. Its counts must be right all the same."""
    done = processes.Event()
    ours, theirs = processes.Pipe(duplex=False)
    running = [
        processes.Process(target=programs.write_with_a_short_log, args=(url, done)),
        processes.Process(target=programs.count_while_the_folder_is_read, args=(url, 2.0 * ROUNDS, theirs)),
    ]
    for process in running:
        process.start()
    assert ours.poll(PATIENCE_SECONDS * ROUNDS)
    outcomes = ours.recv()
    done.set()
    for process in running:
        process.join(PATIENCE_SECONDS)
    assert set(outcomes) <= {"right", "Busy"}  # Busy: each of five tries met a file that was being closed.
    assert outcomes["right"] > outcomes["Busy"]


def stored_in(queue):
    """How many messages a queue has."""
    return queue.counts().received


def lose_locks(url):
    """As a thread does that copies the database's folder."""
    Path(f"{sa.make_url(url).database}-shm").read_bytes()


@pytest.mark.slow
def test_9_6_a_slow_read_is_repeated_although_another_thread_has_read_since_the_loss(url, monkeypatch):
    monkeypatch.setattr("recovery.storage.backends.sqlite.locks.READERS_SECONDS", 0.01)
    with Queue.open(url) as queue, ThreadPoolExecutor(1) as pool:
        begins, meanwhile = [], []
        sa.event.listen(queue.engine, "begin", lambda _: begins.append(threading.current_thread()))

        @sa.event.listens_for(queue.engine, "after_cursor_execute", once=True)
        def interfere(*_):
            lose_locks(url)
            meanwhile.append(pool.submit(queue.has_open).exception(PATIENCE_SECONDS))

        queue.counts()
        assert (begins.count(threading.current_thread()), type(meanwhile[0])) == (2, Busy)
        assert not queue.has_open()


@pytest.mark.slow
@pytest.mark.parametrize("losses", [1, 99])
def test_9_6_a_backup_is_repeated_after_a_loss_of_locks_or_fails(url, tmp_path, losses):
    with Queue.open(url, principal="me") as queue:
        queue.send("default", {})
        copies = []

        def interfere(statement):
            if statement.startswith("VACUUM"):
                copies.append(len(copies) < losses and lose_locks(url))

        with contextlib.closing(queue.engine.raw_connection()) as pooled:
            pooled.driver_connection.set_trace_callback(interfere)
        with pytest.raises(Busy, match="No copy was made") if losses > 1 else contextlib.nullcontext():
            queue.backup(tmp_path / "copy.db")
    assert (len(copies), len(list(tmp_path.glob("copy.db*")))) == ((2, 1) if losses == 1 else (3, 0))


@pytest.mark.slow
@pytest.mark.parametrize("first", ["SELECT 1", "SAVEPOINT mine"])
def test_9_6_an_applications_write_keeps_others_out_after_a_loss_of_locks(url, first):
    engine = open_engine(url)
    with engine.begin() as connection:
        connection.exec_driver_sql(first)
        connection.exec_driver_sql("CREATE TABLE orders (id)")
        lose_locks(url)
        send = f"import recovery; recovery.Queue.open({url!r}, principal='me', busy_seconds=0.1).send('a', {{}})"
        assert b"Busy" in subprocess.run([sys.executable, "-c", send], check=False, capture_output=True).stderr
    engine.dispose()


def test_9_6_an_application_waits_for_the_write_lock_as_it_would_for_sqlites(url):
    """It gets SQLite's error after its own timeout. A savepoint and a read take no lock."""
    engine = open_engine(url)
    with engine.connect() as first, engine.connect() as second:
        second.exec_driver_sql("PRAGMA busy_timeout = 50")
        with second.begin_nested():
            first.exec_driver_sql("CREATE TABLE orders (id)")
        second.rollback()
        with pytest.raises(sa.exc.OperationalError, match="database is locked"):
            second.exec_driver_sql("CREATE TABLE others (id)")
        first.commit()
        second.exec_driver_sql("INSERT INTO orders VALUES (1)")
        assert second.exec_driver_sql("PRAGMA busy_timeout").scalar() == 50
    engine.dispose()


def test_9_8_a_replaced_file_is_opened_anew(url, tmp_path):
    """One call says that the file is another one; the next ones work with the new file, and read nothing of the old."""
    migrate(url.replace("recovery.db", "other.db"))
    with programs.open_queue(url) as queue:
        programs.store(queue)
        (tmp_path / "other.db").replace(tmp_path / "recovery.db")
        with pytest.raises(Unavailable, match="deleted or replaced"):
            queue.counts()
        assert stored_in(queue) == 0
        programs.store(queue, 3)
        with programs.open_queue(url) as other:
            assert stored_in(other) == 3


@pytest.mark.slow
def test_9_8_a_deleted_file_is_missed(url, tmp_path):
    """One call says that the file is gone, later ones that there is none, until there is one again."""
    with programs.open_queue(url) as queue:
        programs.store(queue)
        for file in tmp_path.glob("recovery.db*"):
            file.unlink()
        with pytest.raises(Unavailable, match="deleted or replaced"):
            programs.store(queue)
        with pytest.raises(SchemaMismatch, match="does not exist"):
            programs.store(queue)
        migrate(url)
        programs.store(queue, 3)
        assert stored_in(queue) == 3


@pytest.mark.slow
def test_9_6_a_file_that_was_moved_keeps_everything(url, tmp_path):
    """Whoever moves the database away while a queue is open finds every message in it."""
    with programs.open_queue(url) as queue:
        programs.store(queue)
        (tmp_path / "recovery.db").rename(tmp_path / "moved.db")
        with pytest.raises(Unavailable, match="deleted or replaced"):
            stored_in(queue)
    with programs.open_queue(url.replace("recovery.db", "moved.db")) as moved:
        assert stored_in(moved) == programs.MESSAGES


@pytest.mark.slow
def test_the_last_one_leaves_one_complete_file(url, tmp_path):
    """When nobody uses the queue any more, the database is one file that can be copied or moved."""
    with programs.open_queue(url) as queue, programs.open_queue(url) as other:
        programs.store(queue)
        programs.store(other)
    assert [file.name for file in tmp_path.iterdir()] == ["recovery.db"]


@pytest.mark.slow
def test_nobody_leaves_wal_mode_while_a_queue_is_open(url, tmp_path):
    """Another program cannot change the journal mode of a file in use, also after its locks were dropped."""
    with programs.open_queue(url) as queue:
        programs.store(queue)
        (tmp_path / "recovery.db").read_bytes()
        change = "import sqlite3, sys; sqlite3.connect(sys.argv[1], timeout=0).execute('PRAGMA journal_mode = DELETE')"
        changing = subprocess.run(
            [sys.executable, "-c", change, tmp_path / "recovery.db"], capture_output=True, text=True, check=False
        )
        assert "database is locked" in changing.stderr
        programs.store(queue)


def descriptors():
    """How many files this process has open."""
    return len(list(Path("/proc/self/fd").iterdir()))


@pytest.mark.slow
def test_opening_many_queues_uses_up_no_descriptors(url, tmp_path):
    """A queue that was closed leaves nothing open, under whatever name of the file it was opened."""
    (tmp_path / "link.db").symlink_to(tmp_path / "recovery.db")
    before = descriptors()
    for name in ("recovery.db", "link.db", f"../{tmp_path.name}/recovery.db") * 50:
        with programs.open_queue(url.replace("recovery.db", name)) as queue:
            stored_in(queue)
    assert descriptors() <= before  # What earlier tests have left can be closed meanwhile.


def test_a_second_name_is_refused(url, tmp_path):
    """SQLite keeps one log for each name of a file, so two names would be two databases in one file."""
    (tmp_path / "second.db").hardlink_to(tmp_path / "recovery.db")
    with pytest.raises(Misconfigured, match="hard link"):
        programs.open_queue(url)


@pytest.mark.slow
def test_9_7_a_file_that_is_mounted_by_itself_is_refused(url, tmp_path):
    """In a container that sees only the database file, and not the log beside it."""
    (tmp_path / "inside").mkdir()
    (tmp_path / "inside" / "recovery.db").touch()
    script = 'mount --bind recovery.db inside/recovery.db && exec "$0" -m recovery status --url "$1"'
    inside = url.replace("recovery.db", "inside/recovery.db")
    found = subprocess.run(
        ["unshare", "--mount", "sh", "-c", script, sys.executable, inside],
        cwd=tmp_path,
        env={**os.environ, "PYTHONPATH": str(Path.cwd())},
        capture_output=True,
        text=True,
        check=False,
    )
    assert found.returncode
    assert "mounted as a single file" in found.stderr


@pytest.mark.slow
@pytest.mark.alone  # On a busy CPU, a writer that was woken is too late, and the last one takes the lock again.
def test_9_9_no_writer_starves(url):
    """Eight processes that write without a pause get about as many transactions each, and none waits for long."""
    start, counts = processes.Barrier(8), processes.RawArray("i", 8)
    ours, theirs = processes.Pipe(duplex=False)
    writers = [
        processes.Process(target=programs.write_without_pause, args=(url, start, counts, index, theirs))
        for index in range(8)
    ]
    for writer in writers:
        writer.start()
    for writer in writers:
        writer.join(10 * PATIENCE_SECONDS)
        assert writer.exitcode == 0
    assert min(counts) >= max(counts) / 4  # Half of it is promised; a busy machine is not that even.
    assert max(ours.recv() for _ in writers) < sum(counts) / 2
