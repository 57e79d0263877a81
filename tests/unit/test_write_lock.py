"""A waiting writer polls SQLite's write lock less often while the CPU is busy. These tests simulate the clock."""

import random
from types import SimpleNamespace

import pytest

from recovery import Busy
from recovery.storage.backends.sqlite import write_lock


@pytest.fixture
def tries_per_second(tmp_path, monkeypatch):
    """Return a function that waits for a lock that is never free, and counts the attempts in each second.

    It takes one argument for each simulated second: how long every sleep in that second overruns.
    """
    (tmp_path / "queue.db-wal").touch()
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now)
    monkeypatch.setattr(write_lock, "time", clock)
    monkeypatch.setattr(write_lock, "random", random.Random(0))

    def wait(*late_seconds):
        counts = [0] * len(late_seconds)

        def sleep(seconds):
            counts[int(clock.now)] += 1
            clock.now += seconds + late_seconds[int(clock.now)]

        with pytest.raises(Busy):
            write_lock.lock(object(), str(tmp_path / "queue.db"), len(late_seconds), lambda: False, sleep)
        return counts

    return wait


def test_9_9_writers_try_less_often_only_while_the_processors_are_busy(tries_per_second):
    """Without this backoff, dozens of waiting writers would starve the one that holds the lock."""
    before, busy, after = tries_per_second(0.0001, 0.001, 0.0001)
    assert busy < 200
    assert min(before, after) > 1000


def test_9_9_a_writer_keeps_trying_however_busy_the_processors_are(tries_per_second):
    assert min(tries_per_second(0.02, 0.02)) > 25
