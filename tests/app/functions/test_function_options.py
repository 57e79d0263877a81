"""A function's own options, and tasks that come from other versions of it (clauses 4.19, 4.21 and 4.27)."""

from datetime import timedelta

import pytest

from recovery import App, Envelope, Message, Misconfigured
from recovery.handlers import Finish
from recovery.testing import run_claimable, sent
from tests.http.conftest import api, remote, token  # noqa: F401 - fixtures
from tests.plugins.queues import AUTH

CHARGE = {"recovery:function": "charge"}


@pytest.fixture
def shop(open_queue):
    return open_queue(principal="shop")


def failing_charge(register, max_attempts):
    runs = []

    @register(max_attempts=max_attempts, backoff=0, claim=True)
    def charge(claim):
        runs.append((claim.max_attempts, claim.is_last_attempt))
        raise TimeoutError

    return charge, runs


@pytest.mark.parametrize("own", [1, 5])
def test_4_27_a_task_sent_by_name_gets_the_attempts_of_its_function(shop, way, own):
    """The same message is still a duplicate afterwards."""
    _, runs = failing_charge(way.task, own)
    task_id = shop.send("default", CHARGE, message_id="c-1").task_id
    run_claimable(shop, way.app)
    assert runs == [(own, False)] * (own - 1) + [(own, True)]
    assert (shop.task(task_id).state, shop.task(task_id).max_attempts) == ("failed", own)
    assert shop.send("default", CHARGE, message_id="c-1").duplicate


def test_4_27_the_senders_attempts_count_even_if_they_are_the_default(shop):
    app = App()
    charge, _ = failing_charge(app.task, 1)
    shop.send("default", CHARGE, max_attempts=3)
    shop.send(charge.using(max_attempts=3).message())
    shop.receive(Envelope("c-1", "agent-a", CHARGE, max_attempts=3), AUTH)
    run_claimable(shop, app)
    assert [task.attempts for task in sent(shop)] == [3, 3, 3]


@pytest.mark.slow
def test_4_27_holds_for_each_way_to_send(shop, clock):
    app = App()
    failing_charge(app.task, 1)
    shop.send(app.task(lambda: Finish(None, then=[Message("default", CHARGE)]), name="first").message())
    shop.send_all([Message("default", CHARGE, key="7")])
    shop.receive(Envelope("c-1", "agent-a", CHARGE), AUTH)
    shop.cancel(cancelled := shop.send("default", CHARGE).task_id)
    shop.retry(cancelled)
    shop.add_schedule("often", "* * * * *", Message("default", CHARGE))
    clock.advance(60)
    run_claimable(shop, app)
    assert [task.attempts for task in shop.tasks(state="failed")] == [1] * 5


def test_4_27_is_stored_before_the_function_begins(shop):
    """So it holds if the worker dies."""
    app = App()
    app.task(lambda claim: shop.task(claim.task_id).max_attempts, name="charge", claim=True, max_attempts=1)
    task_id = shop.send("default", CHARGE).task_id
    run_claimable(shop, app)
    assert shop.task(task_id).result == 1


def test_4_27_attempts_of_other_workers_count(shop, clock):
    app = App()
    _, runs = failing_charge(app.task, 1)
    task_id = shop.send("default", CHARGE).task_id
    shop.fail(shop.claim("an earlier release"), "no answer", delay=0)
    run_claimable(shop, app)
    assert (runs, shop.task(task_id).reason) == ([], "attempts exhausted")


@pytest.mark.slow
def test_4_27_with_a_token(queue, remote):  # noqa: F811
    app = App()
    failing_charge(app.task, 12)
    acks = [remote.send("default", CHARGE), remote.send("default", CHARGE, max_attempts=3)]
    run_claimable(remote, app)
    assert [queue.task(ack.task_id).attempts for ack in acks] == [10, 3]


def test_4_19_a_function_has_defaults_for_its_messages(shop, clock):
    mail = App().task(lambda: None, name="mail", priority=7, expires_in=timedelta(hours=1), reply_to=None)
    shop.send(mail.message())
    shop.send(mail.using(priority=0, deadline=1_500, reply_to="boss").message())
    shop.send(mail.message(), priority=1, deadline=1_600)
    stored = [(task.priority, task.deadline, task.reply_to) for task in sent(shop)]
    assert stored == [(7, 4_600, None), (0, 1_500, "boss"), (1, 1_600, None)]


@pytest.mark.parametrize(("option", "value"), [("priority", 10), ("expires_in", 0), ("reply_to", "")])
def test_4_19_a_wrong_default_is_refused_at_once(option, value):
    with pytest.raises(Misconfigured, match=option):
        App().task(**{option: value})


@pytest.mark.slow
def test_4_21_an_unknown_parameter_is_put_off(shop, way, clock, caplog):
    way.task(name="export")(lambda user_id: "old")
    new = App()
    export = new.task(lambda user_id, kind="csv": kind, name="export", max_attempts=1)
    ids = [shop.send(message).task_id for message in (export.message(7, kind="pdf"), export.message(7))]
    run_claimable(shop, way.app)
    assert [(shop.task(one).attempts, shop.task(one).result) for one in ids] == [(0, None), (1, "old")]
    (concern,) = (concern for concern in shop.overview().attention if concern.kind == "function_unknown")
    assert "no parameter 'kind' of 'export'" in concern.sentence
    assert "no parameter 'kind' of 'export'" in caplog.text
    clock.advance(5)
    run_claimable(shop, new)
    assert shop.task(ids[0]).result == "pdf"


@pytest.mark.parametrize("arguments", [{}, {"user_id": "seven"}, {"user_id": 7, "no name": 1}])
def test_4_21_a_payload_that_no_deploy_cures_fails_at_once(shop, arguments):
    app = App()

    @app.task
    def export(user_id: int):
        pass

    shop.send("default", {"recovery:function": "export", **arguments})
    assert [outcome.state for outcome in run_claimable(shop, app)] == ["failed"]
