"""A webhook emits events (14.20)."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from recovery import InvalidEnvelope
from recovery.testing import run_claimable
from tests.http.webhooks import UNUSABLE, github, post, refused, standard, stripe
from tests.plugins.commands import on_sqlite
from tests.plugins.queues import also_async
from tests.plugins.seeds import in_rounds

EMIT = "paid:{data.order}"


def pay(api, hook, order, delivery, cents=500, **options):
    body = {"id": delivery, "type": "paid", "data": {"order": order, "cents": cents}}
    return post(api, hook, json.dumps(body).encode(), delivery, "paid", **options)


def wait(payload, task):
    return task.wait_for(payload["name"], sender=payload["sender"], expires_in=3600)


def waiting(queue, hook, name, to="review"):
    """Return the id of a task that has asked for an event."""
    task_id = queue.send(to, {"name": name, "sender": hook.name}).task_id
    run_claimable(queue, wait, queues=[to])
    return task_id


@pytest.fixture
def firm(open_queue):
    return open_queue(principal="firm")


@pytest.mark.slow
@pytest.mark.parametrize("create", [github, standard, stripe])
def test_14_20_a_delivery_wakes_the_tasks_of_its_queue(api, firm, create):
    """The name comes from the whole body, the payload is a task's, and no task can be claimed for the delivery."""
    hook = create(firm, emit=EMIT, fields=["data.cents"], prompt="Ship it.")
    early, elsewhere = waiting(firm, hook, "paid:7"), waiting(firm, hook, "paid:7", "other")
    assert (pay(api, hook, 8, "a")[0], firm.claim("w", ["review"])) == (202, None)
    assert pay(api, hook, 7, "b")[0] == 202
    late = waiting(firm, hook, "paid:7")
    payload = {"event": "paid", "body": {"data": {"cents": 500}}, "prompt": "Ship it."}
    assert [firm.task(task_id).result for task_id in (early, late)] == [payload, payload]
    assert (firm.task(elsewhere).state, firm.replies(recipient=hook.name)) == ("suspended", [])


@pytest.mark.slow
@pytest.mark.parametrize("create", [github, standard, stripe])
def test_14_20_the_first_event_of_a_name_stays_until_it_is_purged(api, firm, clock, create):
    hook = create(firm, emit=EMIT, fields=["data"])
    status, answer = pay(api, hook, 7, "a")
    for delivery, cents in (("a", 500), ("b", 500), ("a", 1), ("c", 1)):
        assert pay(api, hook, 7, delivery, cents) == (200, answer | {"duplicate": True})
    assert firm.task(waiting(firm, hook, "paid:7")).result["body"]["data"]["cents"] == 500
    assert (status, refused(firm)) == (202, [])
    clock.advance(31 * 86_400)
    firm.purge()
    assert pay(api, hook, 7, "c", 1)[0] == 202


@in_rounds
def test_14_20_of_several_deliveries_at_once_one_is_the_event(api, queue, rounds):
    hook = github(queue, emit=EMIT)
    with ThreadPoolExecutor(3) as threads:
        for order in range(rounds):
            posts = [threads.submit(pay, api, hook, order, f"{order}-{cents}", cents) for cents in range(3)]
            assert sorted(future.result()[0] for future in posts) == [200, 200, 202]


@pytest.mark.slow
def test_14_20_a_body_that_gives_no_name_is_a_recorded_refusal(api, queue):
    hook = github(queue, emit="order:{data.order}")
    for number, order in enumerate(UNUSABLE):
        status, answer = pay(api, hook, order, f"d-{number}")
        assert (status, answer["field"]) == (422, "emit")
        assert "s3cr3t" not in str(answer)
    assert (len(refused(queue)), queue.tasks()) == (len(UNUSABLE), [])
    assert "s3cr3t" not in repr(queue.webhooks())
    assert pay(api, hook, 7, "large", "x" * 2_000_000)[0] == 413
    hook = github(queue, emit="order:{type}")
    assert [pay(api, hook, UNUSABLE[number], f"d-{number}")[0] for number in (0, 1)] == [202, 200]
    assert {"d-0", "d-1", "large"} & set(refused(queue)) == {"large"}


def test_14_13_only_a_new_event_uses_the_rate(api, firm, clock):
    """One that is past the rate wakes nobody."""
    hook = github(firm, emit=EMIT, rate="2/minute")
    task_id = waiting(firm, hook, "paid:3")
    deliveries = [(1, "a"), (1, "a"), (1, "b"), (2, "c"), (3, "d"), (2, "e")]
    assert [pay(api, hook, *delivery)[0] for delivery in deliveries] == [202, 200, 200, 202, 429, 200]
    assert (firm.task(task_id).state, refused(firm)) == ("suspended", ["d"])
    clock.advance(30)
    assert (pay(api, hook, 3, "d")[0], refused(firm)) == (202, [])
    assert firm.claim("w", ["review"]).task_id == task_id


def test_14_7_an_untimely_replay_of_an_event_is_not_recorded(api, queue):
    hook = stripe(queue, emit=EMIT)
    pay(api, hook, 7, "stored")
    assert [pay(api, hook, *late, age_minutes=6)[0] for late in ((7, "stored"), (8, "lost"))] == [401, 401]
    assert refused(queue) == ["lost"]


def test_14_4_a_delivery_that_became_a_task_becomes_no_event(api, queue):
    assert [pay(api, github(queue, emit=emit), 7, "a")[0] for emit in (None, EMIT)] == [202, 200]


@also_async
def test_14_20_options_of_tasks_are_refused(queue):
    for option, value in {"title": "{a}", "key": "{a}", "budget_usd": 5, "expires_in": 60}.items():
        with pytest.raises(InvalidEnvelope, match=f"Leave out {option}") as refusal:
            github(queue, emit=EMIT, **{option: value})
        assert refusal.value.field == option
    for template in ("paid:{", "", 5, "x" * 128 + "{a}", "x" * 1_000_000):
        with pytest.raises(InvalidEnvelope) as refusal:
            github(queue, emit=template)
        assert refusal.value.field == "emit"
    assert queue.webhooks() == []


@on_sqlite
def test_the_commands_take_and_show_emit(command):
    create = ("webhook", "create", "shop", "--kind", "standard", "--to", "orders", "--emit", EMIT)
    refusal = command.run(*create, "--key", "{id}")
    assert refusal.code == 2
    assert "Leave out key" in refusal.err
    command.run(*create)
    (listed,) = command.run("webhook", "list", "--json").json_lines()
    assert (listed["kind"], listed["emit"]) == ("standard", EMIT)
    assert command.run("webhook", "list").out.endswith(f"Each delivery to shop becomes the event {EMIT}\n")
