"""Attempts that do not fit before the deadline are not dropped in silence (clauses 4.19 and 5.4)."""

import pytest

from recovery import App, Backoff
from recovery.testing import run_claimable, temporary_queue

DAY = 86_400


def decline():
    raise ConnectionError("declined")


@pytest.mark.parametrize(
    ("options", "warns"),
    [
        ({}, False),
        ({"max_attempts": 10}, False),
        ({"max_attempts": 7, "backoff": DAY}, False),
        ({"max_attempts": 8, "backoff": DAY}, True),
        ({"max_attempts": 8, "backoff": DAY, "expires_in": 8 * DAY}, False),
        ({"max_attempts": 1_000_000, "backoff": Backoff(1, 2, 60)}, True),
        ({"max_attempts": 1, "expires_in": 1}, False),
        ({"expires_in": 30}, False),
        ({"max_attempts": 3, "expires_in": 30}, True),
    ],
)
def test_4_19_a_worker_warns_once_if_the_attempts_cannot_fit(caplog, options, warns):
    app = App()
    app.task(decline, **options)
    with temporary_queue() as queue:
        run_claimable(queue, app)
        run_claimable(queue, app)
    assert caplog.text.count("expires_in") == warns


@pytest.mark.parametrize("has_hook", [False, True])
@pytest.mark.parametrize("options", [{}, {"max_attempts": 1}, {"permanent": ConnectionError}])
def test_5_4_the_reason_names_the_deadline_if_only_that_prevents_an_attempt(open_queue, has_hook, options):
    queue = open_queue(principal="shop")
    app = App()
    finals = []
    if has_hook:
        app.on_failure(lambda _, claim: finals.append(claim.is_final))
    task_id = queue.send(app.task(decline, backoff=DAY, **options).using(expires_in=60).message()).task_id
    run_claimable(queue, app)
    task = queue.task(task_id)
    assert (task.state, finals) == ("failed", [True] * has_hook)
    assert task.reason.startswith("ConnectionError")
    assert ("expires_in" in task.reason) == (not options)


def test_5_4_a_long_reason_leaves_room_for_the_deadline(open_queue):
    queue = open_queue(principal="shop")
    task_id = queue.send("default", {}).task_id
    queue.fail(queue.claim("w"), "x" * 5_000, delay=8 * DAY)
    reason = queue.task(task_id).reason
    assert len(reason) == 2_048
    assert "expires_in" in reason
