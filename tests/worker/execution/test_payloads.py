"""What is sent arrives, and tasks stay apart (clauses 2.2, 2.3, 4.13, 4.18 and 4.23)."""

import asyncio
import sys
from contextvars import ContextVar
from dataclasses import dataclass
from datetime import date
from enum import StrEnum
from typing import Any, Literal, TypedDict

import pydantic
import pytest
from pydantic import AliasChoices, AliasGenerator, AliasPath, BaseModel, ConfigDict, Field, SecretStr
from pydantic.alias_generators import to_camel

from recovery import App, AuthContext, Envelope, InvalidEnvelope, Message
from recovery.handlers import Later, Permanent
from recovery.testing import run_claimable, sent
from tests.plugins.databases import only_sqlite


class Out(BaseModel):
    dry_run: bool = Field(False, serialization_alias="dryRun")


class In(BaseModel):
    dry_run: bool = Field(False, validation_alias=AliasChoices("dryRun", "dry"))


class Camel(BaseModel):
    model_config = ConfigDict(alias_generator=AliasGenerator(serialization_alias=to_camel), extra="forbid")
    all_jobs: list[Out | None]
    by_name: dict[str, In]


class Other(BaseModel):
    kind: Literal["other"] = "other"
    dry_run: int = Field(0, alias="dryRun")


@pydantic.dataclasses.dataclass
class Checked:
    dry_run: bool = Field(False, serialization_alias="dryRun")


@dataclass
class Plain:
    pair: tuple[In, Out]


class Typed(TypedDict):
    job: Out


class Base(BaseModel):
    name: str = ""


class Child(Base):
    secret: str


@dataclass
class Loose:
    value: Any = None


def model(kind, value, **options):
    return pydantic.create_model("Job", value=(kind, Field(**options)))(value=value)


@pytest.fixture
def queue(open_queue):
    return open_queue(principal="shop")


def arrived(queue, kind, payload):
    app, got = App(), []

    @app.handler("q")
    def handle(job: kind):
        got.append(job)

    queue.send("q", payload)
    run_claimable(queue, app)
    return got


@only_sqlite
@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (Out, Out(dry_run=True)),
        (In, In(dryRun=True)),
        (Camel, Camel(all_jobs=[Out(dry_run=True), None], by_name={"a": In(dry=True)})),
        (Camel | Out, Out(dry_run=True)),
        (Out | Other, Other(dryRun=5)),
        (Checked, Checked(dry_run=True)),
        (Plain, Plain((In(dry=True), Out(dry_run=True)))),
        (Typed, {"job": Out(dry_run=True)}),
    ],
)
def test_2_3_a_model_with_aliases_arrives_equal(queue, kind, value):
    assert arrived(queue, kind, value) == [value]


@only_sqlite
def test_2_3_stored_payloads_keep_their_form_and_meaning(queue):
    assert arrived(queue, dict, Out(dry_run=True)) == [{"dryRun": True}]
    assert arrived(queue, Out, {"dry_run": True, "dryRun": False}) == [Out(dry_run=True)]
    assert arrived(queue, In, {"dry": True, "dry_run": False}) == [In(dry=True)]


@only_sqlite
@pytest.mark.parametrize(
    "value",
    [
        model(SecretStr, "c4n4ry"),
        model(str, "c4n4ry", default="", exclude=True),
        model(str, "c4n4ry", exclude=True),
        model(Base, Child(secret="c4n4ry")),
        model(Any, date(2030, 1, 2)),
        pydantic.create_model("Job", value=(int, Field(0, validation_alias=AliasPath("a", 0))))(a=[1]),
        Loose(("c4n4ry",)),
        {"inside": [model(SecretStr, "c4n4ry")]},
    ],
)
def test_2_3_a_model_that_would_change_is_refused(queue, value):
    """As a result it is taken: no annotation reads that."""
    with pytest.raises(InvalidEnvelope, match="its field value") as refusal:
        queue.send("q", value)
    assert "c4n4ry" not in str(refusal.value)
    queue.send("default", {})
    queue.finish(queue.claim("w"), value)


@only_sqlite
def test_4_19_json_arguments_need_no_pydantic(queue, monkeypatch):
    monkeypatch.setitem(sys.modules, "pydantic", None)
    app = App()

    @app.task
    def total(numbers: list[float], by: dict[str, int] | None = None):
        return sum(numbers)

    @App().task
    def dated(day: date): ...

    queue.send(total.message([1, 2.5], by={"a": 1}))
    run_claimable(queue, app)
    assert sent(queue)[0].result == 3.5
    with pytest.raises(ValueError, match=r"parameter day of dated.*pydantic package"):
        dated.message(date.today())


class Name(StrEnum):
    MAIL = "mail"
    JOBS = "jobs"
    SHOP = "shop"
    FIRST = "first"


def test_2_2_a_str_enum_is_a_name(open_queue):
    """It is the same name as its text, wherever it stands."""
    queue, app = open_queue(principal=Name.SHOP, allowed_sources=[Name.SHOP]), App()
    app.handler(Name.MAIL)(lambda payload, claim: claim.queue)
    function = app.task(lambda: 1, queue=Name.JOBS, name=Name.FIRST)
    queue.send(Name.MAIL, {}, message_id=Name.FIRST, key=Name.JOBS, reply_to=Name.SHOP)
    assert queue.send("mail", {}, message_id="first", key="jobs").duplicate
    again = Envelope(Name.FIRST, Name.SHOP, {}, queue=Name.MAIL, key=Name.JOBS)
    assert queue.receive(again, AuthContext(Name.SHOP)).duplicate
    queue.send(function.message())
    queue.release(queue.claim(Name.SHOP, [Name.MAIL]))
    queue.pause(Name.MAIL, by=Name.SHOP)
    assert queue.unpause(Name.MAIL)
    queue.add_schedule(Name.FIRST, "@daily", Message(Name.MAIL, {}))
    assert queue.access(queue.create_token(Name.SHOP, sends_to=[Name.MAIL])).sends_to == ("mail",)
    run_claimable(queue, app, queues=[Name.MAIL, Name.JOBS])
    assert [task.result for task in queue.tasks(sender=Name.SHOP)] == [1, "mail"]
    assert (queue.explain(Name.FIRST).task.queue, queue.schedules()[0].name) == ("mail", "first")


@only_sqlite
@pytest.mark.parametrize(
    ("errors", "state", "attempts", "delay", "texts"),
    [
        ([KeyError("c4n4ry")], "pending", 1, 2, ["KeyError: 'c4n4ry'"]),
        ([KeyError("c4n4ry"), OSError("down")], "pending", 1, 2, ["KeyError: 'c4n4ry'", "OSError: down"]),
        ([OSError("down"), Permanent("declined"), Later(9)], "failed", 1, 0, ["down", "declined"]),
        ([OSError("down"), ExceptionGroup("inner", [ZeroDivisionError()])], "failed", 1, 0, ["ZeroDivisionError"]),
        ([Later(9), Later(30, "busy")], "pending", 0, 30, ["busy"]),
        ([Later(30), OSError("down")], "pending", 1, 30, ["down"]),
    ],
)
def test_4_23_an_exception_group_shows_its_members(queue, clock, capsys, errors, state, attempts, delay, texts):
    app = App()

    async def fail(error):
        raise error

    @app.task(permanent=ArithmeticError)
    async def gather():
        async with asyncio.TaskGroup() as group:
            for error in errors:
                group.create_task(fail(error))

    queue.send(gather.message())
    (outcome,) = run_claimable(queue, app)
    (task,) = sent(queue)
    assert (task.state, task.attempts, task.available_at - clock.now) == (state, attempts, delay)
    assert [text for text in texts if text not in (task.reason or task.last_error)] == []
    printed = capsys.readouterr().err
    assert ("in fail" in printed) == bool(attempts)
    assert "c4n4ry" not in printed + outcome.error


@only_sqlite
@pytest.mark.parametrize("slots", [1, 2])
@pytest.mark.parametrize("is_async", [False, True])
def test_4_13_no_context_variable_reaches_the_next_task(queue, slots, is_async):
    """Nor the worker's caller, whose own values each task sees."""
    tenant, app = ContextVar("tenant"), App()
    tenant.set("nobody")

    def work(payload):
        return tenant.set("somebody").old_value

    async def work_async(payload):
        return work(payload)

    app.handler("q", slots=slots)(work_async if is_async else work)
    queue.send_all([Message("q", {}, key="in order")] * 3)
    run_claimable(queue, app)
    assert [*(task.result for task in sent(queue)), tenant.get()] == ["nobody"] * 4
