"""`recovery serve` and `recovery up`: the queue for programs that have a token instead of the database's password."""

import os
import re
import signal
import socket
import time
from contextlib import closing, suppress
from http.client import HTTPResponse

import pytest

from recovery import Queue, migrate
from tests.plugins.commands import SHORT_LEASE_SECONDS, living, on_sqlite, wait_for
from tests.plugins.databases import only_postgresql
from tests.plugins.garbage import reaches_recursion_limit
from tests.plugins.service import Api

MESSAGE = {"to": "default", "message_id": "m-1", "payload": {"n": 1}}


@pytest.fixture
def tokens(database_url):
    """The tokens of a sender, a worker, an operator, and of others with the same queues."""
    with Queue.open(database_url) as queue:
        every = {"sends_to": ["default"], "works_on": ["default"]}
        yield {
            "shop": queue.create_token("shop", sends_to=["default"]),
            "worker": queue.create_token("worker", works_on=["default"], sends_to=["default"]),
            "boss": queue.create_token("boss", operates=True),
            "other": queue.create_token("other", **every),
            "revoked": queue.create_token("revoked", operates=True, **every),
            "expired": queue.create_token("expired", operates=True, expires_in=0.001, **every),
        }


@pytest.mark.slow
@on_sqlite
def test_a_program_sends_and_waits_while_the_worker_is_killed(command):
    """The service creates the database, runs the workers, and starts them again. The answer comes after the lease."""
    api = Api(command, "up", "--handler", "work_of:waits", "--lease-seconds", SHORT_LEASE_SECONDS, "--owner", "w")
    token = command.run("token", "create", "shop", "--send", "default").out.strip()
    status, sent = api.call("POST", "/v1/tasks", MESSAGE, token)
    assert (status, sent["duplicate"]) == (202, False)
    assert api.call("POST", "/v1/tasks", MESSAGE, token) == (200, {**sent, "duplicate": True})
    wait_for((command.folder / "started").exists)
    with Queue.open(command.url) as queue:
        pids = living(f"--port\0{api.port}\0")
        (command.folder / "started").unlink()
        for pid in set(pids) - {api.process.pid}:
            with suppress(ProcessLookupError):  # A worker ends with its parent.
                os.kill(pid, signal.SIGKILL)
        wait_for((command.folder / "started").exists)
        (command.folder / "go").touch()
        wait_for(api.listens)
        status, task = api.call("GET", f"/v1/tasks/{sent['task']}?wait=30", token=token)
        assert (status, task["state"], task["attempts"]) == (200, "done", 2)
        assert queue.task(sent["task"]).sender == "shop"
    api.process.terminate()
    assert command.end(api.process).code == 0


@pytest.mark.slow
@on_sqlite
def test_nobody_sees_or_changes_what_is_not_theirs(command, tokens, unchanged):
    """Every route of the service's own description, with the token of another, a revoked one, and none."""
    with Queue.open(command.url) as queue:
        assert queue.revoke_tokens("revoked") == 1
    api = Api(command)
    task = api.call("POST", "/v1/tasks", MESSAGE, tokens["shop"])[1]["task"]
    claim = api.call("POST", "/v1/queues/default/claim", {"worker": "w"}, tokens["worker"])[1]
    of_worker = {"claim": claim}
    nothing, hidden = (200, []), 404
    calls = {
        ("post", "/v1/tasks"): ({**MESSAGE, "to": "secret"}, 403),
        ("post", "/v1/events"): ({"to": "secret", "name": "paid"}, 403),
        ("put", "/v1/limits/{queue}"): ({"running": 1}, 403),
        ("patch", "/v1/limits/{queue}"): ({"running": 1}, 403),
        ("get", "/v1/queues/{queue}/left-by-drain"): (None, 403),
        ("get", "/v1/queues/{queue}/function-schedules"): (None, 403),
        ("get", "/v1/tasks"): (None, nothing),
        ("get", "/v1/task-count"): (None, (200, {"count": 0})),
        ("get", "/v1/overview"): (None, 403),
        ("get", "/v1/workload"): (None, 403),
        ("get", "/v1/tasks/{task}"): (None, hidden),
        ("get", "/v1/explanations/{task}"): (None, hidden),
        ("post", "/v1/tasks/{task}/cancel"): ({"why": "mine"}, hidden),
        ("post", "/v1/tasks/{task}/run-now"): ({}, hidden),
        ("post", "/v1/tasks/{task}/retry"): ({}, hidden),
        ("post", "/v1/tasks/{task}/resolve"): ({"result": 1}, hidden),
        ("get", "/v1/retry-warnings/{task}"): (None, hidden),
        ("get", "/v1/origins/{task}"): (None, hidden),
        ("post", "/v1/tasks/{task}/continue"): ({"payload": {}}, hidden),
        ("get", "/v1/questions"): (None, nothing),
        ("post", "/v1/tasks/{task}/answer"): ({"answer": "yes"}, hidden),
        ("post", "/v1/notices/claim"): ({"recipients": ["boss"], "page_url": "https://queue.example"}, 403),
        ("post", "/v1/notices/renew"): (of_worker, hidden),
        ("post", "/v1/notices/settle"): (of_worker | {"delivered": True}, hidden),
        ("get", "/v1/notices/{person}"): (None, 403),
        ("get", "/v1/logs/{task}"): (None, hidden),
        ("get", "/v1/queues"): (None, 200),  # It works on the same queue.
        ("post", "/v1/queues/{queue}/claim"): ({}, 403),
        ("post", "/v1/queues/{queue}/cancel"): ({"key": "build-7"}, (200, {"cancelled": False})),
        ("get", "/v1/queues/{queue}/claimable"): (None, 403),
        ("post", "/v1/exchanges"): ({"updates": [of_worker | {"action": "finish"}]}, hidden),
        ("put", "/v1/workers/{worker}"): ({"queues": ["secret"]}, 403),
        ("delete", "/v1/workers/{worker}"): (None, (204, None)),
        ("get", "/v1/token"): (None, 200),
        ("post", "/v1/claims/begin"): (of_worker, hidden),
        **{
            ("post", f"/v1/claims/{verb}"): (of_worker, hidden)
            for verb in ("renew", "resume", "checkpoint", "finish", "fail", "release", "steps", "once", "approval")
        },
    }
    paths = api.call("GET", "/openapi.json")[1]["paths"]
    assert {(method, path) for path, methods in paths.items() for method in methods} == calls.keys()
    with unchanged():
        for (method, path), (body, expected) in calls.items():
            place = path.replace("{task}", task).replace("{queue}", "secret")
            status, answer = api.call(method.upper(), place, body, tokens["other"])
            assert expected in (status, (status, answer)), path
            unknown = api.call(method.upper(), path.replace("{task}", "0" * 64).replace("{queue}", "none"), body)
            for name in ("revoked", "expired", None):
                refused = api.call(method.upper(), place, body, tokens.get(name))
                assert refused[0] == 401, path
            assert refused == unknown
            if expected == hidden and "{task}" in path:
                assert answer == api.call(method.upper(), path.replace("{task}", "0" * 64), body, tokens["other"])[1]


@pytest.mark.slow
@on_sqlite
def test_who_gets_the_reply_does_not_see_the_payload(command, tokens):
    """Neither by a route, nor on the page. A worker sees what became of its own work only."""
    with Queue.open(command.url, principal="shop") as queue:
        task = queue.send("default", {"secret": "s3cr3t"}, reply_to="other").task_id
        claim = queue.claim("http:worker/w")
        queue.fail(claim, "no", retryable=False)
        queue.retry(task)
        queue.finish(queue.claim("w"), "answer")
    api = Api(command)
    seen = api.call("GET", f"/v1/tasks/{task}?wait=1", token=tokens["other"])[1]
    assert (seen["result"], seen["payload"], seen["fingerprint"]) == ("answer", None, "")
    assert api.call("POST", f"/v1/tasks/{task}/cancel", {}, tokens["other"])[0] == 403
    assert api.call("GET", f"/v1/tasks/{task}", token=tokens["worker"])[1]["reason"] == "no"
    assert [one["task"] for one in api.call("GET", f"/v1/tasks?root={task}", token=tokens["worker"])[1]] == [task]
    assert api.call("GET", f"/v1/tasks/{task}?wait=1", token=tokens["worker"])[0] == 404
    status, text, _ = api.page(f"/tasks/{task}", Cookie=f"recovery={tokens['other']}")
    assert status == 200
    assert "s3cr3t" not in text


@pytest.mark.slow
@on_sqlite
def test_a_worker_sees_the_result_from_which_it_goes_on(command, tokens):
    """That of the task from which its own was sent, without the payload, and only while it has claimed that last."""
    with Queue.open(command.url, principal="shop") as queue:
        parent = queue.send("other", {"secret": 1}).task_id
        claim = queue.claim("w", ["other"])
        queue.send("default", {}, parent=claim)
        queue.finish(claim, {"commit": "c0ffee"})
    api = Api(command)
    assert api.call("GET", f"/v1/tasks/{parent}", token=tokens["worker"])[0] == 404
    assert api.call("POST", "/v1/queues/default/claim", {}, tokens["worker"])[0] == 200
    status, task = api.call("GET", f"/v1/tasks/{parent}", token=tokens["worker"])
    assert (status, task["result"], task["payload"]) == (200, {"commit": "c0ffee"}, None)


@pytest.mark.slow
def test_a_worker_with_a_token_works(command, tokens):
    """It claims, stores a checkpoint, fails, and finishes. Its claim is its own, and an operator sees everything."""
    api = Api(command)
    worker = tokens["worker"]

    def use(verb, claim, **more):
        return api.call("POST", f"/v1/claims/{verb}", {"claim": claim, **more}, worker)

    assert api.call("POST", "/v1/queues/default/claim?wait=0.1", {}, worker) == (204, None)
    task = api.call("POST", "/v1/tasks", MESSAGE, tokens["shop"])[1]["task"]
    claim = api.call("POST", "/v1/queues/default/claim", {"worker": "w-1"}, worker)[1]
    assert (claim["owner"], claim["payload"]) == ("http:worker/w-1", {"n": 1})
    assert use("renew", claim)[0] == 200
    assert use("checkpoint", claim, data={"done": 1}) == (200, {"state": "running"})
    assert use("release", claim) == (200, {"state": "pending"})
    assert use("finish", claim, result=1)[0] == 409
    claim = api.call("POST", "/v1/queues/default/claim", None, worker)[1]
    assert claim["checkpoint"] == {"done": 1}
    renewed = use("resume", claim)[1]
    follow_up = {"to": "default", "payload": {"n": 2}}
    assert use("finish", renewed, result={"sum": 5}, then=[follow_up]) == (200, {"state": "done"})
    assert api.call("GET", f"/v1/tasks/{task}", token=tokens["shop"])[1]["result"] == {"sum": 5}
    followed = api.call("POST", "/v1/queues/default/claim", {}, worker)[1]
    assert use("fail", followed, reason="cannot", retryable=False) == (200, {"state": "failed"})
    assert api.call("GET", f"/v1/tasks/{followed['task_id'][:12]}", token=worker)[1]["reason"] == "cannot"
    seen = api.call("GET", "/v1/tasks", token=tokens["boss"])[1]
    assert [(each["sender"], each["state"]) for each in seen] == [("worker", "failed"), ("shop", "done")]
    retried = api.call("POST", f"/v1/tasks/{followed['task_id']}/retry", {"why": "again"}, tokens["boss"])
    assert retried[0] == 202
    assert api.call("POST", f"/v1/tasks/{retried[1]['task']}/cancel", {}, tokens["boss"])[1]["cancelled"]


@pytest.mark.slow
@on_sqlite
@reaches_recursion_limit
def test_errors_say_what_to_do(command, tokens):
    """They name the field and the limit, and nothing is stored."""
    api = Api(command)
    shop = tokens["shop"]
    task = api.call("POST", "/v1/tasks", MESSAGE, shop)[1]["task"]
    other = {**MESSAGE, "message_id": "m-2"}
    for status, field, method, path, body, token in (
        (400, None, "POST", "/v1/tasks", "{", shop),
        (400, None, "POST", "/v1/tasks", "[" * 100_000, shop),
        (403, "to", "POST", "/v1/tasks", [other, {**other, "to": ["default"]}], shop),
        (403, "reply_to", "POST", "/v1/tasks", {**other, "reply_to": "boss"}, shop),
        (409, None, "POST", "/v1/tasks", {**MESSAGE, "payload": {"n": 2}}, shop),
        (422, "sender", "POST", "/v1/tasks", {**other, "sender": "boss"}, shop),
        (422, "priority", "POST", "/v1/tasks", [other, {**other, "message_id": "m-3", "priority": 10}], shop),
        (422, "payload", "POST", "/v1/tasks", {**other, "payload": {"n": "x" * 2**25}}, shop),
        (400, None, "POST", "/v1/tasks", '{"to": "default", "payload": {"n": NaN}}', shop),
        (422, "\ud800", "POST", "/v1/tasks", {**other, "\ud800": 1}, shop),
        (422, "message_id", "POST", "/v1/tasks", {**other, "message_id": "\0"}, shop),
        (422, "wait", "GET", f"/v1/tasks/{task}?wait=nan", None, shop),
        (422, "limit", "GET", "/v1/tasks?limit=nan", None, shop),
        (422, "state", "GET", "/v1/tasks?state=x", None, shop),
        (422, "claim", "POST", "/v1/claims/finish", {"claim": {"task_id": task}}, shop),
        (
            422,
            "claim",
            "POST",
            "/v1/claims/renew",
            {"claim": {"task_id": [], "owner": "http:shop/w", "fence": 1}},
            shop,
        ),
        (
            409,
            "claim",
            "POST",
            "/v1/claims/renew",
            {"claim": {"task_id": task, "owner": "http:shop/w", "fence": 1}},
            shop,
        ),
        (
            409,
            "claim",
            "POST",
            "/v1/claims/renew",
            {"claim": {"task_id": "none", "owner": "http:shop/w", "fence": 1}},
            shop,
        ),
        (422, None, "POST", f"/v1/tasks/{task}/cancel", [], shop),
        (404, None, "GET", "/v1/tasks/%00", None, shop),
    ):
        answered, problem = api.call(method, path, body, token)
        assert (answered, problem.get("field")) == (status, field), (path, problem)
        assert problem["detail"]
    assert len(api.call("GET", "/v1/tasks", token=shop)[1]) == 1
    with closing(socket.create_connection(("127.0.0.1", api.port))) as connection:
        head = (
            "POST /v1/tasks HTTP/1.1",
            "Host: 127.0.0.1",
            f"Authorization: Bearer {shop}",
            "Content-Length: 99999999999",
        )
        connection.sendall("\r\n".join((*head, "", "")).encode())
        assert b" 413 " in connection.recv(100)


@pytest.mark.slow
@on_sqlite
def test_clients_that_wait_stop_nobody(command, tokens):
    """200 wait for a task. A POST is answered at once, and the revocation of a token ends their calls."""
    api = Api(command)
    task = api.call("POST", "/v1/tasks", MESSAGE, tokens["shop"])[1]["task"]
    head = f"GET /v1/tasks/{task}?wait=60 HTTP/1.1\r\nHost: 127.0.0.1\r\nAuthorization: Bearer {tokens['shop']}\r\n\r\n"
    waiting = [socket.create_connection(("127.0.0.1", api.port)) for _ in range(200)]
    for connection in waiting:  # When the first of two requests is answered, the service has begun with the second.
        connection.sendall(f"GET /healthz HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n{head}".encode())
    for connection in waiting:
        with HTTPResponse(connection) as answer:
            answer.begin()
            answer.read()
    began = time.monotonic()
    assert api.call("POST", "/v1/tasks", {**MESSAGE, "message_id": "m-2"}, tokens["shop"])[0] == 202
    assert time.monotonic() - began < 10
    assert command.run("token", "revoke", "shop").out == "1 token revoked.\n"
    for connection in waiting:
        with connection:
            assert b" 401 " in connection.recv(100)


@pytest.mark.slow
@on_sqlite
def test_slow_clients_stop_nobody(command, tokens):
    """100 never finish their requests, and one sends for ever."""
    api = Api(command)
    head = f"POST /v1/tasks HTTP/1.1\r\nHost: 127.0.0.1\r\nAuthorization: Bearer {tokens['shop']}\r\n"
    slow = [socket.create_connection(("127.0.0.1", api.port)) for _ in range(100)]
    for number, connection in enumerate(slow):
        connection.sendall((head if number % 2 else f"{head}Content-Length: 100\r\n\r\n{{").encode())
    with closing(socket.create_connection(("127.0.0.1", api.port))) as endless:
        endless.settimeout(60)
        endless.sendall(f"{head}Transfer-Encoding: chunked\r\n\r\n".encode())
        with pytest.raises(ConnectionError):
            while True:
                endless.sendall(b"10000\r\n" + b"x" * 0x10000 + b"\r\n")
    began = time.monotonic()
    assert api.call("POST", "/v1/tasks", MESSAGE, tokens["shop"])[0] == 202
    assert time.monotonic() - began < 10
    for connection in slow:
        connection.close()


@pytest.mark.slow
@only_postgresql
def test_a_database_that_is_away(command, private_postgres):
    """The service says when to send the same request again, and goes on when the database is back."""
    command.url = private_postgres.create_database()
    migrate(command.url)
    with Queue.open(command.url) as queue:
        token = queue.create_token("shop", sends_to=["default"])
    api = Api(command)
    private_postgres.stop_immediate()
    status, problem = api.call("POST", "/v1/tasks", MESSAGE, token)
    private_postgres.start()
    assert (status, problem["status"]) == (503, 503)
    wait_for(lambda: api.call("POST", "/v1/tasks", MESSAGE, token)[0] == 202)


@pytest.mark.slow
@on_sqlite
def test_a_page_for_people(command, tokens):
    """Only who has signed in sees it, and only what is theirs. Other sites can neither read it nor press a button."""
    api = Api(command, "up")
    task = api.call("POST", "/v1/tasks", MESSAGE, tokens["shop"])[1]["task"]
    assert api.page("/")[0] == 303
    assert api.page("/", **{"HX-Request": "true"})[2]["hx-redirect"] == "/login"
    assert api.page("/login", "token=wrong")[0] == 403
    behind_tls = {"X-Forwarded-Proto": "https"}
    status, _, headers = api.page("/login", f"token={tokens['boss']}", **behind_tls)
    assert status == 303
    assert {"HttpOnly", "SameSite=lax", "Secure"} < set(headers["set-cookie"].split("; "))
    boss, other = ({"Cookie": f"recovery={tokens[name]}"} for name in ("boss", "other"))
    status, text, headers = api.page("/", **boss)
    assert status == 200
    assert "m-1" in text
    assert "script-src 'self'" in headers["content-security-policy"]
    assert "m-1" not in api.page("/", **other)[1]
    assert api.page(f"/tasks/{task}", **other)[0] == 404
    form = re.search('name="form" value="(.*?)"', text)[1]
    cancel = f"form={form}&do=cancel"
    for body, changes in (
        ("do=cancel", boss),
        (cancel, other),
        (cancel, {**boss, "Sec-Fetch-Site": "cross-site"}),
        (cancel, {**boss, "Host": "evil.example"}),
    ):
        assert api.page(f"/tasks/{task}", body, **changes)[0] in (400, 403, 404)
    assert api.call("GET", f"/v1/tasks/{task}", token=tokens["shop"])[1]["state"] == "pending"
    assert api.page(f"/tasks/{task}", cancel, **boss)[0] == 303
    assert api.call("GET", f"/v1/tasks/{task}", token=tokens["shop"])[1]["state"] == "cancelled"
    with Queue.open(command.url, principal="shop") as queue:
        queue.send("default", {})
        claim = queue.claim("w")
        queue.send("default", {}, message_id="child", parent=claim)
        queue.finish(claim, {"sum": 5})
    assert "child" in api.page(f"/tasks/{claim.task_id}", **boss)[1]
    printed = iter(api.process.stderr.readline, "")
    link = next(found[1] for line in printed if (found := re.search(r"Page: http://[^/]+(\S+)", line)))
    assert [api.page(link)[0] for _ in range(2)] == [303, 403]
