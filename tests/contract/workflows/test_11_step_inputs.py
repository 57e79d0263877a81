"""What counts as a step's input, and which changes to it a replay restores (clauses 11.25 and 11.37)."""

import base64
import logging
import threading
from dataclasses import dataclass, field, make_dataclass
from datetime import datetime
from decimal import Decimal
from functools import cached_property
from itertools import count
from typing import Annotated

import pytest
from pydantic import BaseModel, HttpUrl, SecretStr, create_model

from recovery.integrations.encryption import Encrypted
from recovery.testing import run_claimable, run_request
from tests.plugins.steps import app_of, attention, run_to_end, started


@pytest.fixture
def queue(open_queue):
    return open_queue(principal="firm")


class Plain:
    def __init__(self, **attributes):
        vars(self).update(attributes)

    def log_in(self):
        self.login = "marked-value"

    def connect(self):
        self.lock = threading.Lock()

    @cached_property
    def total(self):
        return 7


@dataclass
class Job:
    subject: object = None
    trace: object = field(default=None, compare=False)
    lines: list = field(default_factory=list)


@dataclass
class OtherJob:
    other: object


class Page(BaseModel):
    links: list[HttpUrl] = []
    inner: "Page | None" = None
    title: str = ""
    cents: Decimal = Decimal()
    _note: str = ""


class Account(BaseModel):
    pin: Annotated[str, Encrypted([base64.b64encode(bytes(32)).decode()])]


shared = Plain()
services = Job()
BASIC, PRO = Job(1), Job(2)


def ending(queue, make, step=lambda value: None):
    """Run a workflow that gives its step `make(0)`, and in the replay `make(1)`."""
    runs = count()

    def handler(_, task):
        value = make(next(runs))
        task.once(step, value)
        task.sleep(1)
        return repr(value)

    return run_to_end(queue, app_of(request=handler))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("make", "name"),
    [
        (lambda run: Plain(customer=Plain(number=run)), "value.customer.number"),
        (lambda run: Job([threading.Lock(), run]), "value.subject"),
        (lambda run: Job(Job() if run else None), "value.subject"),
        (lambda run: OtherJob(1) if run else Job(1), "value"),
        (lambda run: Page(inner=Page(links=[f"https://example.com/{run}"])), "value.inner.links"),
        (lambda run: Account(pin=str(run)), "value.pin"),
        (lambda run: {run: "a"}, "value"),
        (lambda run: Plain(_number=run), "value._number"),
        (lambda run: {"device_token": str(run)}, "value"),
        (lambda run: [BASIC, PRO][run], "value"),
    ],
    ids=[
        "ordinary class",
        "beside a client",
        "None",
        "class",
        "library's value",
        "encrypted",
        "key",
        "only private",
        "token in JSON",
        "constant",
    ],
)
def test_11_25_the_error_names_the_input_that_differs(queue, make, name):
    reason = ending(queue, make).reason
    assert f" {name} differs. " in reason
    assert all(remedy in reason for remedy in ("SecretStr", "field(compare=False)", "named step"))


@pytest.mark.slow
@pytest.mark.parametrize(
    "make",
    [
        lambda run: Job(1, trace=run),
        lambda run: Plain(key=SecretStr(str(run))),
        lambda run: Plain(calls=run, lock=threading.Lock()),
        lambda run: vars(shared).update(calls=run) or shared,
        lambda run: Page() if run else Page().model_dump(),
        lambda run: Account(pin="1"),
        lambda run: Plain(api_key=f"key {run}"),
        lambda run: Plain(number=1, _cache=run, now=datetime(2030, 1, 1 + run)),
        lambda run: setattr(services, "subject", run) or services,
    ],
    ids=[
        "compare=False",
        "secret",
        "client",
        "global",
        "model for its dict",
        "encrypted",
        "key",
        "incidental",
        "global dataclass",
    ],
)
def test_11_25_what_may_differ_in_a_replay(queue, make):
    assert (ending(queue, make).state, queue.overview().attention) == ("done", ())


def after_deploy(queue, old, new):
    task_id = started(queue, app_of(request=old))
    run_claimable(queue, app_of(request=old))
    return run_request(queue, app_of(request=new), task_id)


@pytest.mark.parametrize("customer", [7, 8])
def test_11_25_a_deploy_may_rename_and_add_variables_but_not_change_the_customer(queue, customer):
    def old(_, task):
        number, found = 7, []
        task.once(lambda: found.append(number))
        task.sleep(60)

    def new(_, task):
        client, added, a_list = customer, "for a log line", []
        task.once(lambda: added and a_list.append(client))
        task.sleep(60)
        return a_list

    task = after_deploy(queue, old, new)
    assert task.result == [7] if customer == 7 else "number differs" in task.reason


def test_11_25_a_deploy_may_give_a_step_its_first_input(queue):
    def new(payload, task):
        task.once(lambda: len(payload))
        task.sleep(60)

    assert after_deploy(queue, lambda _, task: [task.once(lambda: None), task.sleep(60)], new).state == "done"


@pytest.mark.parametrize("form", ["model", "dataclass"])
def test_11_37_a_deploy_may_add_a_field_to_what_a_step_changes(queue, form):
    def release(*names):
        if form == "model":
            order_class = create_model("Order", **dict.fromkeys(names, (int, 0)))
        else:
            order_class = make_dataclass("Order", [(name, int, 0) for name in names])

        def handler(_, task):
            orders = [order_class(), order_class()]
            task.once(lambda: setattr(orders[1], "cents", 5))
            task.sleep(60)
            return orders

        return handler

    result = after_deploy(queue, release("cents"), release("added", "cents")).result
    assert result == [{"added": 0, "cents": 0}, {"added": 0, "cents": 5}]


def test_11_37_a_replay_restores_changes_to_dataclasses_and_models(queue):
    seen = []

    def fill(job):
        job.subject.cents = Decimal("1.50")
        job.subject.inner = Page(title="new")
        job.lines.append(Job(job.subject))

    def make(run):
        seen.append(Job(Page(), trace=f"run {run}"))
        return seen[-1]

    assert ending(queue, make, fill).state == "done"
    first, replayed = seen
    assert (replayed, replayed.trace, replayed.lines[0].subject is replayed.subject) == (first, "run 1", True)
    assert replayed.subject.model_dump(exclude_unset=True) == {"cents": Decimal("1.50"), "inner": {"title": "new"}}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("make", "step"),
    [
        (Plain, Plain.log_in),
        (lambda: [Plain(notes=[])], lambda values: values[0].notes.append("marked-value")),
        (make_dataclass("Api", [("token", str, "")]), lambda api: setattr(api, "token", "marked-value")),
        (lambda: Account(pin="1"), lambda account: setattr(account, "pin", "marked-value")),
        (list, lambda accounts: accounts.append(Account(pin="marked-value"))),
        (Page, lambda page: setattr(page, "_note", "marked-value")),
        (Job, lambda job: setattr(job, "no_field", "marked-value")),
    ],
    ids=["login", "inner list", "masked field", "encrypted field", "encrypted model", "private", "no field"],
)
def test_11_37_a_change_that_may_be_a_secret_is_never_stored(queue, engine, make, step):
    assert "would lose the changes" in ending(queue, lambda _: make(), step).reason
    with engine.connect() as connection:
        assert "marked-value" not in str(connection.exec_driver_sql("SELECT * FROM journal").all())


@pytest.mark.parametrize(
    ("make", "step"),
    [(lambda: shared, Plain.log_in), (Plain, Plain.connect), (Plain, lambda cart: cart.total)],
    ids=["global", "connects", "cached property"],
)
def test_11_37_a_client_and_a_cached_property_may_change(queue, make, step):
    assert ending(queue, lambda _: make(), step).state == "done"


@pytest.mark.slow
def test_11_37_a_client_that_the_handler_has_captured_may_change(queue):
    client = Plain()

    def handler(_, task):
        task.once(Plain.log_in, client)
        task.sleep(1)

    assert run_to_end(queue, app_of(request=handler)).state == "done"


@pytest.mark.slow
def test_11_37_a_step_with_lost_changes_keeps_the_keys_of_its_result(queue):
    def handler(_, task):
        result = task.once(lambda client: {7: client.log_in()}, Plain())
        task.sleep(1)
        return list(result)

    app = app_of(request=handler)
    task = run_to_end(queue, app)
    assert "repeats these steps" in str(queue.retry_warnings([task.task_id]))
    assert run_to_end(queue, app, task.task_id, keep_steps=True).result == [7]


LOG = logging.getLogger("shop")


class Mailer:
    def __init__(self):
        self.log = LOG
        self.sent = []

    def send(self):
        self.ticket = f"ticket-{len(self.sent)}"
        self.sent.append("mail")


@pytest.mark.parametrize(
    ("make", "step"),
    [
        (lambda run: Plain(log=LOG, request=run), lambda client: client.log.info("Paid.")),
        (lambda _: Plain(log=LOG, calls=[]), lambda client: [client.connect(), client.calls.append(1)]),
        (lambda _: Plain(log=None), lambda cart: setattr(cart, "log", LOG)),
    ],
    ids=["request id", "connection", "new logger"],
)
def test_11_37_a_client_with_a_logger_may_log_and_connect(queue, make, step):
    assert ending(queue, make, step).state == "done"


@pytest.mark.parametrize("interruption", ["wait", "error"])
def test_11_37_a_client_with_a_logger_may_change_itself(queue, interruption):
    """Nothing tells such a client from data, so its changes must not fail a workflow that is replayed."""
    mails_by_run = []

    def handler(_, task):
        mailer = Mailer()
        task.once(mailer.send)
        task.once(Mailer.send, mailer)
        mails_by_run.append(len(mailer.sent))
        if interruption == "wait":
            task.sleep(0)
        elif len(mails_by_run) == 1:
            raise ConnectionError

    assert run_to_end(queue, app_of(request=handler)).state == "done"
    assert mails_by_run == [2, 0]


def test_11_37_a_given_dict_is_restored_although_an_object_with_a_logger_holds_it_too(queue):
    def handler(_, task):
        order = {"cents": 100}
        task.once(lambda pricing, _: pricing.order.update(cents=90), Plain(log=LOG, order=order), order)
        task.sleep(0)
        return order

    assert run_to_end(queue, app_of(request=handler)).result == {"cents": 90}


@pytest.mark.parametrize(("is_same_client", "needs_attention"), [(True, False), (False, True)])
def test_11_25_a_polling_loop_may_pass_its_client_again(queue, is_same_client, needs_attention):
    answers = iter([False, False, True])
    client = threading.Lock()

    def is_ready(_):
        return next(answers)

    def handler(_, task):
        while not task.once(is_ready, {"client": client if is_same_client else threading.Lock(), "job": 7}):
            task.sleep(0)

    assert run_to_end(queue, app_of(request=handler)).state == "done"
    assert ("steps_differ" in attention(queue)) == needs_attention
