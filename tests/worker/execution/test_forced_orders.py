"""Races between a worker's threads, each in the order that is rare without help."""

import threading
from concurrent.futures import ThreadPoolExecutor

from recovery.testing import run_claimable
from recovery.worker.execution.completer import Completer
from recovery.worker.execution.state import RunState
from tests.plugins.races import PATIENCE_SECONDS


def idle_after_an_attempt(monkeypatch):
    """Return an event that is set when the worker has seen an attempt end, and then has nothing more to do."""
    has_ended = threading.Event()
    is_idle = threading.Event()
    add = Completer.add
    sleep = RunState.sleep

    def add_and_tell(completer, attempt, ending):
        add(completer, attempt, ending)
        has_ended.set()

    def tell_and_sleep(run, seconds):
        if has_ended.is_set():
            is_idle.set()
        return sleep(run, seconds)

    monkeypatch.setattr(Completer, "add", add_and_tell)
    monkeypatch.setattr(RunState, "sleep", tell_and_sleep)
    return is_idle


def test_5_15_the_key_passes_on_if_the_job_of_a_failed_task_ends_after_the_last_claim(open_queue, way, monkeypatch):
    """The outcome waits for the job. A draining worker must look for tasks again when it stores that outcome."""
    shop = open_queue(principal="shop")
    is_idle = idle_after_an_attempt(monkeypatch)
    events = []

    def upload():
        assert is_idle.wait(PATIENCE_SECONDS)
        events.append("uploaded")

    @way.task(max_attempts=1, key=lambda: "feed")
    def export(number):
        events.append(number)
        if number == 1:
            pool.submit(upload)
            raise KeyError

    shop.send_all([export.message(1), export.message(2)])
    with ThreadPoolExecutor(1) as pool:
        run_claimable(shop, way.app)
    assert events == [1, "uploaded", 2]
