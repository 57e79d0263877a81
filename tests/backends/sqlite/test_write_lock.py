"""A writer that waits for SQLite's write lock sleeps until its turn, and can give up."""

import threading
import time
from types import SimpleNamespace

import pytest

from recovery import Busy
from recovery.storage.backends.sqlite import write_lock


@pytest.fixture
def path(tmp_path):
    (tmp_path / "queue.db-wal").touch()
    return str(tmp_path / "queue.db")


def test_9_9_a_waiting_writer_does_not_poll(path, monkeypatch):
    holder, waiter = object(), object()
    monkeypatch.setattr(write_lock, "RANDOM", None)
    write_lock.lock(holder, path, 0)
    release = threading.Timer(0.1, write_lock.unlock, [holder])
    release.start()
    write_lock.lock(waiter, path, 10)
    release.join()
    with pytest.raises(Busy):
        write_lock.lock(holder, path, 0)
    write_lock.unlock(waiter)


def test_9_9_writers_that_have_given_up_pass_their_turn_on(path):
    holder, last = object(), object()
    write_lock.lock(holder, path, 0)
    for _ in range(3):
        began = time.monotonic()
        with pytest.raises(Busy):
            write_lock.lock(object(), path, 0.02)
        assert time.monotonic() - began >= 0.02
    write_lock.unlock(holder)
    write_lock.lock(last, path, 10)
    write_lock.unlock(last)


def test_9_9_a_writer_polls_when_the_line_is_full(path, monkeypatch):
    holder, waiter = object(), object()
    monkeypatch.setattr(write_lock, "WAITERS_MAX", 0)
    write_lock.lock(holder, path, 0)
    with pytest.raises(Busy):
        write_lock.lock(waiter, path, 0.02)
    release = threading.Timer(0.05, write_lock.unlock, [holder])
    release.start()
    write_lock.lock(waiter, path, 10)
    release.join()
    write_lock.unlock(waiter)


@pytest.mark.timeout(10)
def test_9_9_a_writer_gives_up_if_its_time_is_over_before_it_blocks(path, monkeypatch):
    holder = object()
    monkeypatch.setattr(write_lock, "time", SimpleNamespace(monotonic=lambda: 0.0, sleep=time.sleep))
    write_lock.lock(holder, path, 0)
    try:
        for _ in range(50):
            with pytest.raises(Busy):
                write_lock.lock(object(), path, 1e-9)
    finally:
        write_lock.unlock(holder)
