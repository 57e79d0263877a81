"""How often a writer tries to get SQLite's write lock while another one has it. The clock is simulated."""

import random
from types import SimpleNamespace

import pytest

from recovery import Busy
from recovery.storage.backends.sqlite import write_lock


@pytest.fixture
def tries_per_second(tmp_path, monkeypatch):
    """Wait for a lock that stays taken. Each argument says how late the pauses of one second end."""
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
    """Otherwise, dozens of waiting writers use up the processor time that the holder of the lock needs."""
    before, busy, after = tries_per_second(0.0001, 0.001, 0.0001)
    assert busy < 200
    assert min(before, after) > 1000


def test_9_9_a_writer_keeps_trying_however_busy_the_processors_are(tries_per_second):
    assert min(tries_per_second(0.02, 0.02)) > 25
