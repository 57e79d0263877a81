"""Any valid id, name, reason and result goes through every route and page: unchanged in JSON, harmless elsewhere."""

import random
import time
from html.parser import HTMLParser
from urllib.parse import quote, urlencode

import pytest

from recovery import Queue

PIECES = (
    *"aA ./\\%_?#&=+;:,'\"`<>{}é中😀\u00a0\u2028\u202e\ufeff",
    *("..", "%2F", "%00", "/cancel", "/claim", "reply:", "&amp;", "{{7*7}}", "<evil>", '" evil="', "</title><evil>"),
)
CONTROLS = ("\n", "\r", "\t", "\x1b[2J", "\x7f", "\x9b")
WHOLE = ("..", "/a/../cancel", "?x#<evil>\u202e\\", "😀" * 32)


def text(rng, pieces=PIECES):
    return "".join(rng.choices(pieces, k=rng.randint(1, 7)))


def value(rng, depth=2):
    simple = [None, True, -0.0, 1e308, 10**300, 5e-324, text(rng, (*PIECES, *CONTROLS, "\0"))]
    if depth == 0 or rng.random() < 0.2:
        return rng.choice(simple)
    keys = ("cost_usd", "branch", "answer", "permission_denials", "items", text(rng))
    return {key: rng.choice([value(rng, depth - 1), [value(rng, 0)]]) for key in keys}


class Browser(HTMLParser):
    """Loads pages, and fails if a text has become markup, or can hide or move other text."""

    def __init__(self, api, token):
        super().__init__()
        self._api, self._cookie = api, {"Cookie": f"recovery={token}"}

    def load(self, path, **form):
        body = urlencode({"form": self.inputs["form"], **form}) if form else None
        status, html, headers = self._api.page(path, body, **self._cookie)
        if status == 303:
            return self.load(headers["location"])
        assert status == 200, (path, html)
        self.inputs, self.links, self.text = {}, set(), ""
        self.feed(html)
        assert self.text.replace("\n", "").replace("\t", "").replace("\xa0", "").isprintable(), path
        return self

    def handle_starttag(self, tag, attrs):
        attributes = dict(attrs)
        assert "evil" not in (tag, *attributes)
        if tag == "input":
            self.inputs[attributes["name"]] = attributes.get("value")
        if tag == "a":
            self.links.add(attributes["href"])
        if "hx-get" in attributes:
            self.refresh = attributes["hx-get"]

    def handle_data(self, data):
        self.text += data


def check_routes(remote, queue, name, message_id, reason, rng):
    """Let a task fail, and its retry succeed."""
    payload, result = {"any": value(rng)}, value(rng)
    deadline = rng.choice([None, 99_999_999_999])
    task_id = remote.send(name, payload, message_id=message_id, deadline=deadline).task_id
    remote.note_worker(message_id, [name])
    claim = remote.resume(remote.renew(remote.claim(message_id, [name])))
    assert (claim.queue, claim.message_id) == (name, message_id)
    remote.checkpoint(claim, result)
    remote.fail(claim, reason, retryable=False)
    assert remote.wait(task_id, 0).reason == reason
    assert remote.explain(message_id) == queue.explain(task_id)
    yield task_id
    retry_id = remote.retry(task_id, why=reason).task_id
    assert name in [status.queue for status in remote.queues()]
    claim = remote.claim(message_id, ["default", name])
    assert (claim.payload, claim.checkpoint) == (payload, result)
    remote.finish(claim, result)
    assert remote.task(retry_id).result == result
    assert remote.tasks(queue=name, message_id=message_id) == [queue.task(retry_id), queue.task(task_id)]
    remote.forget_worker(message_id)
    assert queue.workers() == []
    yield retry_id


def check_forms(browser, remote, name, message_id, reason):
    """Search, pause and cancel on the page."""
    page = browser.load(f"/tasks/{quote(message_id, safe='')}")
    assert page.text == browser.load(page.refresh).text
    task_id = remote.send(name, {}).task_id
    page = browser.load(f"/queues?{urlencode({'queue': name})}", do="pause", why=reason)
    assert page.inputs.get("exact", page.inputs["queue"]) == name
    assert "Unpause" in page.text
    assert f"/tasks/{task_id}" in browser.load(page.refresh).links
    assert f"/tasks?queue={quote(name)}" in browser.load("/").links
    browser.load(f"/tasks/{task_id}", do="cancel", why=reason)
    assert remote.task(task_id).reason == reason


def check_texts(api, rng, pairs):
    for name, message_id in pairs:
        token = api.queue.create_token("<evil>", sends_to=[name], works_on=["default", name], operates=True)
        browser, reason = Browser(api, token), text(rng, PIECES + CONTROLS * 3)
        with Queue.open(api.url.replace("//", f"//:{token}@")) as remote:
            for task_id in check_routes(remote, api.queue, name, message_id, reason, rng):
                browser.load("/")
                assert message_id in browser.load(f"/tasks/{task_id}").text or not message_id.isprintable()
            check_forms(browser, remote, name, message_id, reason)
        assert api.call("GET", f"/v1/tasks/{quote(message_id, safe='')}", None, token)[1]["message_id"] == message_id
        assert api.call("GET", f"/v1/queues/{quote(name, safe='')}/claimable", None, token) == (200, [])


def random_pairs(rng, count):
    texts = [one for one in dict.fromkeys(text(rng) for _ in range(count)) if one not in WHOLE]
    return zip(texts, reversed(texts), strict=True)


@pytest.mark.slow
def test_any_text(api, clock):
    clock.advance(time.time() - 1000)  # The page shows what has happened lately.
    rng = random.Random(21)
    check_texts(api, rng, [*zip(WHOLE, WHOLE, strict=True), *random_pairs(rng, 2)])


@pytest.mark.release(part="web")
def test_many_more_texts(api, clock):
    clock.advance(time.time() - 1000)
    rng = random.Random(22)
    check_texts(api, rng, random_pairs(rng, 30))
