"""A workflow that charges, fails to ship, and refunds."""

from recovery import CallFailed, Permanent
from recovery.testing import run_request
from tests.plugins.steps import app_of


class Shop:
    """Refunds an order that cannot be shipped. What is in `broken` fails."""

    def __init__(self, queue, *, is_nested=False):
        self.queue, self.effects, self.broken = queue, [], {"ship"}
        outer = (lambda _, task: task.call("order", {})) if is_nested else self.fulfil
        self.app = app_of(default=outer, order=self.fulfil, do=self.do)

    def do(self, payload):
        if payload["what"] in self.broken:
            raise Permanent("closed")
        self.effects.append(payload["what"])

    def fulfil(self, _, task):
        task.call("do", {"what": "charge"})
        try:
            if "network" in self.broken:
                raise ConnectionError
            task.call("do", {"what": "ship"})
        except (CallFailed, ConnectionError):
            task.named("refund").call("do", {"what": "refund"})
            raise

    def fail_once(self):
        self.task_id = self.queue.send("default", {}, deadline=4e9).task_id
        assert run_request(self.queue, self.app, self.task_id).state == "failed"
        self.broken.clear()
        return self.task_id

    def run(self, retried):
        return run_request(self.queue, self.app, retried.task_id)
