"""Handlers that take steps, for the tests of work that waits."""

from recovery import App, Message
from recovery.handlers import Permanent
from recovery.testing import run_claimable


def app_of(**handlers):
    """An App with a handler for each queue."""
    app = App()
    for name, handler in handlers.items():
        app.handler(name)(handler)
    return app


def started(queue, handler, **options):
    """Send a request to the queue `request`, run its handler until it waits, and return its task id."""
    task_id = queue.send("request", {}, **options).task_id
    run_claimable(queue, handler, queues=["request"])
    return task_id


class Firm:
    """The example of the docs. `effects` has all that was done, and the parts in `broken` fail."""

    def __init__(self, *, is_async=False):
        self.effects, self.broken = [], set()
        self.app = app_of(
            release=self.release_async if is_async else self.release, code=self.code, publish=self.publish
        )

    def make_plan(self, payload):
        self.effects.append("plan")
        return ["api", "page"]

    def code(self, payload):
        if payload["part"] in self.broken:
            raise Permanent("does not compile")
        self.effects.append(payload["part"])
        return payload["part"].upper()

    def publish(self, payload):
        self.effects.append("publish")
        return payload["parts"]

    def release(self, payload, task):
        plan = task.once(self.make_plan, payload)
        parts = task.call_all([Message("code", {"part": part}) for part in plan])
        if task.ask("boss", f"Publish {payload['name']}?", choices=["yes", "no"]) != "yes":
            return "not published"
        return task.call("publish", {"parts": parts})

    async def release_async(self, payload, task):
        plan = await task.once(self.make_plan, payload)
        parts = await task.call_all([Message("code", {"part": part}) for part in plan])
        if await task.ask("boss", f"Publish {payload['name']}?", choices=["yes", "no"]) != "yes":
            return "not published"
        return await task.call("publish", {"parts": parts})
