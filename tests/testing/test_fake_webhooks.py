"""`fake_webhooks` stands in for the endpoints of `post_webhook` (clause 14.26)."""

import asyncio
import socket
from concurrent.futures import ThreadPoolExecutor

import pytest
from standardwebhooks import Webhook

from recovery import InvalidEnvelope, Later, Misconfigured, Permanent, Retry
from recovery.integrations.outgoing_webhooks import post_webhook, post_webhook_async
from recovery.testing import fake_webhooks
from tests.plugins.sites import SECRET

URL = "https://hooks.example/a%2fb?key=1"
SIGNED = {"webhook_id": "evt_1", "secret": SECRET}


@pytest.fixture(autouse=True)
def lookups(monkeypatch):
    """The hosts that were looked up. None is found, so no test can connect."""
    hosts = []

    def resolve(host, *_, **__):
        hosts.append(host)
        raise socket.gaierror(-2, "Name or service not known")

    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    return hosts


@pytest.fixture
def webhooks(lookups):
    with fake_webhooks() as webhooks:
        yield webhooks
    assert lookups == []


def post(url=URL, **options):
    return post_webhook(url, {"order": 7}, **SIGNED | options)


def post_async(**options):
    return asyncio.run(post_webhook_async(URL, {"order": 7}, **SIGNED | options))


@pytest.mark.parametrize("call", [post, post_async])
def test_14_26_a_request_is_recorded_with_its_real_signature(webhooks, call):
    assert call(headers={"X-Shop": "a"}).status == 204
    (request,) = webhooks.requests
    assert Webhook(SECRET).verify(request.body, request.headers) == request.json() == {"order": 7}
    assert (request.url, request.headers["x-shop"], "X-Shop" in list(request.headers)) == (URL, "a", True)


@pytest.mark.parametrize("call", [post, post_async])
def test_14_26_answers_come_in_order_and_decide_the_ending(webhooks, call):
    webhooks.answer(429, headers={"retry-after": 120})
    webhooks.answer(500, body="x" * 2_000, times=2)
    webhooks.answer(None)
    webhooks.answer(410)
    attempts = [call() for _ in range(6)]
    assert [attempt.status for attempt in attempts] == [429, 500, 500, None, 410, 204]
    assert [type(attempt.ending()) for attempt in attempts] == [Later, Retry, Retry, Retry, Permanent, type(None)]
    assert (attempts[0].retry_after_seconds, attempts[1].body) == (120, "x" * 1_024)
    assert attempts[3].error == "hooks.example has not answered within 15 seconds."


def test_14_26_an_answer_can_be_for_one_url_and_for_ever_in_any_thread(webhooks):
    webhooks.answer(500, url="https://Dead.example/a b", times=None)
    with ThreadPoolExecutor(4) as pool:
        attempts = list(pool.map(post, ["https://Dead.example/a b", URL] * 10))
    assert ([attempt.status for attempt in attempts], len(webhooks.requests)) == ([500, 204] * 10, 20)


@pytest.mark.parametrize("host", ["localhost", "a.localhost.", "127.1", "10.0.0.1", "[::1]", "[fe80::1%25lo]"])
def test_14_26_a_private_address_is_refused_as_usual(webhooks, host):
    assert (post(f"http://{host}/").is_permanent, webhooks.requests) == (True, [])
    assert post(f"http://{host}/", allow_private=True).status == 204
    assert post(f"http://{host}/", proxy="http://egress.example").status == 204


def test_14_26_arguments_are_checked_as_usual(webhooks):
    with pytest.raises(InvalidEnvelope):
        post(secret="short")
    assert (post("hooks.example").is_permanent, webhooks.requests) == (True, [])


@pytest.mark.parametrize("options", [{"status": "500"}, {"status": 100}, {"times": 0}, {"body": {}}, {"url": "a"}])
def test_14_26_an_invalid_answer_is_refused(webhooks, options):
    with pytest.raises((Misconfigured, InvalidEnvelope), match=f"(?i){next(iter(options))}"):
        webhooks.answer(**{"status": 500} | options)


def test_14_26_the_double_ends_with_its_block(lookups):
    with fake_webhooks() as outer:
        with fake_webhooks() as inner:
            post()
        post()
    post()
    assert (len(inner.requests), len(outer.requests), lookups) == (1, 1, ["hooks.example"])
