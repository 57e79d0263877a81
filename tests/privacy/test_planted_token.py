"""A viewer gets no part of the token in `https://TOKEN@host`, wherever it is stored or cut (clause 8.21)."""

import html
import re

import pytest

from recovery import App, AuthContext, Envelope, Message, NextChunk, Permanent, Queue, handlers
from recovery.cli.commands.status import overview
from recovery.testing import run_claimable
from tests.plugins.service import ApiInThread, Visitor

MARK = "~"
"""The token consists of a character that no page has otherwise, and that no encoding changes."""
URL = f"https://{MARK * 2}@h"
SHIFTS = range(len(URL) + 1)
OWN_PATH = re.compile(r'(?:href|action|hx-get)="(/[^"]*)"')


def planted(shift, size):
    """Return a text that repeats the URL. With each shift, every cut falls one character earlier in it."""
    start = "x" * (shift + 1)
    return start + f" {URL}" * ((size - len(start)) // (len(URL) + 1))


def app_of(text):
    app = App()
    name = text(100)

    @app.task(name=name)
    def job(link: str, page: int = 0):
        handlers.progress(text(400))
        return NextChunk(page=1) if page == 0 else handlers.Later(3_600)

    @app.handler("work")
    def work(payload):
        handlers.progress(text(400))
        handlers.log(f"{text(17_000)} {text(0)}")  # The start is cut off, so the end must shift.
        if payload.get("fails"):
            raise Permanent(text(3_000)) from ValueError(text(3_000))
        return {"branch": text(400), "answer": text(400), text(100): [text(400)]}

    @app.handler("flow")
    def flow(payload, task):
        task.named(name).once(str, text(400))
        task.call("work", {"prompt": text(400)})
        task.ask("ann", text(400))
        task.call("work", {"fails": True, "link": text(400)}, title=text(200))

    @app.handler("wait")
    def wait(payload, task):
        task.wait_for([name, f"{name} 2", f"{name} 3"], sender=name)

    app.handler("deploy", approval=name)(lambda payload: None)
    return app


def plant(queue, text):
    """Put a text into every field that users can fill, and leave tasks in every state."""
    name = text(100)
    reason = text(3_000)
    options = {"title": text(200), "tenant": name, "key": name}
    app = app_of(text)
    queue.send("flow", {"prompt": text(400)}, tenant=name)
    queue.send("wait", {text(100): text(400)})
    queue.send("deploy", {"event": text(400), "body": {"action": text(400)}}, message_id=name)
    queue.send_all([Message("default", {"recovery:function": name, "link": text(400)}, tenant=name)])
    run_claimable(queue, app)
    queue.answer(queue.questions("ann")[0].task_id, text(400), "ann", comment=text(400))
    run_claimable(queue, app)

    for queue_name in ("mail", name):
        queue.receive(Envelope(queue_name, name, {"link": text(400)}, queue=queue_name, **options), AuthContext(name))
        queue.fail(queue.claim(name, [queue_name]), reason, retryable=False)
    for ending in (f"{reason} (at shop.py:1)", reason):
        queue.send("flaky", {}, tenant=name)
        queue.fail(queue.claim(name, ["flaky"]), ending, delay=3_600)
    cancelled = queue.send("mail", {}, **options).task_id
    queue.cancel(cancelled, name, reason)
    queue.retry(cancelled, name, reason)
    queue.send(name, {})
    queue.note_worker(name, [name])
    queue.pause(name, name, reason)
    queue.pause("flaky", name, reason)
    queue.pause("mail", name, reason, tenant=name)
    queue.pause("mail", name, reason, tenant=f"{name} idle")
    queue.add_schedule(name, "0 0 1 1 *", Message(name, {"link": text(400)}, title=text(200)))


def settle(queue, name):
    """Make room on the overview for the next texts."""
    for task in queue.tasks(state="open"):
        queue.cancel(task.task_id)
    for task in queue.tasks(state="failed"):
        if not (task.caller or task.resolved_at):
            queue.resolve(task.task_id)
    queue.forget_worker(name)
    queue.remove_schedule(name)
    queue.unpause(name)
    queue.unpause("flaky", name, name)
    for tenant in (name, f"{name} idle"):
        queue.unpause("mail", name, name, tenant=tenant)


def leaks_of(api, cookie, seen, followed):
    """Follow the new links that match a pattern. Return the surroundings of what the pages reveal, by their paths."""
    leaks = {}
    paths = ["/", "/tasks?queue=flaky"]
    for path in paths:  # The list grows during the loop.
        status, page, headers = api.page(path, Cookie=cookie)
        assert status == 200, (path, page)
        before, mark, _ = f"{page} {headers}".partition(MARK)
        if mark:
            leaks[path] = before[-100:]
        links = {html.unescape(link) for link in OWN_PATH.findall(page)} - seen
        seen |= links
        paths += sorted(link for link in links if re.match(followed, link))
    return leaks


@pytest.mark.slow
def test_8_21_no_page_or_link_has_any_part_of_a_token(command):
    senders = [planted(shift, 100) for shift in SHIFTS]
    seen = set()
    with (
        ApiInThread(command.url) as api,
        Queue.open(command.url, principal="shop", allowed_sources=["shop", *senders]) as queue,
    ):
        viewer = Visitor(api, "viewer", operates=True, sends_to=["mail", URL])
        for shift in SHIFTS:
            plant(queue, lambda size, shift=shift: planted(shift, size))
            followed = "/(tasks|all|questions|send)" if shift == 0 else "/tasks/"  # The lists repeat the overview.
            assert leaks_of(api, viewer.cookie, seen, followed) == {}
            shown = "\n".join(overview(queue))
            assert re.findall(f".{{0,100}}{MARK}", shown) == []
            settle(queue, senders[shift])
    assert {"tenant_of", "cause_of"} <= {name for link in seen for name in re.findall(r"(\w+)=", link)}
