"""Replies by webhook, to servers on this computer."""

import ssl
import subprocess
import time
from email.utils import formatdate
from unittest import mock

import pytest

from recovery import Misconfigured
from recovery.remote.webhooks import WebhookReceiver
from recovery.worker.dispatcher import Dispatcher
from tests.plugins.commands import line, on_sqlite, wait_for
from tests.plugins.queues import AUTH, envelope
from tests.plugins.sites import OTHER_SECRET, SECRET


def finished(queue, name="m-1"):
    task_id = queue.receive(envelope(name), AUTH).task_id
    queue.finish(queue.claim("w"), "Grüße 👋")
    return task_id


def test_14_9_the_library_verifies_a_reply_with_either_secret(queue, new_site):
    site, task_id = new_site().listen((200, {"Content-Length": "1000000000000"})), finished(queue)
    receiver = WebhookReceiver(site.url.replace("//", "//me:p%40ss@"), f"{SECRET}\n{OTHER_SECRET}")
    assert queue.dispatch_once(receiver).state == "sent"
    reply = {"kind": "result", "result": "Grüße 👋", "status": "done", "task_id": task_id}
    assert site.verified() == site.verified(OTHER_SECRET) == [reply]
    ((_, headers, path),) = site.requests
    assert (headers["webhook-id"], path) == (f"reply:{task_id}", "/replies?key=s3cr")
    assert headers["authorization"] == "Basic bWU6cEBzcw=="


@on_sqlite
def test_14_10_only_2xx_confirms_and_no_redirect_is_followed(open_queue, clock, new_site):
    queue, elsewhere, statuses = (
        open_queue(delivery_attempts=None),
        new_site().listen(),
        (302, 307, 401, 404, 500, None),
    )
    site = new_site().listen(*[(status, {"Location": elsewhere.url}) for status in (*statuses, 410)])
    finished(queue)
    for status in statuses:
        assert queue.dispatch_once(WebhookReceiver(site.url, SECRET)).state == "pending"
        (reply,) = queue.replies()
        assert (f"status {status}" if status else "without an answer") in reply.last_error
        assert "s3cr" not in reply.last_error
        clock.advance(2)
    assert queue.dispatch_once(WebhookReceiver(site.url, SECRET)).state == "dead"
    assert (len(site.verified()), elsewhere.requests) == (7, [])


def test_14_10_retry_after_delays_the_reply(open_queue, clock, new_site):
    queue = open_queue(delivery_attempts=None)
    delays = {"120": 120, "0": 2, "soon": 2, "-5": 2, "9" * 400: 21_600, formatdate(time.time() + 9_000): 9_000}
    site = new_site().listen(*[(503, {"Retry-After": text}) for text in delays])
    finished(queue)
    for seconds in delays.values():
        queue.dispatch_once(WebhookReceiver(site.url, SECRET))
        assert queue.replies()[0].available_at - clock.now == pytest.approx(seconds, rel=0.05)
        clock.advance(seconds)


@on_sqlite
def test_14_10_retry_after_holds_back_the_other_replies_too(queue, clock, new_site):
    site, times = new_site().listen((429, {"Retry-After": "30"})), []
    finished(queue, "a"), finished(queue, "b")
    Dispatcher(queue, WebhookReceiver(site.url, SECRET), report=lambda _: times.append(clock.now)).run(drain=True)
    assert times == [1000, 1030, 1030]


@pytest.mark.parametrize("behind_proxy", [False, True])
def test_14_10_a_receiver_that_was_away_for_an_hour_gets_everything(open_queue, clock, new_site, behind_proxy):
    queue, site = open_queue(delivery_attempts=None), new_site()
    tasks, receiver = {finished(queue, name) for name in "abc"}, WebhookReceiver(site.url, SECRET)
    if behind_proxy:
        site.listen(*[(502, {})] * 12)
    for _ in range(12):
        assert queue.dispatch_once(receiver).state == "pending"
        clock.advance(300)
    assert sum(reply.attempts for reply in queue.replies()) == (12 if behind_proxy else 0)
    site.requests.clear() if behind_proxy else site.listen()
    Dispatcher(queue, receiver).run(drain=True)
    assert sorted(reply["task_id"] for reply in site.verified()) == sorted(tasks)


@on_sqlite
def test_14_10_silence_is_no_confirmation(queue, new_site):
    site = new_site().listen()
    site.may_answer.clear()
    finished(queue)
    assert queue.dispatch_once(WebhookReceiver(site.url, SECRET, timeout_seconds=0.1)).state == "pending"
    assert "has not answered within 0.1 seconds" in queue.replies()[0].last_error


@on_sqlite
def test_14_9_the_certificate_is_checked(queue, clock, new_site, tmp_path, monkeypatch):
    make = (
        "openssl req -x509 -newkey ed25519 -nodes -keyout key -out crt -subj /CN=x -addext subjectAltName=IP:127.0.0.1"
    )
    subprocess.run(make.split(), cwd=tmp_path, check=True, capture_output=True)
    site, context = new_site(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "crt", tmp_path / "key")
    site.socket = context.wrap_socket(site.socket, server_side=True)
    url = site.listen().url.replace("http:", "https:")
    finished(queue)
    queue.dispatch_once(WebhookReceiver(url, SECRET))
    assert "not trusted" in queue.replies()[0].last_error
    clock.advance(2)
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "crt"))
    assert (queue.dispatch_once(WebhookReceiver(url, SECRET)).state, len(site.verified())) == ("sent", 1)


def test_14_9_unusable_addresses_and_secrets(new_site):
    url = new_site().url
    not_plainly_local = url.replace("127.0.0.1", "127.1")
    for arguments in ((not_plainly_local, SECRET), ("https://", SECRET), (url, ""), (url, "s3cr"), (url, SECRET + "!")):
        with pytest.raises(Misconfigured) as refusal:
            WebhookReceiver(*arguments)
        assert "s3cr" not in str(refusal.value)


def test_14_11_each_address_gets_its_own_replies_and_a_slow_one_delays_no_other(command, new_site):
    slow, fast = new_site().listen(), new_site().listen()
    slow.may_answer.clear()
    command.send(line("a", deadline=1))
    (command.folder / "b.secret").write_text(f"{OTHER_SECRET}\n")
    targets = ("--to", f"agent-a={slow.url}", "--to", f"agent-b={fast.url}", "--secret-file", "agent-b=b.secret")
    process = command.start("deliver", *targets, RECOVERY_WEBHOOK_SECRET=SECRET)
    wait_for(lambda: slow.requests)
    for name in "cb":
        command.run("send", "--as", f"agent-{name}", stdin=line(name, deadline=1))
    assert process.stdout.readline() == "sent     'b'\n"
    slow.may_answer.set()
    assert process.stdout.readline() == "sent     'a'\n"
    assert (len(slow.verified()), len(fast.verified(OTHER_SECRET)), command.counts().delivery["pending"]) == (1, 1, 1)


@on_sqlite
@mock.patch("tests.plugins.commands.STARTS_PROCESSES", ())
@mock.patch.dict("recovery.storage.settings._hidden")
def test_14_11_a_mistake_in_the_options_starts_nothing(command, new_site):
    url = new_site().url
    for words, options in (
        ("whose replies", ["--to", url]),
        ("whose replies", ["--to", f"a={url}", "--to", command.url]),
        ("two receivers", ["--as", "a", "--to", url, "--to", f"{url}2"]),
        ("needs a secret", ["--to", f"a={url}"]),
        ("cannot be read", ["--to", f"a={url}", "--secret-file", SECRET]),
        ("--apply", ["--to", f"a={url}", "--apply", "work_of:note_reply"]),
    ):
        ran = command.run("deliver", "--once", *options)
        assert ran.code == 2, ran.err
        assert words in ran.err, ran.err
        assert "s3cr" not in ran.err, ran.err
