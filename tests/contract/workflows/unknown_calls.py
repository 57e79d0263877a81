"""Makes a call whose outcome is unknown, and reads what the queue says about it."""

from contextlib import suppress

import pytest

from recovery import CallFailed
from recovery.testing import run_claimable


def carries_on(payload, task):
    with suppress(CallFailed):
        task.call("code", {}, max_attempts=payload.get("attempts", 1))


@pytest.fixture
def shop(open_queue):
    return open_queue(principal="shop")


def unknown(queue):
    """Return the calls that need attention, which must be those that the filter finds."""
    concerns = [each for each in queue.overview().attention if each.kind == "outcome_unknown"]
    task_ids = [task_id for each in concerns for task_id in each.task_ids]
    assert {task.task_id for task in queue.tasks(state="outcome_unknown")} == set(task_ids)
    assert queue.count_tasks(state="outcome_unknown") == len(task_ids)
    return task_ids


def call_of(queue, handler=carries_on, **payload):
    request = queue.send("default", payload).task_id
    run_claimable(queue, handler)
    return request, queue.tasks(queue="code")[0].task_id
