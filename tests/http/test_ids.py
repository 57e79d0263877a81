"""How the service finds a task by the first characters of its id."""

from recovery import Queue
from tests.plugins.queues import AUTH, envelope


def test_6_9_another_senders_message_id_does_not_hide_a_task(queue, api, monkeypatch):
    monkeypatch.setenv("RECOVERY_TOKEN", queue.create_token("shop", sends_to=["default"]))
    with Queue.open(api.url) as remote:
        task_id = remote.send("default", {}).task_id
        queue.receive(envelope(task_id[:12]), AUTH)
        assert remote.explain(task_id[:12]).task_id == task_id
