"""A thread that waits for a wake-up or a lock gets its timeout, however little of it is left."""

import signal
import threading
import time

import pytest

from recovery.storage.alarm import Alarm


@pytest.mark.timeout(10)
def test_a_sleep_ends_if_its_time_is_over_before_it_blocks():
    assert not any(Alarm().sleep(1e-9) for _ in range(100))


@pytest.mark.timeout(10)
@pytest.mark.skipif(not hasattr(signal, "pthread_kill"), reason="Windows cannot interrupt a sleep.")
def test_a_sleep_ends_if_a_signal_handler_outlasts_it():
    previous = signal.signal(signal.SIGUSR1, lambda *_: time.sleep(0.2))  # It returns after the alarm is due.
    sender = threading.Timer(0.02, signal.pthread_kill, [threading.get_ident(), signal.SIGUSR1])
    try:
        sender.start()
        assert not Alarm().sleep(0.1)
    finally:
        sender.join()
        signal.signal(signal.SIGUSR1, previous)


def test_wake_ups_before_a_sleep_end_only_that_one():
    alarm = Alarm()
    alarm.wake()
    alarm.wake()
    assert [alarm.sleep(float("inf")), alarm.sleep(-1)] == [True, False]
