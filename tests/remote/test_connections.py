"""What stands between a client and the service: kept connections, forks, proxies and health checks."""

import asyncio
import base64
import os
import signal
import socket
import ssl
import subprocess
import sys
import traceback
from urllib.parse import urlsplit
from uuid import uuid4

import pytest
import urllib3
from starlette.responses import JSONResponse, Response

from recovery import App, CommitUnknown, Misconfigured, Permanent, Queue, Unavailable, WorkerPause
from recovery.handlers import log
from recovery.storage.database import url_of
from recovery.worker import Worker
from tests.plugins.commands import ROOT, on_sqlite, wait_for
from tests.plugins.queues import AUTH, envelope
from tests.plugins.service import ApiInThread

pytestmark = on_sqlite
FORKS = """
import ctypes, os, sys
import recovery.cli.app, recovery.remote
assert "urllib3" not in sys.modules
with recovery.Queue.open(sys.argv[1]) as queue:
    child = ctypes.PyDLL(None).fork() if sys.argv[2] == "in C" else os.fork()
    for number in range(5):
        assert queue.task(queue.send("code", {"child": child}).task_id).payload == {"child": child}
    if child:
        assert os.wait()[1] == 0 and len(queue.tasks()) == 10
"""


class Gateway:
    """Stands before the service, also as a proxy. It records requests, and `answer` may reply in its place."""

    def __init__(self):
        self.requests, self.answer = [], lambda _: None

    def wrap(self, app):
        async def wrapped(scope, receive, send):
            if scope["type"] != "http":
                return await app(scope, receive, send)
            self.requests.append(scope)
            headers = dict(scope["headers"]) | {b"host": b"localhost"}
            passed = scope | {"path": urlsplit(scope["path"]).path, "headers": list(headers.items())}
            return await (self.answer(scope) or app)(passed, receive, send)

        return wrapped


@pytest.fixture
def gateway(database_url, token, clock, monkeypatch):
    for name in ("no_proxy", "NO_PROXY"):
        monkeypatch.delenv(name, raising=False)
    made = Gateway()
    with ApiInThread(database_url, made.wrap, clock=clock) as api:
        made.url = api.url
        yield made


@pytest.mark.slow
@pytest.mark.parametrize("fork", ["in Python", "in C"])
def test_each_process_keeps_one_connection_of_its_own(gateway, fork):
    subprocess.run([sys.executable, "-c", FORKS, gateway.url, fork], cwd=ROOT, check=True, timeout=60)
    assert len({request["client"] for request in gateway.requests}) == 2


def test_a_token_for_this_computer_never_goes_to_a_proxy(api, gateway, monkeypatch):
    monkeypatch.setenv("http_proxy", gateway.url)
    for host in ("127.0.0.1", "LOCALHOST"):
        with Queue.open(f"http://{host}:{api.port}\r") as remote:
            assert remote.tasks() == []
    assert gateway.requests == []


def test_another_service_is_reached_through_the_proxy_and_errors_name_it(gateway, monkeypatch):
    resolve = socket.getaddrinfo

    def only_numbers(host, port, family=0, type=0):  # noqa: A002
        return resolve(host, port, family, type, flags=socket.AI_NUMERICHOST)

    monkeypatch.setattr(socket, "getaddrinfo", only_numbers)
    monkeypatch.setenv("http_proxy", gateway.url.replace("//", "//me:s%40cret@"))
    Queue.open("http://queue.invalid").close()
    assert (b"proxy-authorization", b"Basic " + base64.b64encode(b"me:s@cret")) in gateway.requests[0]["headers"]
    for status, kind in ((503, Unavailable), (407, Misconfigured)):
        gateway.answer = lambda _, status=status: Response(status_code=status)
        with pytest.raises(kind, match=r"through the proxy 127\.0\.0\.1"):
            Queue.open("http://queue.invalid")
    monkeypatch.setenv("https_proxy", gateway.url)
    with pytest.raises(Misconfigured, match="needs a user and a password"):
        Queue.open("https://queue.invalid")
    monkeypatch.setenv("no_proxy", ".invalid")
    with pytest.raises(Unavailable, match=r"queue\.invalid is not responding"):
        Queue.open("http://queue.invalid")


def test_a_redirect_is_not_followed(gateway):
    gateway.answer = lambda _: Response(status_code=307, headers={"Location": f"{gateway.url}/moved/v1/token"})
    with pytest.raises(Misconfigured, match="/moved"):
        Queue.open(gateway.url)
    assert len(gateway.requests) == 1


@pytest.mark.slow
def test_wait_asks_again_when_a_proxy_ends_a_long_poll(gateway, queue):
    """But an outage is reported, and a change whose answer a proxy gave up on is in doubt."""
    ended = []

    def end_long_polls(request):
        if request["query_string"] == b"wait=0.000":
            return None
        ended.append(request)
        if len(ended) == 2:
            queue.finish(queue.claim("w"), 5)
        return Response(status_code=504)

    with Queue.open(gateway.url) as remote:
        task_id = remote.send("default", {}).task_id
        gateway.answer = end_long_polls
        assert remote.wait(task_id, 60).result == 5
        gateway.answer = lambda _: Response(status_code=524)
        with pytest.raises(Unavailable):
            remote.wait(task_id, 60)
        with pytest.raises(CommitUnknown):
            remote.claim("w")


@pytest.mark.slow
@pytest.mark.parametrize("problem", [{"status": 401}, {"status": 503, "error": "ReadOnly"}])
def test_a_refusal_after_a_lost_answer_leaves_the_doubt(gateway, problem):
    """The message may be stored, so the sender must not hear that nothing was changed."""
    answers = [Response(status_code=504)]
    with Queue.open(gateway.url) as remote:
        refusal = JSONResponse({"detail": "No.", **problem}, problem["status"], media_type="application/problem+json")
        gateway.answer = lambda _: answers.pop() if answers else refusal
        with pytest.raises(CommitUnknown):
            remote.send("default", {})


@pytest.mark.slow
def test_healthz_answers_under_any_name_without_a_token(api, engine):
    assert api.call("GET", "/healthz", Host="pod-7:8040") == (200, {"status": "ok"})
    assert api.call("GET", "/openapi.json", Host="pod-7:8040")[0] == 400
    with engine.begin() as connection:
        connection.exec_driver_sql("ALTER TABLE tasks RENAME TO gone")
    wait_for(lambda: api.call("GET", "/healthz")[0] == 503)


@pytest.mark.slow
def test_a_token_is_replaced_while_its_worker_works(api, queue, token, tmp_path, monkeypatch):
    """The result is stored. So is what its agent sends, whose tools open the worker's URL."""
    file = tmp_path / "token"
    file.write_text(f"{token}\n")
    monkeypatch.setenv("RECOVERY_TOKEN_FILE", str(file))

    def replace_token(_):
        file.write_text(queue.create_token("shop", sends_to=["code"], works_on=["default"]))
        queue.revoke_tokens(queue.access(token).token_id)
        wait_for(lambda: api.call("GET", "/v1/token", None, token)[0] == 401)
        return tools.send("code", {}).duplicate

    with Queue.open(api.url) as remote:
        monkeypatch.delenv("RECOVERY_TOKEN_FILE")
        task_id = remote.send("default", {}).task_id
        with Queue.open(url_of(remote)) as tools:
            Worker(remote, replace_token).run(once=True)
    task = queue.task(task_id)
    assert (task.state, task.attempts, task.result) == ("done", 1, False)


@pytest.mark.slow
def test_a_result_that_a_firewall_rejects_fails_only_its_own_task(gateway):
    def firewall(scope):
        return Response("Forbidden", 403) if int(dict(scope["headers"]).get(b"content-length", 0)) > 8_000 else None

    with Queue.open(gateway.url) as remote:
        large = remote.send("code", {"size": 9_000}).task_id
        small = remote.send("code", {"size": 1}).task_id
        gateway.answer = firewall
        Worker(remote, lambda payload: "x" * payload["size"], queues=["code"]).run(drain=True)
        assert "HTTP status 403" in remote.task(large).reason
        assert remote.task(small).state == "done"


@pytest.mark.slow
def test_an_app_opens_a_service_outside_the_event_loop_and_warns_of_another_name(gateway, caplog):
    mail = App(url=gateway.url, principal="not-the-token").task(lambda: None, name="mail", queue="code")

    async def send():
        loop = asyncio.get_running_loop()
        gateway.answer = lambda _: asyncio.run_coroutine_threadsafe(asyncio.sleep(0), loop).result(10)
        await mail.send_async()

    asyncio.run(send())
    assert "The App's principal is 'not-the-token'" in caplog.text


def test_diagnostic_text_that_a_firewall_rejects_is_left_out(gateway):
    def firewall(scope):
        return Response("Forbidden", 403) if int(dict(scope["headers"]).get(b"content-length", 0)) > 1_000 else None

    def handler(payload):
        if payload:
            raise Permanent("x" * 1_000)
        log("x" * 1_000)

    with Queue.open(gateway.url) as remote:
        task_ids = [remote.send("code", payload).task_id for payload in ({}, {"fails": True})]
        gateway.answer = firewall
        for _ in task_ids:
            Worker(remote, handler, queues=["code"]).run(once=True)
        remote.note_worker("w", ["code"], pauses=[WorkerPause("code", "x" * 1_000, None)])
        assert [remote.task(task_id).state for task_id in task_ids] == ["done", "failed"]
        assert "firewall" in remote.task(task_ids[1]).reason


@pytest.mark.parametrize("status", [403, 404])
def test_another_applications_error_in_json_is_an_outage(gateway, status):
    with Queue.open(gateway.url) as remote:
        gateway.answer = lambda _: JSONResponse({"detail": "No."}, status)
        with pytest.raises(Unavailable):
            remote.claim("w", ["code"])


def test_6_10_a_bad_certificate_is_an_outage_once_the_service_has_answered(gateway, token, monkeypatch):
    """The error's local variables, which Sentry would report, do not contain the token."""

    def refuse(*_, **__):
        raise urllib3.exceptions.SSLError(ssl.SSLCertVerificationError())

    with Queue.open(gateway.url) as remote:
        monkeypatch.setattr(urllib3.PoolManager, "urlopen", refuse)
        with pytest.raises(Unavailable, match="not trusted") as outage:
            remote.send("code", {})
    report = traceback.TracebackException(outage.type, outage.value, outage.tb.tb_next, capture_locals=True)
    assert token not in "".join(report.format())
    with pytest.raises(Misconfigured, match="SSL_CERT_FILE"):
        Queue.open(gateway.url)


@pytest.mark.slow
def test_6_10_a_pool_waits_if_a_process_dies_while_a_proxy_answers_404(gateway, command, queue, token):
    (command.folder / "dies.py").write_text("import os\ndef run(payload): return os.getpid()")
    url = gateway.url.replace("//", f"//:{token}@")
    worker = command.start("work", "--url", url, "--queue", "code", "--handler", "dies:run")

    def process_id():
        return queue.wait(queue.receive(envelope(str(uuid4()), queue="code"), AUTH).task_id, 60).result

    first = process_id()
    gateway.answer = lambda _: Response(status_code=404)
    os.kill(first, signal.SIGKILL)
    assert any("was reachable earlier" in line for line in worker.stderr)
    gateway.answer = lambda _: None
    assert process_id() not in (first, None)
