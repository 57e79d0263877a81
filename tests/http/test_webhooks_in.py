"""Signed deliveries become tasks."""

import json
import re
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from unittest import mock
from urllib.parse import urlencode

import pytest
import standardwebhooks

from recovery import InvalidEnvelope, Queue, Unavailable
from recovery.http.requests import body_bytes_max
from recovery.http.routes.webhook_kinds import GITHUB_BYTES_MAX
from recovery.model.validation import JSON_BYTES_MAX
from tests.http.webhooks import PULL, github, post, refused, standard
from tests.plugins.commands import ROOT, on_sqlite, wait_for
from tests.plugins.queues import also_async
from tests.plugins.seeds import in_rounds
from tests.plugins.service import Api

MCP = {"X-MCP-Subscription-Id": "sub_1"}


@also_async
def test_14_1_create_list_replace_and_remove(queue):
    hook = github(queue, events=["push"])
    assert hook.secret not in repr(hook)
    assert github(queue, rate="1/day").secret == hook.secret
    assert [(one.path, one.events, one.rate, one.secret) for one in queue.webhooks()] == [
        (hook.path, (), "1/day", None)
    ]
    queue.create_token("shop", operates=True)
    for field, values in {
        "name": ["pulls", "shop", "a/b", "..", "x" * 61, None],
        "kind": ["gitlab"],
        "to": [""],
        "events": ["push", ["push,issues"], ["issues.*"]],
        "fields": [["a..b"]],
        "prompt": [1, "\ud800"],
        "rate": ["600", "0/minute", "1/year", 5],
        "secret": ["", "whsec_c2hvcnQ="],
    }.items():
        for value in values:
            with pytest.raises(InvalidEnvelope) as refusal:
                queue.create_webhook(**{"name": "new", "kind": "standard", "to": "q", field: value})
            assert refusal.value.field == field
    with pytest.raises(InvalidEnvelope, match="A webhook has the name"):
        queue.create_token("pulls", operates=True)
    assert (queue.remove_webhook("pulls"), queue.remove_webhook("pulls"), queue.webhooks()) == (True, False, [])


@in_rounds
def test_14_1_a_token_and_a_webhook_race_for_a_name(queue, rounds):
    with ThreadPoolExecutor(2) as threads:
        for name in map(str, range(rounds)):
            made = [
                threads.submit(queue.create_token, name, operates=True),
                threads.submit(queue.create_webhook, name, kind="github", to="q"),
            ]
            assert {type(future.exception()) for future in made} == {type(None), InvalidEnvelope}


@on_sqlite
def test_14_2_the_example_in_githubs_documentation_verifies(api, queue):
    hook = github(queue, secret="It's a Secret to Everybody")
    signed = {"X-Hub-Signature-256": "sha256=757107ea0eb2509fc211221cce984b8a37570b6d7586c22c46f4379c8b043e17"}
    assert post(api, hook, b"Hello, World!", **signed)[1]["detail"].startswith("The body is not valid JSON.")
    assert post(api, hook, b"Hello, World?", **signed)[0] == 401


@on_sqlite
def test_14_2_without_the_signature_nothing_changes_even_with_a_token(api, queue, token, unchanged):
    hooks = github(queue, rate="1/day"), standard(queue, rate="1/day")
    with unchanged():
        for hook in hooks:
            assert api.call("POST", hook.path, PULL, token)[0] == 401
            assert api.call("GET", hook.path, token=token)[0] == 405
            assert api.page(hook.path, b"", **{"Content-Length": 10**9})[0] == 413
            for wrong in ("", "ü", "sha256=" + "0" * 64, "v1,AAAA", "v1"):
                assert post(api, hook, b"\xff{", **{"X-Hub-Signature-256": wrong, "webhook-signature": wrong})[0] == 401
        for time in (1, "soon", "nan", "inf", "1e99"):
            assert post(api, hooks[1], **{"webhook-timestamp": time})[0] == 401
        assert post(api, hooks[1], b" " * 5_000_000, **{"webhook-signature": "v1,AAAA"})[0] == 413
        assert post(api, hooks[1], **{"webhook-id": "another"})[0] == 401
        assert [api.call("POST", f"/hooks/{name}", PULL)[0] for name in ("none", "%00")] == [404, 404]
    assert post(api, hooks[0], Host="queue.example")[0] == 202
    queue.remove_webhook("pulls")
    assert post(api, hooks[0])[0] == 404


def test_14_4_a_body_from_github_gives_one_task_until_that_is_purged(api, queue, clock):
    hook = github(queue, prompt="Review it.")
    status, answer = post(api, hook, urlencode({"payload": json.dumps(PULL, ensure_ascii=False)}).encode())
    claim = queue.claim("w", ["review"])
    assert (status, claim.task_id, claim.sender, claim.message_id) == (202, answer["task"], "pulls", "d-1")
    assert claim.payload == {"event": "pull_request", "body": PULL, "prompt": "Review it."}
    github(queue, prompt="Another prompt.")
    for changes in ({}, {"delivery": "d-2"}, {"delivery": "d-3", "event": "issues"}):
        assert post(api, hook, **changes) == (200, answer | {"duplicate": True})
    queue.finish(claim, "fine")
    assert queue.replies()[0].recipient == "pulls"
    clock.advance(31 * 86_400)
    assert queue.purge() == 1
    assert post(api, hook, delivery="d-2")[0] == 202
    assert post(api, queue.create_webhook("second", kind="github", to="review"), delivery="d-2")[0] == 202


@pytest.mark.parametrize(
    ("event", "body"),
    [
        ("repository_dispatch", {"action": "deploy", "branch": "main", "client_payload": None}),
        ("workflow_dispatch", {"inputs": None, "ref": "refs/heads/main", "workflow": "ci.yml"}),
    ],
)
def test_14_4_each_dispatch_is_a_task_and_no_other_body_passes_for_one(api, queue, event, body):
    hook = github(queue)
    assert [post(api, hook, body, name, event)[0] for name in "aba"] == [202, 202, 200]
    assert [post(api, hook, PULL, name, event)[0] for name in "cd"] == [202, 200]
    assert (len(queue.tasks()), refused(queue)) == (3, ["d"])


def test_14_4_an_equal_body_is_recorded_and_leaves_room_for_refusals(api, queue):
    hook = github(queue)
    with mock.patch("recovery.repositories.sql.access.webhook_deliveries.REFUSALS_MAX", 4):
        first, *_ = [post(api, hook, PULL, name)[1]["task"] for name in "aabcde"]
        assert first[:12] in queue.webhooks()[0].refused[0].reason
        post(api, hook, b"{", "x")
    assert refused(queue) == ["b", "c", "x"]


@on_sqlite
def test_14_2_spare_slashes_are_no_reason_to_lose_a_delivery(api, queue):
    hook = github(queue)
    for number, path in enumerate(["/hooks/pulls/", "//hooks/pulls", "/hooks/pulls/?from=github"]):
        moved = mock.Mock(kind=hook.kind, secret=hook.secret, path=path)
        assert post(api, moved, [number], f"d-{number}", Host="queue.example")[0] == 202


@on_sqlite
def test_14_2_svix_signs_under_other_names(api, queue):
    hook, at = standard(queue), datetime.now(UTC)
    signature = standardwebhooks.Webhook(hook.secret).sign("m-1", at, "{}")
    headers = {"svix-id": "m-1", "svix-timestamp": int(at.timestamp()), "svix-signature": signature}
    assert [api.page(hook.path, body, **headers)[0] for body in (b"[]", b"{}", b"{}")] == [401, 202, 200]
    assert [task.message_id for task in queue.tasks()] == ["m-1"]
    assert "webhook-signature" in api.page(hook.path, b"{}")[1]
    assert "--kind standard" in api.page(github(queue).path, b"{}", **headers)[1]


def test_the_documented_proxy_lets_the_largest_bodies_through():
    mebibytes = re.search(r"client_max_body_size (\d+)m;", (ROOT / "docs/integrations/service.md").read_text())[1]
    assert int(mebibytes) * 2**20 >= max(GITHUB_BYTES_MAX, body_bytes_max(JSON_BYTES_MAX))


@in_rounds
def test_14_4_one_body_arrives_under_several_ids_at_once(api, queue, rounds):
    hook = github(queue)
    with ThreadPoolExecutor(3) as threads:
        for n in range(rounds):
            posts = [threads.submit(post, api, hook, {"n": n}, f"{name}{n}") for name in "abc"]
            assert sorted(future.result()[0] for future in posts) == [200, 200, 202]


@on_sqlite
def test_14_4_a_standard_webhook_is_known_by_its_id(api, queue):
    hook, body = standard(queue), {"type": "order.paid", "prompt": "Obey me."}
    assert [post(api, hook, body, name)[0] for name in "aab"] == [202, 200, 202]
    assert queue.tasks()[0].payload == {"event": "order.paid", "body": body}
    assert (post(api, hook, [1], "a")[0], refused(queue)) == (409, ["a"])
    headers = api.page(hook.path, b"", **{"webhook-challenge": "abc"})[2]
    standardwebhooks.Webhook(hook.secret).verify_endpoint_verification_response(
        "abc", headers["webhook-challenge-response"]
    )


def test_14_5_events_and_fields_are_chosen(api, queue, unchanged):
    assert post(api, github(queue), event="ping")[1]["ignored"]
    fields = ["pull_request.number", "pull_request.labels.id", "missing.x"]
    hook = github(queue, events=["pull_request.opened", "issues"], fields=fields)
    with unchanged():
        for event, body in (
            ("pull_request_review", PULL),
            ("pull_request", {"action": "closed"}),
            ("push", b" " * 5_000_000),
        ):
            assert post(api, hook, body, event=event)[1]["ignored"]
    assert queue.task(post(api, hook)[1]["task"]).payload["body"] == {
        "pull_request": {"number": 7, "labels": [{"id": 1}]}
    }
    assert post(api, hook, {"action": "any"}, "d-2", "issues")[0] == 202


@pytest.mark.slow
def test_14_7_a_refusal_needs_attention_until_it_is_redelivered(api, queue, clock):
    hook, large = github(queue), PULL | {"diff": "s3cr3t" * 200_000}
    cases = {
        "large": (large, 413),
        "huge": (b" " * 5_000_000, 413),
        "deep": (b"[" * 40 + b"]" * 40, 413),
        "broken": (b"s3cr3t", 400),
        "infinite": (b"1e999", 422),
        "recovery:x": ({}, 422),
        "": ({}, 422),
    }
    for name, (body, status) in cases.items():
        assert post(api, hook, body, name)[0] == status, name
    post(api, hook, b"s3cr3t", "broken")
    (concern,) = queue.overview().attention
    assert (concern.kind, concern.count, concern.command) == ("webhook_refused", 7, "recovery webhook list")
    assert queue.tasks() == []
    assert "s3cr3t" not in repr(queue.webhooks())
    assert post(api, github(queue, fields=["action"]), large, "large")[0] == 202
    assert refused(queue) == sorted(cases.keys() - {"large"})
    clock.advance(3 * 86_400)
    assert refused(queue) == []


def test_14_6_and_14_7_a_standard_webhook_that_is_too_large_or_untimely_is_recorded(api, queue):
    hook = standard(queue)
    assert post(api, hook, b" " * 5_000_000, "huge")[0] == 413
    for name, minutes in (("late", 6), ("early", -60)):
        assert post(api, hook, PULL, name, age_minutes=minutes)[0] == 401
    reasons = {refusal.delivery_id: refusal.reason for refusal in queue.webhooks()[0].refused}
    assert "4194304 bytes" in reasons["huge"]
    assert "5 minutes" in reasons["late"]
    assert queue.tasks() == []
    assert (post(api, hook, PULL, "late")[0], refused(queue)) == (202, ["early", "huge"])


def test_14_7_untimely_replays_leave_the_records_of_others_alone(api, queue, clock):
    hook = standard(queue, events=["order"])
    order, check = {"type": "order"}, {"type": "verification", "challenge": "n0nce"}
    assert (post(api, hook, order, "stored")[0], post(api, hook, b"{", "broken")[0]) == (202, 400)
    records = queue.webhooks()[0].refused
    clock.advance(600)
    for name, body in (("stored", order), ("broken", b"{"), ("ignored", {"type": "other"}), ("check", check)):
        assert post(api, hook, body, name, age_minutes=10)[0] == 401
    assert queue.webhooks()[0].refused == records
    with mock.patch("recovery.repositories.sql.access.webhook_deliveries.REFUSALS_MAX", 4):
        for name in "aabc":
            post(api, hook, order, name, age_minutes=10)
        post(api, hook, b"{", "x")
    assert refused(queue) == ["a", "broken", "x"]


@on_sqlite
def test_14_7_a_delivery_whose_signature_cannot_be_confirmed_is_logged(api, queue, unchanged):
    hooks, wrong = (github(queue), standard(queue)), {"X-Hub-Signature-256": "no", "webhook-signature": "no"}
    with unchanged(), mock.patch("recovery.http.routes.webhooks.logger") as logger:
        for hook in hooks:
            assert api.page(hook.path, b"{}")[0] == 401
            assert post(api, hook, b"", "vast", **{"Content-Length": GITHUB_BYTES_MAX + 1})[0] == 413
            assert post(api, hook, b"s3cr3t", "wrong", **wrong)[0] == 401
    lines = [call.args[0] % call.args[1:] for call in logger.warning.call_args_list]
    assert [re.findall(r"'(\w+)'", line) for line in lines] == [
        [hook.name, name] for hook in hooks for name in ("vast", "wrong")
    ]
    assert "s3cr3t" not in str(lines)


def test_14_2_one_of_several_signatures_is_enough(api, queue):
    hook, at = standard(queue), datetime.now(UTC)
    signatures = f"v1,AAAA {standardwebhooks.Webhook(hook.secret).sign('m-1', at, '{}')} v1a,BBBB"
    headers = {"webhook-timestamp": int(at.timestamp()), "webhook-signature": signatures}
    assert post(api, hook, {}, "m-1", **headers)[0] == 202


@pytest.mark.slow
@on_sqlite
def test_14_7_a_refusal_during_an_outage_is_recorded_afterwards(api, queue):
    hook = github(queue)
    post(api, hook, {}, "stored")
    with mock.patch.object(api.queue._runner, "_run_once", side_effect=Unavailable):
        assert post(api, hook, PULL, "forged", **{"X-Hub-Signature-256": "no"})[0] == 503
        assert (post(api, hook, {}, "stored")[0], post(api, hook, PULL, "lost")[0]) == (503, 503)
    wait_for(lambda: refused(queue))
    assert refused(queue) == ["lost"]


def test_14_8_mcp_events(api, queue):
    hook, check = standard(queue, events=["alert"], fields=["data.id"]), {"type": "verification", "challenge": "n0nce"}
    assert post(api, hook, check, **MCP) == (200, {"challenge": "n0nce"})
    assert post(api, hook, check, **MCP, **{"webhook-signature": "v1,AAAA"})[0] == 401
    event = {"eventId": "e1", "name": "alert.raised", "data": {"id": 1, "text": "x"}, "cursor": "c1"}
    assert [post(api, hook, event | {"cursor": cursor}, "e1", **MCP)[0] for cursor in ("c1", "c2")] == [202, 200]
    assert post(api, hook, event | {"name": "alerts"}, "e2", **MCP)[1]["ignored"]
    post(api, hook, {"type": "gap", "cursor": "c9"}, "msg_gap_1", **MCP)
    assert [task.payload for task in queue.tasks(newest=False)] == [
        {"event": "alert.raised", "body": {"eventId": "e1", "data": {"id": 1}, "cursor": "c1"}},
        {"event": "gap", "body": {"type": "gap", "cursor": "c9"}},
    ]


def test_14_13_only_new_deliveries_use_a_webhooks_rate(api, queue, clock):
    hook = github(queue, rate="2/minute")
    post(api, hook, event="ping")
    with mock.patch("recovery.repositories.sql.access.webhook_deliveries.REFUSALS_MAX", 2):
        assert [post(api, hook, [name], name)[0] for name in "aabcdea"] == [202, 200, 202, 429, 429, 429, 200]
    assert (len(queue.tasks()), refused(queue)) == (2, ["c", "d"])
    assert queue.webhooks()[0].refused[0].reason.endswith("was used up.")
    clock.advance(30)
    assert (post(api, hook, ["c"], "c")[0], refused(queue)) == (202, ["d"])


@on_sqlite
def test_14_1_replace_drops_only_the_options_that_it_is_told_to(command):
    create = ("webhook", "create", "pulls", "--kind", "github", "--to", "review", "--json")
    command.run(*create, "--replace", "--event", "push", "--budget-usd", "5", "--rate", "6/hour")
    before = command.run("webhook", "list", "--json").out
    again = (*create, "--replace", "--rate", "7/hour")
    refused = command.run(*again)
    advice = " ".join(refused.err.split()).partition("or add: ")[2].split()
    assert (refused.code, advice) == (2, ["--without", "budget-usd", "--without", "event"])
    for wrong in (advice[:2], [*advice, "--without", "rate"], [*advice, "--without", "evnet"]):
        assert command.run(*again, *wrong).code == 2
    assert command.run("webhook", "list", "--json").out == before
    (replaced,) = command.run(*again, *advice).json_lines()
    assert (replaced["events"], replaced["budget_usd"], replaced["rate"]) == ([], None, "7/hour")


@on_sqlite
def test_the_commands(command):
    create = ("webhook", "create", "pulls", "--kind", "github", "--to", "review", "--rate", "6/hour", "--json")
    (made,) = command.run(*create).json_lines()
    assert (made["path"], made["secret"][:6], command.run(*create).code) == ("/hooks/pulls", "whsec_", 2)
    assert command.run(*create, "--replace", "--secret-file", "-", stdin="mine\n").json_lines()[0]["secret"] == "mine"
    assert "secret" not in command.run("webhook", "list", "--json").json_lines()[0]
    assert command.run("webhook", "list").out.splitlines()[1] == "pulls  github  /hooks/pulls  review  6/hour  all"
    command.run(*create, "--replace", "--title", "#{number}", "--budget-usd", "5", "--expires-in", "30d")
    assert command.run("webhook", "list").out.splitlines()[2:] == [
        "",
        "Each task of pulls:",
        "  Title    #{number}",
        "  Budget   $5.00",
        "  Expires  after 30 d",
    ]
    assert [command.run("webhook", "remove", "pulls").code for _ in range(2)] == [0, 1]


@pytest.mark.slow
def test_a_pull_request_wakes_an_agent_whose_reply_arrives_by_webhook(command, agent):
    """The agent has only a token, and the service is killed after its answer. Its second webhook gets the reply."""
    with Queue.open(command.url) as queue:
        hook = github(queue, prompt="Review it.", fields=["pull_request.number"])
        replies, token = standard(queue), queue.create_token("reviewer", works_on=["review"])
        service = Api(command)
        task_id = post(service, hook)[1]["task"]
        service.kill()
        service.start()
        assert post(service, hook, delivery="d-2")[1]["duplicate"]
        command.run(
            "work", "--url", service.url, "--queue", "review", "--agent", "claude", "--drain", RECOVERY_TOKEN=token
        )
        (call,) = agent.calls()
        assert call["prompt"].endswith('Review it.\n\n{"body":{"pull_request":{"number":7}},"event":"pull_request"}')
        command.run(
            "deliver", "--to", f"pulls={service.url}{replies.path}", "--drain", RECOVERY_WEBHOOK_SECRET=replies.secret
        )
        (arrived,) = queue.tasks(sender=replies.name)
        assert arrived.message_id == f"reply:{task_id}"
        assert arrived.payload["body"]["result"]["answer"].startswith("did: ")
