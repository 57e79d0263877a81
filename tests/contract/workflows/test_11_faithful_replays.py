"""A replay is the same as the first run, or fails with advice that works (clauses 11.21, 11.25 and 11.37)."""

from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from enum import StrEnum
from itertools import count
from zoneinfo import ZoneInfo

import pytest

from recovery import CallFailed, InvalidEnvelope, Permanent, Retry, WrongState
from recovery.model.failures import short_error
from recovery.testing import run_claimable, run_request
from recovery.worker import Worker
from tests.http.conftest import api, remote, token  # noqa: F401 - fixtures
from tests.plugins.steps import app_of, run_to_end, started


@pytest.fixture
def queue(open_queue):
    return open_queue(principal="firm")


def test_11_2_a_list_has_the_safe_remedy_and_only_show_has_the_other(queue):
    mails = []

    def release(subject):
        return app_of(request=lambda _, task: task.call("mail", {"subject": subject}), mail=mails.append)

    task_id = started(queue, release("Welcome"))
    run_claimable(queue, release("Welcome!"))
    reason = queue.task(task_id).reason
    assert short_error(reason).endswith(f"If the code has changed, restore it, then run: recovery retry {task_id[:12]}")
    assert "--from-start" not in reason
    assert queue.explain(task_id).next.endswith(f"recovery retry {task_id[:12]} --from-start")
    assert (run_to_end(queue, release("Welcome"), task_id).state, mails) == ("done", [{"subject": "Welcome"}])


@pytest.mark.slow
@pytest.mark.parametrize("ships", [True, False], ids=["ships", "returns"])
@pytest.mark.parametrize("kind", ["once", "call"])
@pytest.mark.parametrize("is_named", [True, False], ids=["named", "unnamed"])
def test_11_21_only_a_retry_goes_on_after_a_cleanup(queue, is_named, kind, ships):
    effects = []

    def fulfil(_, task):
        def do(what):
            steps = task.named(what) if is_named else task
            steps.once(effects.append, what) if kind == "once" else steps.call("do", {"what": what})

        do("charge")
        try:
            if "refund" not in effects:
                raise ConnectionError
        except ConnectionError:
            do("refund")
            raise
        if ships:
            do("ship")
            task.sleep(1)

    app = app_of(request=fulfil, do=lambda payload: effects.append(payload["what"]))
    task = run_to_end(queue, app)
    assert (task.state, effects) == ("failed", ["charge", "refund"])
    assert short_error(task.reason).endswith(f"run: recovery retry {task.task_id[:12]} --despite-cleanup")
    assert "on_failure" in task.reason
    assert "keeps these cleanups" in str(queue.retry_warnings([task.task_id]))
    with pytest.raises(WrongState, match="--despite-cleanup"):
        queue.retry(task.task_id)
    retried = run_to_end(queue, app, task.task_id, despite_cleanup=True)
    assert (retried.state, effects) == ("done", ["charge", "refund", *["ship"] * ships])


def test_11_21_a_sleep_after_an_error_is_no_such_cleanup(queue):
    errors = [ConnectionError()]
    effects = []

    def fulfil(_, task):
        try:
            if errors:
                raise errors.pop()
        except ConnectionError:
            task.named("pause").sleep(60)
        task.once(effects.append, "ship")

    assert (run_to_end(queue, app_of(request=fulfil)).state, effects) == ("done", ["ship"])


@pytest.mark.parametrize("added", [None, "before", "inside"])
def test_11_21_a_fallback_goes_on_even_if_a_deploy_adds_a_step(queue, added):
    effects = []

    def refuses(_):
        raise Permanent

    def fulfil(_, task, added=None):
        if added == "before":
            task.named("log").once(effects.append, "log")
        try:
            task.named("express").call("express", {})
        except CallFailed:
            if added == "inside":
                task.named("log").once(effects.append, "log")
            task.named("post").call("post", {})
        task.named("mail").once(effects.append, "mail")

    task_id = started(queue, app_of(request=fulfil))
    run_claimable(queue, app_of(request=fulfil, express=refuses))
    run_claimable(queue, app_of(request=lambda _, task: fulfil(_, task, added), post=lambda _: effects.append("post")))
    assert (queue.task(task_id).state, effects) == ("done", ["post", *["log"] * bool(added), "mail"])


def charge_in_helper(task, charge, order):
    return task.once(lambda: charge(order))


@pytest.mark.slow
@pytest.mark.parametrize("remedy", ["name", "once"])
@pytest.mark.parametrize("form", ["argument", "closure", "default", "helper", "inner function"])
def test_11_25_one_order_never_gets_the_result_of_another(queue, form, remedy):
    charged = []

    def charge(order):
        charged.append(order["id"])

    def unpaid():
        return [{"id": number} for number in (1, 2, 3) if number not in charged]

    def collect(_, task, remedy=None):
        def inner():
            return charge(order)

        for order in task.once(unpaid) if remedy == "once" else unpaid():
            steps = task.named(f"charge {order['id']}") if remedy == "name" else task
            if form == "helper":
                charge_in_helper(steps, charge, order)
            else:
                forms = {
                    "argument": (charge, order),
                    "closure": (lambda: charge(order),),  # noqa: B023 - it is called at once
                    "default": (lambda order=order: charge(order),),
                    "inner function": (lambda: inner(),),
                }
                steps.once(*forms[form])
            (task.named(f"rest {order['id']}") if remedy == "name" else task).sleep(60)

    task = run_to_end(queue, app_of(request=collect))
    assert (task.state, charged) == ("failed", [1])
    assert "Name the step. For this request, see: recovery show" in short_error(task.reason)
    mended = app_of(request=lambda _, task: collect(_, task, remedy))
    assert (run_to_end(queue, mended, task.task_id, from_start=True).state, charged) == ("done", [1, 2, 3])


def test_11_25_the_advice_for_other_arguments_rescues_a_request_that_began_before_the_step_was_named(queue):
    orders = [{"id": 7, "state": "new"}]

    def charge(number):
        orders.append({"id": number, "state": "paid"})

    def ship(task, steps):
        order = orders[-1]
        steps.once(lambda: charge(order["id"]))
        task.sleep(60)
        return "shipped"

    task = run_to_end(queue, app_of(request=lambda _, task: ship(task, task)))
    named = app_of(request=lambda _, task: ship(task, task.named("charge")))
    task = run_to_end(queue, named, task.task_id)
    assert (task.state, "retry with --keep-steps" in task.reason) == ("failed", True)
    assert (run_to_end(queue, named, task.task_id, keep_steps=True).result, len(orders)) == ("shipped", 2)


def test_11_25_what_was_captured_outside_the_run_is_not_compared(queue):
    runs = []

    def outside():
        return len(runs)

    async def handler(_, task):
        runs.append(None)
        counts = [await task.once(outside), await task.once(lambda: len(runs))]
        await task.sleep(1)
        return counts

    assert run_to_end(queue, app_of(request=handler)).result == [1, 1]


class Cart:
    def __init__(self, cents):
        self.cents = cents

    def __repr__(self):
        return f"Cart({self.cents})"


def reprice(order, cart):
    order["lines"].sort(key=lambda line: line["cents"])
    order["lines"][0]["cents"] -= Decimal("0.50")
    order[7] = {"cart": cart, "tags": ("sale", None, True, 1.5)}
    del order["coupon"]


@pytest.mark.slow
@pytest.mark.parametrize("is_async", [False, True])
def test_11_37_a_replay_and_a_retry_restore_changes_to_dicts_and_lists(queue, is_async):
    seen = []
    errors = [Permanent()]

    async def run(step):
        dear = {"cents": Decimal(9)}
        order = {"lines": [dear, {"cents": Decimal(2)}], "coupon": "secret"}
        cart = Cart(1)
        total = 0

        def add():
            nonlocal total
            total += 1

        await step("once", reprice, order, cart)
        await step("once", add)
        seen.append((repr(order), order["lines"][1] is dear, order[7]["cart"] is cart, total))
        await step("sleep", 1)
        if errors:
            raise errors.pop()

    async def coroutine(_, task):
        await run(lambda name, *arguments: getattr(task, name)(*arguments))

    def plain(_, task):
        async def step(name, *arguments):
            return getattr(task, name)(*arguments)

        with suppress(StopIteration):
            run(step).send(None)

    app = app_of(request=coroutine if is_async else plain)
    assert run_to_end(queue, app, run_to_end(queue, app).task_id).state == "done"
    assert (seen, seen[0][1:]) == ([seen[0]] * 3, (True, True, 1))


class Status(StrEnum):
    PAID = "paid"


def test_11_37_a_replay_restores_an_enum_and_a_time_zone(queue):
    changes = {"status": Status.PAID, "at": datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))}

    def handler(_, task):
        order = {}
        task.once(lambda: order.update(changes))
        task.sleep(1)
        return repr(order)

    assert run_to_end(queue, app_of(request=handler)).result == repr(changes)


@pytest.mark.parametrize("fault", ["other object", "changed object"])
def test_11_25_the_object_of_a_method_counts_as_an_argument(queue, fault):
    charged = []

    @dataclass
    class Order:
        number: int

        def charge(self):
            charged.append(self.number)
            self.number *= -1 if fault == "changed object" else 1

    def handler(_, task):
        for order in [Order(number) for number in (1, 2) if number not in charged]:
            task.once(order.charge)
            task.sleep(1)

    assert (run_to_end(queue, app_of(request=handler)).state, charged) == ("failed", [1])


def test_11_37_changes_are_not_restored_into_other_content(queue):
    numbers = count()

    def handler(_, task):
        task.named("add").once(list.append, [next(numbers)], "new")
        task.sleep(1)

    assert "has other content now" in run_to_end(queue, app_of(request=handler)).reason


@pytest.mark.slow
@pytest.mark.parametrize("end", ["wait", "error"])
def test_11_37_a_changed_object_fails_until_the_code_is_mended(queue, end):
    effects = []
    errors = [Retry(0)] * (end == "error")

    def discount(cart, *, is_mended):
        effects.append("discount")
        if not is_mended:
            cart.cents -= 5
        return 15

    def checkout(_, task, *, is_mended=False):
        task.once(effects.append, "before")
        cents = task.once(discount, Cart(20), is_mended=is_mended)
        task.once(effects.append, "after")
        if errors:
            raise errors.pop()
        return task.call("pay", {"cents": cents})

    task = run_to_end(queue, app_of(request=checkout, pay=effects.append))
    assert short_error(task.reason).endswith(
        "Mend the code first, because a retry runs that step again, with its effects."
    )
    assert [group.retry_command for group in queue.overview().attention[-1].groups] == [None]
    assert [type(outcome) for outcome in queue.retry_batch([task.task_id])] == [WrongState]
    mended = app_of(request=lambda _, task: checkout(_, task, is_mended=True), pay=effects.append)
    assert run_to_end(queue, mended, task.task_id).state == "done"
    assert effects == ["before", "discount", "after", "discount", {"cents": 15}]


@pytest.mark.slow
@pytest.mark.parametrize("is_call", [False, True], ids=["request", "call"])
@pytest.mark.parametrize("difference", ["closure", "changed dict", "changed object"])
def test_11_8_keep_steps_goes_on_after_a_harmless_difference(queue, difference, is_call):
    effects = []
    nonces = count()

    def post(headers):
        effects.append("post")
        headers["Accept"] = "json"

    def discount(cart):
        effects.append("post")
        cart.cents -= 5

    def handler(_, task):
        nonce = next(nonces)
        match difference:
            case "closure":
                task.once(lambda: post({"nonce": nonce}))
            case "changed dict":
                task.named("post").once(post, {"nonce": nonce})
            case "changed object":
                task.once(discount, Cart(20))
        task.sleep(1)

    app = app_of(request=(lambda _, task: task.call("inner", {})) if is_call else handler, inner=handler)
    task = run_to_end(queue, app)
    assert (task.state, "--keep-steps" in task.reason) == ("failed", True)
    warnings = str(queue.retry_warnings([task.task_id], keep_steps=True))
    assert ("uses the stored result" in warnings, "repeats these steps" in warnings) == (True, False)
    with pytest.raises(InvalidEnvelope, match="keep_steps"):
        queue.retry(task.task_id, keep_steps=True, from_start=True)
    assert (run_to_end(queue, app, task.task_id, keep_steps=True).state, effects) == ("done", ["post"])


@pytest.mark.parametrize(
    ("name", "text"),
    [("Authorization", "Bearer {}"), ("link", "https://example.com/?token={}"), ("note", "It is from-the-payload.")],
)
def test_11_37_a_secret_that_a_step_adds_is_not_stored(queue, engine, name, text):
    text = text.format("marked-value")

    def handler(_, task):
        task.once(lambda headers: headers.update({name: f"{text}!"}), {})
        task.sleep(1)

    task = run_request(queue, app_of(request=handler), queue.send("request", {"password": "from-the-payload"}).task_id)
    assert (task.state, "made a secret" in task.reason) == ("failed", True)
    with engine.connect() as connection:
        assert text not in str(connection.exec_driver_sql("SELECT * FROM journal").all())


def test_11_37_a_step_may_add_a_url_with_a_user_name(queue):
    def handler(_, task):
        task.once(lambda project: project.update(clone="https://ada@git.example/shop.git"), project := {})
        task.sleep(1)
        return project

    task = run_request(queue, app_of(request=handler), queue.send("request", {}).task_id)
    assert (task.state, task.result) == ("done", {"clone": "https://ada@git.example/shop.git"})


@pytest.mark.slow
def test_11_8_keep_steps_with_a_token(queue, remote):  # noqa: F811
    effects = []

    def handler(_, task):
        task.once(lambda cart: effects.append(setattr(cart, "cents", 15)), Cart(20))
        task.sleep(0)

    task_id = remote.send("code", {}).task_id
    Worker(remote, handler, queues=["code"]).run(drain=True)
    assert "uses the stored result" in str(remote.retry_warnings([task_id], keep_steps=True))
    retried = remote.retry(task_id, keep_steps=True)
    Worker(remote, handler, queues=["code"]).run(drain=True)
    assert (queue.task(retried.task_id).state, len(effects)) == ("done", 1)


@pytest.mark.slow
def test_11_37_changes_and_bulk_retries_with_a_token(queue, remote):  # noqa: F811
    def handler(payload, task):
        task.once(dict.update, payload, {"cents": 15})
        if payload["loses"]:
            task.once(setattr, Cart(20), "cents", 15)
        task.sleep(0)
        return payload["cents"]

    kept, lost = (remote.send("code", {"loses": loses}).task_id for loses in (False, True))
    Worker(remote, handler, queues=["code"]).run(drain=True)
    assert queue.task(kept).result == 15
    assert "a bulk retry skips it" in str(remote.retry_batch([lost])[0])
    assert "repeats these steps" in str(remote.retry(lost).warnings)
