"""A webhook takes the key of a task from the body (14.19)."""

import hmac
import json
import socket
from concurrent.futures import ThreadPoolExecutor

import pytest
import sqlalchemy as sa

from recovery import InvalidEnvelope
from tests.http.webhooks import UNUSABLE, github, post, refused, standard, stripe
from tests.plugins.commands import on_sqlite, wait_for
from tests.plugins.databases import only_postgresql
from tests.plugins.queues import also_async

WAITERS = sa.text("SELECT count(*) FROM pg_locks WHERE NOT granted AND pg_backend_pid() = ANY(pg_blocking_pids(pid))")


@pytest.mark.parametrize("create", [github, standard, stripe])
def test_14_19_tasks_with_one_key_run_one_at_a_time(api, queue, create):
    """The key comes from the whole body, whatever `fields` keeps."""
    hook = create(queue, key="order:{data.order}", fields=["id"])
    for name, order in zip("abc", (7, "7", 8), strict=True):
        assert post(api, hook, {"id": name, "data": {"order": order}}, name)[0] == 202
    first, other, none = (queue.claim("w", ["review"]) for _ in range(3))
    assert (first.message_id, first.payload["body"], other.message_id, none) == ("a", {"id": "a"}, "c", None)
    queue.finish(first, None)
    assert queue.claim("w", ["review"]).message_id == "b"


def test_14_19_a_key_has_the_text_of_the_body_as_it_is(api, queue):
    hook = github(queue, key="{{{items.0}}}")
    expected = [(0, "{0}"), (False, "{false}"), (" a  {b} %s ", "{ a  {b} %s }"), ("ü" * 63, "{" + "ü" * 63 + "}")]
    for number, (value, key) in enumerate(expected):
        assert queue.task(post(api, hook, {"items": [value]}, f"d-{number}")[1]["task"]).key == key


@pytest.mark.slow
def test_14_19_a_body_that_gives_no_key_is_a_recorded_refusal(api, queue):
    """It uses none of the rate, no reason repeats the body, and a redelivery works once the template is right."""
    hook = github(queue, key="order:{order}", rate="1/day")
    for number, body in enumerate([{"number": 7}, [], *({"order": value} for value in UNUSABLE)]):
        status, answer = post(api, hook, json.dumps(body).encode(), f"d-{number}")
        assert (status, answer["field"]) == (422, "key")
        assert "s3cr3t" not in str(answer)
    (concern,) = queue.overview().attention
    assert (concern.count, queue.tasks()) == (len(UNUSABLE) + 2, [])
    assert "s3cr3t" not in repr(queue.webhooks())
    assert post(api, github(queue, key="order:{number}", rate="1/day"), {"number": 7}, "d-0")[0] == 202
    assert "d-0" not in refused(queue)


def test_14_4_a_stored_delivery_is_a_duplicate_even_if_it_lacks_a_new_key(api, queue):
    assert [post(api, github(queue, key=key))[0] for key in (None, "{missing}")] == [202, 200]


@also_async
def test_14_19_a_template_that_can_give_no_key_is_refused(queue):
    for template in ("{a", "{}", "{a b}", "", "a\n{b}", 5, "x" * 128 + "{a}", "{a}" * 500_000):
        with pytest.raises(InvalidEnvelope) as refusal:
            github(queue, key=template)
        assert refusal.value.field == "key"
    github(queue, key="one for all")
    assert [(hook.kind, hook.key) for hook in queue.webhooks()] == [("github", "one for all")]


def test_14_21_a_webhook_that_needs_a_newer_release_stores_nothing(api, queue, unchanged):
    hook, other = github(queue, key="{action}"), standard(queue)
    with queue.engine.begin() as connection:
        connection.execute(sa.text("UPDATE recovery_webhooks SET options = replace(options, '+key', '+key+future')"))
    with unchanged():
        status, answer = post(api, hook)
    assert status == 503
    assert "Upgrade" in answer["detail"]
    assert post(api, other)[0] == 202
    assert [listed.kind for listed in queue.webhooks()] == ["standard", "github+future"]


@on_sqlite
def test_the_commands_take_and_show_a_key(command):
    create = ("webhook", "create", "pulls", "--kind", "github", "--to", "review", "--key")
    assert command.run(*create, "{number").code == 2
    assert command.run(*create, "pull:{number}", "--json").json_lines()[0]["key"] == "pull:{number}"
    assert command.run("webhook", "list").out.endswith("Each task of pulls:\n  Key      pull:{number}\n")


@pytest.mark.slow
@only_postgresql
def test_14_19_a_locked_key_holds_up_only_its_own_deliveries(api, queue, open_queue):
    hook = github(queue, key="{order}")
    with ThreadPoolExecutor(40) as pool, queue.engine.begin() as connection:
        open_queue(principal="shop").on(connection).send("review", {}, key="1")
        held_up = [pool.submit(post, api, hook, {"order": 1, "n": n}, f"a{n}") for n in range(40)]
        wait_for(lambda: connection.scalar(WAITERS))
        assert post(api, hook, {"order": 2}, "b")[0] == 202
    assert {answer.result()[0] for answer in held_up} == {202}


@pytest.mark.slow
@only_postgresql
def test_12_7_a_locked_key_holds_up_only_its_own_sends_through_the_api(api, queue, open_queue):
    token = queue.create_token("shop", sends_to=["review"])

    def send(key):
        return api.call("POST", "/v1/tasks", {"to": "review", "payload": {}, "key": key}, token)[0]

    with ThreadPoolExecutor(40) as pool, queue.engine.begin() as connection:
        open_queue(principal="shop").on(connection).send("review", {}, key="1")
        held_up = [pool.submit(send, "1") for _ in range(40)]
        wait_for(lambda: connection.scalar(WAITERS))
        assert [send("2"), send(None), send(["not a key"])] == [202, 202, 422]
    assert {answer.result() for answer in held_up} == {202}


@only_postgresql
def test_14_4_a_delivery_is_stored_even_if_its_sender_stops_waiting(api, queue):
    hook = github(queue)
    signature = hmac.new(hook.secret.encode(), b"{}", "sha256").hexdigest()
    headers = f"X-GitHub-Delivery: a\r\nX-GitHub-Event: push\r\nX-Hub-Signature-256: sha256={signature}"
    request = f"POST {hook.path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2\r\n{headers}\r\n\r\n{{}}"
    with queue.engine.begin() as connection, socket.create_connection(("127.0.0.1", api.port)) as sender:
        connection.exec_driver_sql(f"LOCK TABLE {queue.settings.tables.webhooks.name}")
        sender.sendall(request.encode())
        wait_for(lambda: connection.scalar(WAITERS))
        sender.shutdown(socket.SHUT_WR)
        assert sender.recv(1) == b""
    wait_for(queue.tasks)
