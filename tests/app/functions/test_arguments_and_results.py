"""Arguments and results of functions, and a task function as other libraries see it (clauses 4.19, 4.20 and 5.11)."""

import asyncio
import copy
import functools
import inspect
import pickle
import subprocess
import sys
import typing
from collections import Counter, OrderedDict, deque
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, IntEnum, StrEnum
from ipaddress import IPv4Address
from pathlib import Path
from typing import Annotated, Any, NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

import pydantic
import pytest
from dateutil import tz
from sqlalchemy.orm import Session, sessionmaker

from recovery import App, InvalidEnvelope, Message, Misconfigured
from recovery.handlers import Finish
from recovery.testing import run_claimable, run_request, sent
from tests.plugins.databases import only_sqlite

BERLIN = ZoneInfo("Europe/Berlin")
DAY = date(2030, 1, 2)
SUMMER = datetime(2027, 7, 1, tzinfo=BERLIN)
UNNAMED = SUMMER.replace(tzinfo=tz.tzstr("CET-1CEST"))


class Plan(StrEnum):
    PRO = "pro"


class Level(IntEnum):
    HIGH = 2


class Colour(Enum):
    RED = "red"


class Point(NamedTuple):
    x: int
    y: int


@dataclass
class Visit:
    at: datetime
    note: Any = None


class Booking(pydantic.BaseModel):
    at: datetime


@App().task
def at_module_level(day: "date" = DAY) -> str:
    """Its own words."""
    return str(day)


@pytest.fixture
def queue(open_queue):
    return open_queue(principal="shop")


def echo(kind, app=None):
    """Return a task function that takes and returns a type."""

    def function(data: kind) -> kind:
        return data

    return (app or App()).task(function, name=f"f{len(app.routes['default'].routes) if app and app.routes else ''}")


VALUES = [
    (tuple[int, date], (3, DAY), [3, "2030-01-02"]),
    (Point, Point(1, 2), [1, 2]),
    (UUID, UUID(int=1), "00000000-0000-0000-0000-000000000001"),
    (Decimal, Decimal("9.90"), "9.90"),
    (datetime, datetime(2030, 1, 2, tzinfo=UTC), "2030-01-02T00:00:00+00:00"),
    (time, time(7, 30), "07:30:00"),
    (timedelta, timedelta(minutes=1), 60.0),
    (Path, Path("a/b.csv"), str(Path("a/b.csv"))),
    (Colour, Colour.RED, "red"),
    (set[str], {"b", "a"}, ["a", "b"]),
    (bytes, "é".encode(), "é"),
    (dict[int, Decimal], {7: Decimal(1)}, {"7": "1"}),
    (dict[date, list[Plan]], {DAY: [Plan.PRO]}, {"2030-01-02": ["pro"]}),
    (Counter[str], Counter("aa"), {"a": 2}),
    (deque[int], deque([1]), [1]),
    (IPv4Address, IPv4Address("192.0.2.1"), "192.0.2.1"),
]


def test_5_11_a_result_has_the_form_of_an_argument(queue):
    app = App()
    values = [*VALUES, (pydantic.Base64Bytes, b"\x89PNG", "iVBORw=="), (pydantic.Base64Bytes, b"PNG", "UE5H")]
    queue.send_all([echo(kind, app).message(value) for kind, value, _ in values])
    run_claimable(queue, app)
    assert [(task.payload["data"], task.result) for task in sent(queue)] == [(plain, plain) for *_, plain in values]


@only_sqlite
@pytest.mark.parametrize("way", ["alone", "thread", "async"])
@pytest.mark.parametrize("annotation", [inspect.Signature.empty, "Unknown", int, Finish])
def test_5_11_a_result_needs_no_true_annotation(queue, way, annotation):
    app, values = App(), [value for _, value, _ in VALUES]

    def work(payload) -> annotation:
        return Finish(values, then=[Message("next", {})]) if annotation is Finish else values

    async def work_async(payload) -> annotation:
        return work(payload)

    app.handler("q", slots=2 if way == "thread" else 1)(work_async if way == "async" else work)
    queue.send("q", {})
    run_claimable(queue, app)
    assert sent(queue, "q")[0].result == [plain for *_, plain in VALUES]


@only_sqlite
def test_5_11_a_caller_gets_the_json_form(queue):
    app = App()
    dated = echo(date, app)
    caller = app.task(lambda task: (task.call(dated.message(DAY)), DAY), name="caller", steps=True)
    assert run_request(queue, app, queue.send(caller.message()).task_id).result == ["2030-01-02"] * 2


@only_sqlite
@pytest.mark.parametrize(
    ("kind", "value", "text"),
    [
        (tuple, (DAY, object()), "has the type object"),
        (bytes, b"\x89c4n4ry", "Base64Bytes"),
        (dict, {1: "c4n4ry", "1": 2}, "keys of type str"),
        (Iterator[int], iter(int, 1), "has the type callable_iterator"),
        (Any, [Message("q", {})], "has the type Message"),
        (tuple, (float("nan"),), "not finite"),
    ],
)
def test_5_11_what_has_no_json_form_fails_the_task(queue, kind, value, text):
    app = App()

    @app.task
    def work() -> kind:
        return value

    queue.send(work.message())
    run_claimable(queue, app)
    (task,) = sent(queue)
    assert (task.state, task.attempts) == ("failed", 1)
    assert text in task.reason
    assert "c4n4ry" not in task.reason


@pytest.fixture(scope="module")
def invoice_class():
    sqlmodel = pytest.importorskip("sqlmodel")

    class Invoice(sqlmodel.SQLModel, table=True):
        id: int | None = sqlmodel.Field(default=None, primary_key=True)
        total: int

    return Invoice


@only_sqlite
@pytest.mark.parametrize("is_closed", [False, True])
@pytest.mark.parametrize("is_nested", [False, True])
def test_5_11_a_committed_row_has_its_fields_or_is_refused(queue, engine, invoice_class, is_closed, is_nested):
    app, report = App(), pydantic.create_model("Report", rows=(list[invoice_class], ...))
    invoice_class.__table__.create(engine)

    @app.task
    def bill():
        session.add(invoice := invoice_class(total=90))
        result = report(rows=[invoice]) if is_nested else invoice
        session.commit()
        if is_closed:
            session.close()
        return result

    queue.send(bill.message())
    with Session(engine) as session:
        run_claimable(queue, app)
    (task,) = sent(queue)
    if is_closed:
        assert (task.state, task.attempts) == ("failed", 1)
        assert "session.refresh" in task.reason
    else:
        assert task.result == ({"rows": [{"id": 1, "total": 90}]} if is_nested else {"id": 1, "total": 90})


@pytest.mark.parametrize(
    ("kind", "value", "plain", "text"),
    [
        (Any, Plan.PRO, "pro", "value of its enum"),
        (dict, {"c4n4ry": [Level.HIGH]}, {"c4n4ry": [2]}, "data[...][0] arrives as the value of its enum"),
    ],
)
def test_4_20_what_arrives_equal_but_poorer_is_warned_of_once(caplog, kind, value, plain, text):
    function = echo(kind)
    assert [function.message(value).payload["data"] for _ in range(2)] == [plain] * 2
    (warning,) = caplog.messages
    assert text in warning
    assert "c4n4ry" not in warning


@pytest.mark.parametrize(
    ("kind", "value", "path"), [(datetime, UNNAMED, "data"), (list[Booking], [Booking(at=UNNAMED)], r"data\[0\].at")]
)
def test_4_20_a_time_zone_that_cannot_arrive_is_refused(kind, value, path):
    with pytest.raises(InvalidEnvelope, match=f"{path} would lose its time zone.*ZoneInfo"):
        echo(kind).message(value)


def test_4_20_what_loses_nothing_gives_no_warning(caplog):
    times = [SUMMER.astimezone(zone) for zone in (UTC, ZoneInfo("UTC"), BERLIN)]
    echo(list[datetime]).message([*times, SUMMER.replace(tzinfo=None)])
    echo(OrderedDict[str, int]).message(OrderedDict(b=1, a=2))
    echo(dict).message({"b": 1, "a": 2})
    for kind, value, _ in VALUES:
        echo(kind).message(value)
    assert caplog.messages == []


@only_sqlite
@pytest.mark.parametrize(
    "at", [datetime(2027, *day, 2, 30, tzinfo=BERLIN, fold=fold) for day in ((10, 31), (3, 28)) for fold in (0, 1)]
)
def test_4_20_a_time_in_a_repeated_or_skipped_hour_arrives(queue, at):
    app = App()

    @app.task
    def instants(alone: datetime, visit: Visit, booking: Booking, members: set[datetime], keys: dict[datetime, int]):
        return [each.timestamp() for each in (alone, visit.at, booking.at, *members, *keys)]

    queue.send(instants.message(at, Visit(at), Booking(at=at), {at}, {at: 1}))
    queue.send("q", Booking(at=at))
    run_claimable(queue, app)
    assert sent(queue)[0].result == [at.timestamp()] * 5


@pytest.mark.parametrize(
    ("kind", "value", "text"),
    [
        (dict, {"c4n4ry": DAY}, "the date at data[...] would arrive as str. Annotate"),
        (list, [(1, "c4n4ry")], "the tuple at data[0] would arrive as list"),
        (Visit, Visit(SUMMER, [Decimal(1)]), "the Decimal at data.note[0] would arrive as str"),
        (Sequence[int], (1, 2), "this tuple would arrive as list"),
        (Iterable[int], {1, 2}, "Annotate the parameter with its exact type"),
        (list[int] | None, [1, "c4n4ry"], "the str at data[1] does not match"),
        (dict[str, list[date]], {"c4n4ry": [DAY, None]}, "the NoneType at data[...][1] does not match"),
        (Annotated[int, pydantic.Field(gt=0)], 0, "(greater_than)"),
        (pydantic.SecretStr, pydantic.SecretStr("c4n4ry"), "this SecretStr would be lost"),
        (Any, [b"\x89c4n4ry"], "Annotate them as bytes in an argument"),
        (tuple[date, Any], (DAY, b"\x89c4n4ry"), "the bytes at data[1] would arrive as dict"),
        (dict[bytes, int], {b"\x89c4n4ry": 1}, "not text in UTF-8"),
        (Visit, Visit(SUMMER, {"c4n4ry": [1, object()]}), "has the type object. See data.note[...][1]."),
        (list, [0, [float("nan")]], "See data[1][0]."),
        (dict, {7: "c4n4ry"}, "keys of type str only. Annotate"),
        (Any, [deque("a")], "has the type deque. See data[0]. Annotate"),
    ],
)
def test_4_20_a_refusal_names_what_is_wrong_inside(kind, value, text):
    with pytest.raises(InvalidEnvelope) as refusal:
        echo(kind).message(value)
    assert text in str(refusal.value)
    assert refusal.value.field == "data"
    assert "c4n4ry" not in str(refusal.value)


FROZEN = """
import sys
from dataclasses import dataclass
from datetime import date, datetime
import freezegun, recovery
exec(sys.argv[1])

@dataclass
class Visit:
    day: date
    at: "datetime"

@recovery.App().task
def remind(at: datetime, day: "date", visits: list[Visit]): ...

@recovery.App().task
def later(visit: Visit, again: tuple[Visit, Visit]): ...

with freezegun.freeze_time("2030-01-02"):
    message = remind.message(datetime.now(), date.today(), [Visit(date.today(), datetime.now())])
at, day = datetime(2030, 1, 2), date(2030, 1, 2)
assert remind.message(at, day, [Visit(day, at)]) == message
later.message(Visit(day, at), (Visit(day, at),) * 2)
"""


@pytest.mark.slow
@pytest.mark.parametrize("before", ["", "import pydantic", "from pydantic import TypeAdapter"])
def test_4_20_the_first_message_can_be_made_in_frozen_time(before):
    """In a new process, because it matters how much of pydantic was imported before."""
    pytest.importorskip("freezegun")
    ran = subprocess.run([sys.executable, "-c", FROZEN, before], capture_output=True, text=True, check=False)
    assert (ran.returncode, ran.stderr) == (0, "")


class Mailer:
    async def __call__(self, to): ...

    async def send(self, to): ...


async def notify(to, text=""): ...


@pytest.mark.parametrize("function", [notify, functools.partial(notify, text="a"), Mailer(), Mailer().send])
def test_4_19_an_async_task_function_is_a_coroutine_function(function):
    task = App().task(function, name="f")
    assert inspect.iscoroutinefunction(task)
    assert inspect.iscoroutinefunction(functools.partial(task, "ann"))
    assert next(iter(inspect.signature(task).parameters)) == "to"
    assert asyncio.run(task("ann")) is None


def test_4_19_a_task_function_looks_like_its_function():
    task = at_module_level
    assert not inspect.iscoroutinefunction(task)
    assert (task.__doc__, typing.get_type_hints(task)) == ("Its own words.", {"day": date, "return": str})
    assert pickle.loads(pickle.dumps(task)) is copy.deepcopy(task) is task
    assert pickle.loads(pickle.dumps(App().task(notify))).message("ann").payload["to"] == "ann"
    assert App().task(functools.cache(notify)).cache_info().currsize == 0


def test_4_19_a_method_is_refused_unless_it_needs_no_object():
    app = App()

    class Newsletter:
        def send(self, to="everybody"): ...

        @classmethod
        def count(cls): ...

        @app.task
        @staticmethod
        def tidy(days): ...

    for method in (Newsletter.send, vars(Newsletter)["count"]):
        with pytest.raises(Misconfigured, match="is an unbound method"):
            app.task(method)
    assert Newsletter().tidy.message(7).payload["days"] == 7
    assert app.task(Newsletter().send).message("testers").payload["to"] == "testers"


def with_session(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        return function(*args, session=Session(), **kwargs)

    return wrapper


@only_sqlite
def test_4_19_a_decorator_can_supply_an_optional_argument(queue):
    app = App()

    @app.task
    @with_session
    def pay(order_id: int, session: Session | None = None):
        return [order_id, type(session).__name__]

    queue.send(pay.message(7))
    queue.send("default", {"recovery:function": "pay", "order_id": 7, "session": 1})
    run_claimable(queue, app)
    assert [(task.state, task.result) for task in sent(queue)] == [("done", [7, "Session"]), ("failed", None)]
    with pytest.raises(Misconfigured, match="JSON cannot be converted"):
        pay.message(7, Session())


def test_4_19_a_required_argument_of_a_decorator_is_explained():
    def unannotated(order_id, session): ...

    def annotated(session: Session, order_id: int): ...

    with pytest.raises(InvalidEnvelope, match=r"decorator.*give that parameter a default"):
        App().task(with_session(unannotated)).message(7)
    with pytest.raises(Misconfigured, match="decorator"):
        App().task(with_session(annotated)).message(order_id=7, session=None)
    wrapper = with_session(unannotated)
    wrapper.__signature__ = inspect.signature(lambda order_id: None)
    assert App().task(wrapper).message(7).payload["order_id"] == 7


@only_sqlite
def test_5_11_a_function_with_a_session_returns_its_new_row(queue, engine, invoice_class):
    app = App(session=sessionmaker(engine))
    invoice_class.__table__.create(engine)

    @app.task(session=True)
    def bill(session, total: int):
        session.add(invoice := invoice_class(total=total))
        return invoice, DAY

    queue.send(bill.message(90))
    run_claimable(queue, app)
    assert sent(queue)[0].result == [{"id": 1, "total": 90}, "2030-01-02"]


class Tagged(pydantic.BaseModel):
    tags: dict[int, list[set[str]]] = pydantic.Field(alias="Tags")


def test_4_20_a_set_of_strings_has_the_same_order_in_every_process():
    letters = list("abcdefghijklmnop")
    assert echo(Tagged).message(Tagged(Tags={1: [set(letters)]})).payload["data"] == {"Tags": {"1": [letters]}}
    assert echo(dict[int, set[str]]).message({1: set(letters)}).payload["data"] == {"1": letters}


class Ordered(pydantic.BaseModel):
    paths: set[Path]
    decorated: set[str]
    annotated: Annotated[set[str], pydantic.PlainSerializer(lambda names: sorted(names, reverse=True))]

    @pydantic.field_serializer("decorated")
    def newest_first(self, names):
        return sorted(names, reverse=True)


def test_4_20_a_set_is_sorted_unless_it_has_its_own_serializer():
    names = list("abcdefgh")
    data = echo(Ordered).message(Ordered(paths=names, decorated=names, annotated=names)).payload["data"]
    assert data == {"paths": names, "decorated": names[::-1], "annotated": names[::-1]}


def test_a_payload_that_is_too_large_says_where_to_put_a_file(open_queue):
    scan = App().task(lambda data: None, name="scan")
    with pytest.raises(InvalidEnvelope, match="json_bytes_max, or put the data in an object store"):
        open_queue(principal="shop", json_bytes_max=1_000).send(scan.message("x" * 1_000))
