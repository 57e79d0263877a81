"""The story of a task has the time and the start of the value of each step, and folds loops (8.16)."""

import re

import pytest

from recovery import Queue
from recovery.testing import run_request
from tests.plugins.steps import app_of


def watch(payload, task):
    task.call("code", {"prompt": "Write a test"})
    for number in range(20):
        task.once(str, f"look {number} " + "語" * 500)
        task.sleep(60)
    return task.call("code", {}, title="Last call")


def watched(queue):
    task_id = queue.send("watch", {}).task_id
    run_request(queue, app_of(watch=watch, code=lambda payload: {"tests": 3}), task_id)
    return task_id


def test_8_16_steps_have_times_and_values_and_loops_are_folded(open_queue, clock):
    queue, began_at = open_queue(principal="shop"), clock.now
    story = queue.explain(watched(queue))
    call, look, *_, last = story.steps
    assert (call.taken_at, call.label, call.value) == (began_at, "Write a test", '{"tests":3}')
    assert (len(story.steps), last.label, len(look.value)) == (42, "Last call", 200)
    assert last.taken_at >= began_at + 1_200
    text = str(story)
    assert re.search(r""" 1  [-\d]+ [:\d]+  call 'code' 'Write a test': done {"tests":3} \(task""", text)
    assert re.findall(r"look (\d+)", text) == ["0", "19"]
    assert "… 18 more rounds like these 2, from step 4 to step 39" in text
    assert len(text.splitlines()) < 35 < len(story.timeline)
    assert "look" not in repr(story)


@pytest.mark.slow
def test_8_16_a_sender_does_not_read_the_values_of_steps(open_queue, api, monkeypatch):
    queue = open_queue(principal="shop")
    task_id = watched(queue)
    for name, rights, may_read in (("shop", {"sends_to": ["watch"]}, False), ("ops", {"operates": True}, True)):
        monkeypatch.setenv("RECOVERY_TOKEN", queue.create_token(name, **rights))
        with Queue.open(api.url) as remote:
            text = str(remote.explain(task_id))
        assert [words in text for words in ("look 0", "Write a test", '"tests"')] == [may_read] * 3
