"""A task's sends inherit its tenant (clause 2.19), and a function declares options (clause 4.47)."""

import asyncio
import contextvars
import enum
import json
import pickle
import uuid
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from pathlib import Path

import pydantic
import pytest
from sqlalchemy.orm import sessionmaker

from recovery import App, InvalidEnvelope, Message, Misconfigured, NextChunk, Permanent
from recovery.testing import run_claimable, run_request, sent
from tests.http.conftest import api, remote, token  # noqa: F401 - fixtures
from tests.plugins.commands import on_sqlite

module_app = App()


class Plan(enum.Enum):
    FREE = "free"


@dataclass
class Order:
    org_id: int


@module_app.task(tenant=lambda org_id: org_id)
def module_function(org_id: int):
    pass


@pytest.fixture(params=["database", pytest.param("service", marks=pytest.mark.slow)])
def any_shop(request, shop):
    return shop if request.param == "database" else request.getfixturevalue("remote")


@pytest.fixture
def shop(open_queue):
    return open_queue(principal="shop")


def tenants(queue, name):
    return [task.tenant for task in queue.tasks(queue=name, newest=False)]


def options_of(message):
    names = ("tenant", "key", "if_open", "delay", "run_at")
    return {name: value for name in names if (value := getattr(message, name)) is not None}


def test_2_19_a_tasks_sends_inherit_its_tenant(any_shop, way):
    @way.task()
    def fan_out():
        for tenant in (None, "b", ""):
            any_shop.send("code", {}, tenant=tenant)
        any_shop.send_all([Message("code", {})])

    for tenant in ("a", None):
        any_shop.send(fan_out.using(tenant=tenant).message())
        run_claimable(any_shop, way.app)
    any_shop.send("code", {})
    assert tenants(any_shop, "code") == ["a", "b", None, "a", None, "b", None, None, None]


def test_2_19_so_do_sends_in_a_session_and_from_a_coroutine(shop, engine):
    app = App(session=sessionmaker(engine), principal="shop")
    child = app.task(lambda: None, name="child", queue="children")

    @app.task(session=True)
    def in_session(session):
        child.send()
        child.on(session).send()
        child.send()

    @app.task
    async def gathers():
        await asyncio.gather(child.send_async(), asyncio.to_thread(child.send))

    shop.send_all([in_session.using(tenant="a").message(), gathers.using(tenant="b").message()])
    run_claimable(shop, app)
    assert sorted(tenants(shop, "children")) == list("aaabb")


def test_2_19_calls_inherit_the_tenant_and_may_name_another(any_shop):
    def handler(payload, task):
        if payload:
            task.call("default", {})
            task.call("default", {}, tenant=7)
            task.call_all([Message("default", {}, tenant="")])

    task = run_request(any_shop, handler, any_shop.send("default", {"n": 1}, tenant="a").task_id)
    assert (task.state, tenants(any_shop, "default")) == ("done", ["a", "a", "7", None])


@pytest.mark.parametrize("names", ["a", "ab"])
def test_2_19_a_batch_mixes_tenants_and_its_sends_inherit_none(shop, names):
    app = App()
    calls = []

    @app.task(batch=10)
    def index(items: list[str]):
        calls.append(items)
        shop.send("other", {})

    shop.limit("default", per_tenant=10)
    shop.send_all(index.using(tenant=name).message([name]) for name in names)
    run_claimable(shop, app)
    assert (calls, tenants(shop, "other")) == ([list(names)], [None])


def test_2_19_hooks_keep_the_tenant_and_schedules_inherit_none(shop):
    app = App()

    @app.task(tenant="a")
    def fails():
        shop.add_schedule("daily", "@daily", Message("scheduled", {}))
        shop.run_schedule("daily")
        raise Permanent("no")

    fails.on_failure(lambda _error, _claim: shop.send("heard", {}))
    fails.on_abandoned(lambda _task: shop.send("heard", {}))
    run_claimable(shop, app)
    shop.send(fails.message())
    run_claimable(shop, app)
    assert (tenants(shop, "heard"), tenants(shop, "scheduled")) == (["a", "a"], [None])


def test_17_10_a_job_between_its_chunks_takes_no_place(shop):
    app = App()
    order = []

    @app.task(tenant="a")
    def job(name: str, page: int = 0):
        order.append(name)
        return NextChunk(page=page + 1) if page < 2 else None

    shop.limit("default", per_tenant=1)
    shop.send_all([job.message("x"), job.message("y")])
    run_claimable(shop, app)
    assert (sorted(order), [task.state for task in sent(shop)]) == (list("xxxyyy"), ["done", "done"])


def test_2_19_a_parameter_or_a_carried_variable_is_not_the_option(shop):
    variable = contextvars.ContextVar("tenant")
    app = App(carry=[variable])
    seen = []
    function = app.task(lambda tenant: seen.append((tenant, variable.get())), name="function")
    variable.set("carried")
    task_id = shop.send(function.message(tenant="argument")).task_id
    run_claimable(shop, app)
    assert (seen, shop.task(task_id).tenant) == ([("argument", "carried")], None)


def test_4_47_templates_and_functions_get_the_arguments_with_their_defaults():
    @App().task(claim=True, tenant=lambda order: order.org_id, key="{{{plan}}}:{id}")
    def export(claim, order: Order, id: uuid.UUID | None, plan: Plan = Plan.FREE):  # noqa: A002 - as users name it
        pass

    one = uuid.UUID(int=1)
    assert options_of(export.message(Order(7), one)) == {"tenant": 7, "key": f"{{free}}:{one}"}
    assert options_of(export.using(key=None).message(id=None, order=Order(0))) == {"tenant": 0}
    assert options_of(export.using(tenant="b", key="k").message(Order(7), one)) == {"tenant": "b", "key": "k"}
    everything = App().task(lambda a, b=2: None, name="everything", key=lambda **arguments: str(arguments))
    assert everything.message(1).key == "{'a': 1, 'b': 2}"


@pytest.mark.parametrize(
    ("using", "user_id", "expected"),
    [
        ({}, 7, {"key": "7", "if_open": "debounce", "delay": 60}),
        ({"delay": 5}, 7, {"key": "7", "if_open": "debounce", "delay": 5}),
        ({"if_open": "skip"}, 7, {"key": "7", "if_open": "skip", "delay": 60}),
        ({"delay": 0}, 7, {"key": "7", "if_open": "replace", "delay": 0}),
        ({"delay": "0s"}, 7, {"key": "7", "if_open": "replace", "delay": "0s"}),
        ({"run_at": 5_000}, 7, {"key": "7", "if_open": "replace", "run_at": 5_000}),
        ({}, None, {}),
        ({"if_open": "debounce"}, None, {}),
        ({"delay": 5}, None, {"delay": 5}),
        ({"key": None}, 7, {}),
    ],
    ids=str,
)
@on_sqlite
def test_4_47_a_declared_debounce_gives_way(shop, using, user_id, expected):
    index = App().task(lambda user_id: None, name="index", key=lambda user_id: user_id, if_open="debounce", delay="1m")
    message = index.using(**using).message(user_id)
    assert options_of(message) == expected
    assert not shop.send(message).duplicate


def test_4_47_a_template_that_gives_no_key_raises_and_shows_a_function():
    def export(org_id, project=None):
        pass

    by_function = App().task(export, key=lambda project: project, if_open="unique", tenant="{project}")
    by_template = App().task(export, key="export:{org_id}:{project}", if_open="unique")
    by_function.message(7)
    by_template.message(7, "plans")
    by_template.using(key=None).message(7)
    with pytest.raises(InvalidEnvelope, match="export was not sent, because the argument project") as raised:
        by_template.message(7)
    advised = eval(str(raised.value).partition("such as: key=")[2].partition(". If")[0])
    by_advice = App().task(export, key=advised, if_open="skip")
    assert [options_of(by_advice.message(*arguments)) for arguments in [(7,), (None, "plans")]] == [{}, {}]
    assert by_advice.message(0, "plans").key == "export:0:plans"


@dataclass
class Search:
    filters: dict


class Token(pydantic.BaseModel):
    __str__ = object.__repr__


def taking(value, **options):
    def export(what):
        pass

    export.__annotations__["what"] = type(value)
    return App().task(export, **options)


@pytest.mark.parametrize("option", ["key", "tenant"])
@pytest.mark.parametrize("value", [{"a": 1, "b": 2}, {"a", "b"}, frozenset("ab"), [{"a": 1}], Search({}), Token()])
def test_4_47_a_template_refuses_a_text_that_depends_on_order_or_on_the_process(option, value):
    export = taking(value, **{option: "export:{what}"})
    with pytest.raises(InvalidEnvelope, match=rf"argument what depends on.* {option}= from.* sorted\(what\)") as raised:
        export.message(value)
    assert raised.value.field == option


@pytest.mark.parametrize(
    "value", [7, 1.5, True, "{'a': 1}", [2, 1], ("a", 1), Order(7), date(2027, 1, 8), Decimal("1.50"), Path("a")]
)
def test_4_47_any_other_value_keeps_its_text(value):
    export = taking(value, key="export:{what}")
    assert export.message(value).key == f"export:{value}"


def test_4_47_a_dict_may_be_an_argument_beside_the_key_or_be_sorted_by_a_function():
    def export(org, filters):
        pass

    assert App().task(export, key="{org}").message(7, {"b": 1}).key == "7"
    by_function = App().task(export, key=lambda filters: json.dumps(filters, sort_keys=True))
    assert by_function.message(7, {"b": 1, "a": 2}).key == by_function.message(7, {"a": 2, "b": 1}).key


@pytest.mark.parametrize("way", ["queue", "message", "function", pytest.param("token", marks=pytest.mark.slow)])
def test_2_2_a_uuid_stands_for_its_text(shop, request, way):
    one, two = uuid.uuid4(), uuid.uuid4()
    queue = request.getfixturevalue("remote") if way == "token" else shop
    export = App().task(lambda: None, name="export")

    def send(**options):
        if way == "message":
            return queue.send_all([Message("default", {}, **options)])[0]
        return (
            queue.send(export.using(**options).message()) if way == "function" else queue.send("default", {}, **options)
        )

    task = shop.task(send(key=one, message_id=two).task_id)
    assert (task.key, task.message_id) == (str(one), str(two))
    assert send(key=str(one), message_id=str(two)).duplicate
    assert [each.task_id for each in queue.tasks(key=one, message_id=two)] == [task.task_id]
    assert queue.cancel(queue="default", key=one)


def test_4_47_a_function_may_return_a_number_or_an_enum_member():
    export = App().task(lambda order: None, name="export", key=lambda order: order, tenant=lambda: Plan.FREE)
    assert options_of(export.message(7)) == {"key": "7", "tenant": "free"}


def test_4_47_an_invalid_key_names_its_declaration():
    index = App().task(lambda path: None, name="index", key="index:{path}")
    with pytest.raises(InvalidEnvelope, match=r"index declares a key .* 128 bytes.* an id or a hash"):
        index.message("x" * 200)


def test_4_47_run_now_ends_the_wait_of_a_declared_debounce(shop):
    app = App()
    index = app.task(lambda user: user, name="index", key="{user}", if_open="debounce", delay=60)
    shop.send(index.message(7))
    shop.run_now(shop.send(index.message(7)).task_id)
    run_claimable(shop, app)
    assert [task.state for task in sent(shop)] == ["cancelled", "done"]


def test_4_47_a_plain_delay_stays_without_a_key():
    remind = App().task(lambda user_id: None, name="remind", key=lambda user_id: user_id, if_open="skip", delay=9)
    assert options_of(remind.message(None)) == {"delay": 9}


def test_4_47_each_way_to_send_has_the_declared_options(shop, engine, clock):
    app = App(session=sessionmaker(engine), principal="shop")
    index = app.task(lambda user=1: user, name="index", tenant="t{user}", key="{user}", if_open="debounce", delay=9)
    app.task(lambda user=3: user, name="nightly", tenant="t{user}", cron="* * * * *")

    @app.task(session=True)
    def edit(session):
        index.send()
        index.on(session).send(user=1)
        index.send(2)

    shop.send(edit.message())
    run_claimable(shop, app)
    clock.advance(60)
    run_claimable(shop, app)
    tasks = [task for task in sent(shop) if task.function != "edit"]
    assert sorted((task.tenant, task.state) for task in tasks) == [
        ("t1", "cancelled"),
        ("t1", "done"),
        ("t2", "done"),
        ("t3", "done"),
    ]


def test_4_47_a_call_says_how_to_drop_a_declared_key(shop):
    app = App()
    index = app.task(lambda user: user, name="index", key="{user}", if_open="debounce", delay=60)
    wrong = app.task(lambda task: task.call(index.message(7)), name="wrong", steps=True)
    right = app.task(lambda task: task.call(index.using(key=None).message(7)), name="right", steps=True)
    assert "using(key=None)" in run_request(shop, app, shop.send(wrong.message()).task_id).reason
    assert run_request(shop, app, shop.send(right.message()).task_id).result == 7


@pytest.mark.parametrize(
    ("options", "problem"),
    [
        ({"tenant": "{org}"}, "'org' is not a parameter that is sent. Those are: org_id"),
        ({"tenant": "{claim}"}, "'claim' is not a parameter"),
        ({"key": "{org_id.real}"}, "only plain parameter names"),
        ({"key": "{org_id:>5}"}, "only plain parameter names"),
        ({"key": "{org_id!r}"}, "only plain parameter names"),
        ({"key": "{}"}, "only plain parameter names"),
        ({"key": "{org_id"}, "braces"),
        ({"key": lambda other: other}, "'other' is not a parameter"),
        ({"key": lambda *arguments: arguments[0]}, "by name"),
        ({"key": "org_id"}, 'write "{org_id}"'),
        ({"key": 7}, "template"),
        ({"if_open": "drop"}, "one of skip"),
        ({"delay": -1}, "delay"),
    ],
    ids=lambda value: str(value)[:20],
)
def test_4_47_a_bad_declaration_is_refused_at_registration(options, problem):
    with pytest.raises(Misconfigured, match=f"The option {next(iter(options))} of export is invalid: .*{problem}"):
        App().task(lambda claim, org_id: None, name="export", claim=True, **options)


@pytest.mark.parametrize("option", ["tenant", "key", "if_open", "delay"])
def test_4_47_an_app_has_no_defaults_for_them(option):
    with pytest.raises(Misconfigured, match="Declare it on each function"):
        App(defaults={option: "skip"})


def test_4_47_wrong_arguments_are_reported_before_a_declaration_sees_them():
    with pytest.raises(InvalidEnvelope, match="org_id"):
        module_function.message()


def test_4_47_a_function_with_options_can_still_be_pickled():
    assert pickle.loads(pickle.dumps(module_function.using(delay=1))).message(7).tenant == 7


def test_4_47_a_unique_task_goes_only_to_its_functions_own_queue():
    """The function may still list other queues, as it must while it moves."""
    options = {"name": "invoice", "queue": "billing", "other_queues": ["urgent"], "key": "invoice:{order}"}
    unique = App().task(lambda order: None, **options, if_open="unique")
    ordered = App().task(lambda order: None, **options)
    for refused in (unique.using(queue="urgent"), ordered.using(queue="urgent", if_open="unique")):
        with pytest.raises(InvalidEnvelope, match="can be sent only to 'billing'"):
            refused.message(7)
    allowed = (unique, unique.using(queue="billing"), unique.using(queue="urgent", key=None))
    assert [each.message(7).to for each in allowed] == ["billing", "billing", "urgent"]
    assert ordered.using(queue="urgent").message(7).to == "urgent"
