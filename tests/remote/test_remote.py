"""The service in place of a database: programs that have its URL and a token, and nothing else."""

import asyncio
import random
import time

import pytest

from recovery import (
    AuthContext,
    Envelope,
    Fenced,
    InvalidEnvelope,
    Message,
    Misconfigured,
    NotFound,
    PayloadCollision,
    Queue,
    Unauthorized,
    Unavailable,
    WrongState,
)
from recovery.handlers import Finish
from recovery.worker import Worker
from tests.backends.postgresql.proxy import Proxy
from tests.plugins.agents import call, talk
from tests.plugins.commands import HANDLERS, Command, on_sqlite, wait_for
from tests.plugins.service import Api

LARGE = [Envelope(f"large-{number}", "shop", {"text": "x" * 1_000_000}) for number in range(68)]


@pytest.fixture
def lease_seconds():
    """How long a claim lasts: longer than any test, unless a test needs it to end."""
    return 60


@pytest.fixture
def api(command, lease_seconds):
    """A service, with a database that only this test and the service know."""
    return Api(command, "serve", "--lease-seconds", lease_seconds)


@pytest.fixture
def make_token(command):
    """Creates a token for somebody who may use the queues `default` and `code`."""

    def make(name, **rights):
        queues = ["default", "code"]
        with Queue.open(command.url) as queue:
            return queue.create_token(name, **{"sends_to": queues, "works_on": queues, **rights})

    return make


@pytest.fixture
def remote(api, make_token, monkeypatch):
    """The queue, as another machine has it."""
    monkeypatch.setenv("RECOVERY_TOKEN", make_token("shop") + "\n")  # As it is read from a file.
    with Queue.open(api.url) as queue:
        yield queue


@pytest.mark.slow
def test_a_queue_without_the_database(remote, command):
    """It sends, works, waits and reads as with the database."""
    later = {"delay": 60, "priority": 3, "reply_to": None, "max_attempts": 1}
    ack = remote.send("code", {"n": 1}, message_id="m/1", expires_in=3600, priority=9)
    with Queue.open(command.url, principal="shop") as queue:  # The same message, whichever way it comes.
        assert queue.send("code", {"n": 1}, message_id="m/1", expires_in=3600, priority=9).duplicate
        assert queue.send("default", {"n": 2}, message_id="later", **later).duplicate is False
        assert remote.send("default", {"n": 2}, message_id="later", **later).duplicate
        batch = remote.receive_all([Envelope(f"b-{n}", "shop", {"n": n}) for n in range(2)], AuthContext("shop"))
        assert remote.tasks(limit=2) == queue.tasks(limit=2)
        assert remote.tasks(newest=False, after=remote.task(ack.task_id)) == queue.tasks(newest=False)[1:]
        assert batch[1].task_id in {task.task_id for task in remote.tasks()}
        claim = remote.claim("w", ["default", "code"])
        assert (claim.message_id, claim.payload, claim.owner) == ("m/1", {"n": 1}, "http:shop/w")
        child = remote.send("code", {"n": 3}, message_id="child", parent=claim)
        remote.checkpoint(claim, {"done": 1})
        assert remote.release(remote.renew(claim)) == "pending"
        claim = remote.resume(remote.claim("w", ["code"]))
        assert claim.checkpoint == {"done": 1}
        with pytest.raises(TimeoutError):
            remote.wait(ack.task_id, 0.1)
        remote.finish(claim, [1], then=[Message("code", {"n": 4}, priority=1)])
        remote.finish(claim, [1], then=[Message("code", {"n": 4}, priority=1)])
        assert remote.wait(ack.task_id, 5).result == [1]
        told, story = remote.explain("m/1"), queue.explain(ack.task_id)
        assert (told.task, told.timeline, told.reply) == (story.task, story.timeline, story.reply)
        assert {task.parent for task in remote.tasks(root=ack.task_id)} == {None, ack.task_id}
        failed = remote.claim("w", ["code"])
        assert remote.fail(failed, ValueError("no"), retryable=False) == "failed"
        retried = remote.retry(failed.task_id, why="again")
        with pytest.raises(TimeoutError):  # The retry is open.
            remote.wait(failed.task_id, 0.1)
        assert remote.task(child.task_id).parent == ack.task_id
        assert (remote.cancel(retried.task_id), remote.cancel(retried.task_id)) == (True, False)
        assert remote.has_open(["code"])
        with pytest.raises(Unauthorized):
            remote.has_open(["secret"])
        assert [one for one in remote.queues() if one.queue == "code"] == [
            one for one in queue.queues() if one.queue == "code"
        ]


@pytest.mark.slow
@on_sqlite
def test_errors_are_those_of_the_contract(remote, api, monkeypatch):
    """Whether the service finds them or the queue itself. What needs the database says so."""
    ack = remote.send("code", {"n": 1}, message_id="m-1")
    claim = remote.claim("w", ["code"])
    for kind, words, mistake in (
        (PayloadCollision, "m-1", lambda: remote.send("code", {"n": 2}, message_id="m-1")),
        (InvalidEnvelope, "priority", lambda: remote.send("code", {"n": 2}, priority=10)),
        (InvalidEnvelope, "limit", lambda: remote.tasks(limit=0)),
        (InvalidEnvelope, "the service's limit", lambda: remote.receive_all(LARGE, AuthContext("shop"))),
        (Unauthorized, "queue", lambda: remote.send("secret", {"n": 2})),
        (Unauthorized, "queue", lambda: remote.claim("w", ["code", "secret"])),
        (Unauthorized, "'shop'", lambda: remote.cancel(ack.task_id, by="boss")),
        (NotFound, "'none'", lambda: remote.explain("none")),
        (NotFound, "'none'", lambda: remote.wait("none", 1)),
        (InvalidEnvelope, "claim", lambda: remote.renew("none")),
        (Misconfigured, "URL of its database", remote.counts),
        (Misconfigured, "URL of its database", lambda: remote.claim_batch("w", 2)),
        (Misconfigured, "URL of its database", lambda: remote.backup("file")),
        (Misconfigured, "'shop'", lambda: Queue.open(api.url, principal="boss")),
        (Misconfigured, "has its own settings", lambda: Queue.open(api.url, lease_seconds=1)),
        (Misconfigured, "Leave out the path", lambda: Queue.open(f"{api.url}/elsewhere")),
        (Unavailable, "Nothing was changed", lambda: Queue.open("http://127.0.0.1:1")),
    ):
        with pytest.raises(kind, match=words):
            mistake()
    remote.finish(claim, None)
    with pytest.raises(WrongState):
        remote.retry(ack.task_id)
    with pytest.raises(Fenced) as fenced:
        remote.renew(claim)
    assert (fenced.value.identity, fenced.value.fence) == (ack.task_id, 1)
    assert (remote.task("none"), remote.cancel(None), remote.tasks(sender="boss")) == (None, False, [])
    for token, words in (("wrong", "unknown, revoked or expired"), ("", "Set RECOVERY_TOKEN")):
        monkeypatch.setenv("RECOVERY_TOKEN", token)
        with pytest.raises(Misconfigured, match=words):
            Queue.open(api.url)


@pytest.mark.slow
@on_sqlite
def test_a_message_id_that_is_the_id_of_another_task(remote):
    """The id of a task comes first, as in the database."""
    first = remote.send("code", {"n": 1}).task_id
    second = remote.send("code", {"n": 2}, message_id=first).task_id
    assert [remote.task(task_id).payload["n"] for task_id in (first, second)] == [1, 2]
    assert [task.task_id for task in remote.tasks(limit=10)] == [second, first]


@pytest.mark.slow
@on_sqlite
def test_a_handler_sends_where_its_token_may_not(remote):
    """Its task fails, and the worker goes on."""
    task_id = remote.send("code", {}).task_id
    Worker(remote, lambda _: Finish(1, [Message("secret", {})]), queues=["code"]).run(once=True)
    assert "may not send" in remote.task(task_id).reason


@pytest.mark.slow
@on_sqlite
def test_answers_get_lost(remote, api):
    """What can be repeated is sent again, and stored once."""
    proxy = Proxy(api.url)
    with Queue.open(proxy.url) as queue:
        acks = []
        for number in range(10):
            proxy.break_at(0, is_answered=True)
            acks.append(queue.send("code", {"n": number}))
    proxy.close()
    assert any(ack.duplicate for ack in acks)
    assert len(remote.tasks()) == 10


@pytest.fixture
def elsewhere(api, make_token, tmp_path):
    """The command on another machine."""
    folder = tmp_path / "elsewhere"
    folder.mkdir()
    (folder / "work_of.py").write_text(HANDLERS)
    made = Command(folder, api.url)
    made.environment["RECOVERY_TOKEN"] = make_token("shop")
    yield made
    made.close()


def check_end_after_revoking(elsewhere, command, worker):
    """Revoke the token of a worker. It ends, and says why."""
    with Queue.open(command.url) as queue:
        queue.revoke_tokens("shop")
    ended = elsewhere.end(worker)
    assert ended.code == 2
    assert "revoked" in ended.err


@pytest.mark.slow
@on_sqlite
@pytest.mark.parametrize("lease_seconds", [2])
def test_a_token_is_revoked_while_its_worker_works(elsewhere, command):
    """The handler is interrupted when the lease has ended, as another worker can begin the task."""
    elsewhere.run("send", "hello")
    check_end_after_revoking(elsewhere, command, elsewhere.working("waits"))


@pytest.mark.slow
@on_sqlite
@pytest.mark.parametrize("lease_seconds", [2])
def test_the_service_is_away_while_a_program_runs(elsewhere, api):
    """The worker stores the result when the service is back, though the lease has ended. Who waits goes on waiting."""
    sent = elsewhere.start("send", "--id", "m-1", "--wait", "hello")
    assert sent.stderr.readline().startswith("stored")
    program = "touch started; while [ ! -e go ]; do sleep 0.1; done"
    worker = elsewhere.start("work", "--once", "--", "sh", "-c", program, XDG_DATA_HOME=str(elsewhere.folder))
    wait_for((elsewhere.folder / "started").exists)
    api.kill()
    time.sleep(4)  # Two leases.
    (elsewhere.folder / "go").touch()
    wait_for(lambda: any(elsewhere.folder.rglob("end.json")))  # The worker wants to store the result, and cannot.
    api.start()
    assert elsewhere.end(worker).out == "done     'm-1'\n"
    assert elsewhere.end(sent).code == 0
    assert "attempt 1 of 3" in elsewhere.run("show", "m-1").out


@pytest.mark.slow
@on_sqlite
@pytest.mark.parametrize("lease_seconds", [2])
def test_the_service_is_away_while_an_agent_works(elsewhere, api, remote):
    """The agent learns that its answer is not stored yet, and can give it later."""
    remote.send("code", {"prompt": "Fix it."}, message_id="m-1")

    async def work(client):
        task = (await call(client, "next_task"))["task"]
        await asyncio.to_thread(api.kill)
        assert await call(client, "finish_task", task=task, result="fixed") != "stored"
        await asyncio.sleep(2.5)  # The lease ends.
        await asyncio.to_thread(api.start)
        return await call(client, "finish_task", task=task, result="fixed")

    assert talk(elsewhere, work, "--queue", "code") == "stored"
    assert remote.tasks()[0].result == "fixed"


@pytest.mark.slow
@on_sqlite
def test_commands_with_a_token(elsewhere, command):
    """They need no name, and can do no more than the token allows. When it is revoked, the worker ends."""
    assert elsewhere.run("send", "--to", "code", stdin='{"message_id": "m-1", "payload": {"n": 1}}').code == 0
    assert "'shop'" in elsewhere.run("send", "--as", "boss", "hello").err
    assert elsewhere.run("wait", "--queue", "code").out == "1 waiting in 'code'\n"
    assert elsewhere.run("work", "--drain", "--handler", "work_of:ok", "--queue", "code").out == "done     'm-1'\n"
    assert elsewhere.run("wait", "m-1").out == '{"n": 1}\n'
    assert elsewhere.run("list", "--state", "done").out.count("'m-1'") == 1
    worker = elsewhere.start("work", "--handler", "work_of:ok")
    with Queue.open(command.url) as queue:
        wait_for(lambda: any(one.queues == ("default",) for one in queue.workers()))
    check_end_after_revoking(elsewhere, command, worker)


@pytest.mark.release(part="soaks")
@on_sqlite
@pytest.mark.parametrize("lease_seconds", [2])
def test_the_service_is_killed_ten_times(elsewhere, command, api, agent, monkeypatch):
    """Four workers, two of them with agents, have only a token. Every request ends once."""
    elsewhere.environment |= command.environment
    for number in range(4):
        work = ("--agent", "claude", "--queue", "code") if number % 2 else ("--handler", "work_of:ok")
        elsewhere.start("work", *work, "--owner", f"w-{number}")
    waiting = elsewhere.start("send", "--to", "code", "--id", "waited", "--wait", "hello")
    assert waiting.stderr.readline().startswith("stored")
    monkeypatch.setenv("RECOVERY_TOKEN", elsewhere.environment["RECOVERY_TOKEN"])
    for number in range(10):
        with Queue.open(api.url) as queue:
            for to in ("code", "default"):
                queue.send(to, {"prompt": "hello"}, message_id=f"{to}-{number}")
        time.sleep(random.uniform(0, 1))  # So that the kill comes at any moment.
        api.kill()
        api.start()
    with Queue.open(command.url) as queue:
        wait_for(lambda: not queue.has_open(["code", "default"]))
        ended = queue.tasks()
    assert len(ended) == 21
    assert {task.state for task in ended} == {"done"}
    assert elsewhere.end(waiting).out == "did: hello\n"
