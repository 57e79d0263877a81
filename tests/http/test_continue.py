"""Continuing a task that is done, and who may (6.12)."""

import pytest

from recovery import NotFound, PayloadCollision, Queue, Unauthorized, WrongState
from tests.plugins.commands import on_sqlite


def finish(queue):
    claim = queue.claim("w", ["code"])
    queue.finish(claim, "ok")
    return claim


def test_6_12_a_continuation_joins_the_chain(open_queue):
    """More often than `max_hops` allows, once for each message id, and one at a time."""
    queue = open_queue(principal="me")
    ids = [queue.send("code", {}, priority=3).task_id]
    finish(queue)
    for number in range(5):
        ack = queue.continue_task(ids[-1], {"prompt": "More."}, message_id=f"m{number}")
        assert queue.continue_task(ids[-1], {"prompt": "More."}, message_id=f"m{number}").duplicate
        assert finish(queue).checkpoint == {"continues": ids}
        ids.append(ack.task_id)
    task = queue.task(ids[-1])
    assert (task.queue, task.parent, task.root, task.priority) == ("code", ids[-2], ids[0], 3)
    with pytest.raises(PayloadCollision):
        queue.continue_task(ids[0], {"prompt": "More."}, message_id="m4")
    together = [queue.continue_task(task_id, {}).task_id for task_id in (ids[0], ids[-1])]
    assert [queue.task(task_id).state for task_id in together] == ["pending", "blocked"]


def test_6_12_only_a_task_that_is_done_by_its_sender_or_an_operator(open_queue):
    queue = open_queue(principal="me")
    first = queue.send("code", {}).task_id
    with pytest.raises(WrongState, match="recovery wait"):
        queue.continue_task(first, {})
    queue.cancel(first)
    with pytest.raises(WrongState, match="recovery retry"):
        queue.continue_task(first, {})
    with pytest.raises(NotFound):
        queue.continue_task("0" * 64, {})
    retry = queue.retry(first).task_id
    finish(queue)
    with pytest.raises(Unauthorized):
        open_queue(principal="other").continue_task(first, {})
    task = queue.task(open_queue(principal="boss", operators=["boss"]).continue_task(first, {}).task_id)
    assert (task.sender, task.parent) == ("boss", retry)


@pytest.mark.slow
@on_sqlite
def test_6_12_a_token_also_needs_the_right_to_send(api, open_queue, monkeypatch):
    queue = open_queue(principal="me")
    first = queue.send("code", {}, reply_to="reader").task_id
    queue.finish(queue.claim("http:coder/w", ["code"]), "ok")

    def status(name, **rights):
        return api.call("POST", f"/v1/tasks/{first}/continue", {"payload": {}}, queue.create_token(name, **rights))[0]

    assert [status(name, sends_to=["code"]) for name in ("me", "reader", "coder", "other")] == [202, 403, 403, 404]
    assert (status("me", sends_to=["review"]), status("boss", operates=True)) == (403, 403)
    monkeypatch.setenv("RECOVERY_TOKEN", queue.create_token("boss", sends_to=["code"], operates=True))
    with Queue.open(api.url) as remote:
        acks = [remote.continue_task(first, {"n": 1}, message_id="m") for _ in range(2)]
    assert ([ack.duplicate for ack in acks], queue.task(acks[0].task_id).payload) == ([False, True], {"n": 1})


@on_sqlite
def test_6_12_the_command(command):
    command.run("send", "--as", "me", "--to", "code", "--id", "fix", "Fix it.")
    more = ("--continue", "fix", "--id", "more", "Also the footer.")
    assert "its task is pending" in command.run("send", "--as", "me", *more).err
    with Queue.open(command.url) as queue:
        first = finish(queue).task_id
        assert command.run("send", "--as", "other", *more).code == 1
        assert "--to" in command.run("send", "--as", "me", "--to", "review", *more).err
        assert "takes text" in command.run("send", "--as", "me", "--continue", "fix", stdin="{}").err
        assert command.run("send", "--as", "me", *more).out.startswith("stored")
        task = queue.explain("more").task
    assert (task.queue, task.parent, task.payload) == ("code", first, {"prompt": "Also the footer."})
