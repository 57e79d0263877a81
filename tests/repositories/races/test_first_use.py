"""Threads that call a cached function for the first time together can each get a different result."""

import sys

import pytest

from recovery.worker import Worker


@pytest.fixture
def every_call_is_the_first(monkeypatch):
    """Take the caches off the functions that build statements."""
    for name, module in list(sys.modules.items()):
        if name.startswith(("recovery.repositories.", "recovery.storage.backends.")):
            for attribute, value in list(vars(module).items()):
                if hasattr(value, "cache_clear"):
                    monkeypatch.setattr(module, attribute, value.__wrapped__)


@pytest.mark.usefixtures("every_call_is_the_first")
def test_no_statement_needs_the_same_object_from_a_cache_twice(open_queue):
    queue = open_queue(principal="shop")
    task_ids = [queue.send("default", {"n": n}, key="k" if n > 5 else None).task_id for n in range(8)]

    queue.finish(queue.claim("first"), "sent")
    verdicts = queue.finish_batch([(claim, "sent") for claim in queue.claim_batch("first", 2)])
    Worker(queue, lambda _: "sent").run(drain=True)

    assert [verdict.error for verdict in verdicts] == [None, None]
    assert [queue.task(task_id).state for task_id in task_ids] == ["done"] * 8
