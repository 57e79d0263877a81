"""An argument arrives equal to what was sent, or the send raises (clauses 4.20 and 4.21)."""

import base64
import random
import typing
from collections import Counter, OrderedDict, defaultdict, deque
from dataclasses import dataclass, field, fields, is_dataclass, make_dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum
from pathlib import Path
from typing import Annotated, Any, NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

import pydantic
import pytest
from typing_extensions import TypedDict

from recovery import App, InvalidEnvelope, Message, NextChunk, Permanent, Queue
from recovery.integrations.encryption import Encrypted
from recovery.testing import run_claimable, run_request, sent
from recovery.worker import Worker
from recovery.worker.workflows.rehearsal import FAILS, rehearse
from tests.plugins.databases import only_sqlite
from tests.plugins.service import ApiInThread

BERLIN = ZoneInfo("Europe/Berlin")
NINE = datetime(2027, 3, 25, 9, tzinfo=BERLIN)
PNG = b"\x89PNG\r\n"
Secret = Annotated[pydantic.SecretStr, Encrypted([base64.b64encode(bytes(32)).decode()])]


class Colour(Enum):
    RED = "red"


class Patch(pydantic.BaseModel):
    name: str | None = pydantic.Field(None, alias="Name")
    at: datetime | None = None
    prices: dict[str, Decimal] = {}
    photo: bytes = b""


PATCH = Patch(at=NINE, prices={"tea": Decimal(2), "cake": Decimal(4)}, photo=PNG)


def described(value):
    """Spell out all that must arrive: types, order, set fields, zones and offsets."""
    if isinstance(value, pydantic.BaseModel):
        return type(value), value.model_fields_set, described(dict(value))
    if is_dataclass(value):
        return type(value), [described(getattr(value, each.name)) for each in fields(value)]
    if isinstance(value, dict):
        return [(described(key), described(item)) for key, item in value.items()]
    if isinstance(value, set | frozenset):
        return type(value), sorted(map(repr, map(described, value)))
    if isinstance(value, list | tuple | deque):
        return type(value), list(map(described, value))
    if isinstance(value, datetime | time):
        return value.isoformat(), getattr(value.tzinfo, "key", None)
    return type(value), value


@pytest.fixture
def queue(open_queue):
    return open_queue(principal="shop")


def receiver(app, kind, arrived, name="receive", **options):
    def receive(data: kind):
        arrived.append(data)

    return app.task(receive, name=name, **options)


def arrival(queue, kind, value):
    app, arrived = App(), []
    task = run_request(queue, app, queue.send(receiver(app, kind, arrived).message(value)).task_id)
    assert task.state == "done", task.reason
    return arrived[0]


def moment(chance):
    zones = [None, UTC, BERLIN, ZoneInfo("America/New_York"), ZoneInfo("UTC"), timezone(timedelta(hours=5.5))]
    days = [(2027, 10, 31), (2027, 3, 28), (2027, 7, 1)]
    return datetime(
        *chance.choice(days), 2, chance.randrange(60), tzinfo=chance.choice(zones), fold=chance.randrange(2)
    )


def text(chance):
    return "".join(chance.choices('zyxé"\0 01', k=chance.randrange(4)))


HASHABLE = [
    (str, text),
    (int, lambda chance: chance.randrange(-(2**70), 2**70) >> chance.randrange(70)),
    (float, lambda chance: chance.uniform(-9, 9)),
    (bool, lambda chance: chance.random() < 0.5),
    (bytes, lambda chance: chance.randbytes(chance.randrange(3))),
    (datetime, moment),
    (datetime, moment),
    (date, lambda chance: moment(chance).date()),
    (time, lambda chance: time(chance.randrange(24))),
    (timedelta, lambda chance: timedelta(seconds=chance.randrange(10**6))),
    (Decimal, lambda chance: Decimal(chance.randrange(999)) / 100),
    (UUID, lambda chance: UUID(int=chance.getrandbits(128))),
    (Path, lambda chance: Path("a", str(chance.randrange(9)))),
    (Colour, lambda _: Colour.RED),
]


def any_type(chance, levels):
    """Return a random annotation, and a function that makes random values for it."""
    if levels == 0:
        return chance.choice(HASHABLE)
    key, new_key = chance.choice([HASHABLE[0], chance.choice(HASHABLE)])
    kind, new = any_type(chance, chance.randrange(levels))
    other, new_other = any_type(chance, levels - 1)

    def several(make):
        return [make() for _ in range(chance.randrange(4))]

    def pairs():
        return several(lambda: (new_key(chance), new_other(chance)))

    def some_fields():
        members = [("z", new_other(chance)), ("a", new(chance))]
        return dict(chance.sample(members, chance.randrange(3)))

    config = pydantic.ConfigDict(strict=chance.random() < 0.2)
    model = pydantic.create_model("Model", __config__=config, z=(other | None, None), a=(kind | None, None))
    record = make_dataclass("Record", [("z", other | None, None), ("a", kind | None, None)], frozen=True)
    row = TypedDict("Row", {"z": other, "a": kind}, total=False)  # noqa: UP013
    pair = NamedTuple("Pair", [("z", other), ("a", kind)])  # noqa: UP014
    return chance.choice(
        [
            (list[other], lambda _: several(lambda: new_other(chance))),
            (deque[other], lambda _: deque(several(lambda: new_other(chance)))),
            (tuple[other, kind], lambda _: (new_other(chance), new(chance))),
            (set[key], lambda _: set(several(lambda: new_key(chance)))),
            (dict[key, other], lambda _: dict(pairs())),
            (OrderedDict[key, other], lambda _: OrderedDict(pairs())),
            (other | None, lambda _: chance.choice([None, new_other(chance)])),
            (model, lambda _: model.model_construct(**some_fields())),
            (model, lambda _: model.model_construct(**some_fields())),
            (record, lambda _: record(**some_fields())),
            (row, lambda _: some_fields()),
            (pair, lambda _: pair(new_other(chance), new(chance))),
        ]
    )


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_4_20_a_generated_value_arrives_equal_or_is_refused(queue, seed):
    chance, app = random.Random(seed), App()
    cases = []
    for number in range(60):
        kind, new = any_type(chance, chance.randrange(4))
        expected, arrived = [], []
        function = receiver(app, kind, arrived, f"f{number}")
        for value in (new(chance) for _ in range(4)):
            before = described(value)
            try:
                queue.send(function.message(value))
            except InvalidEnvelope:
                continue
            assert described(value) == before
            expected.append(before)
        cases.append((expected, arrived))
    assert {outcome.state for outcome in run_claimable(queue, app)} == {"done"}
    for expected, arrived in cases:
        assert list(map(described, arrived)) == expected
    assert sum(len(arrived) for _, arrived in cases) > 200  # Few of the 240 are refused.


class Upload(pydantic.BaseModel, extra="allow"):
    content: bytes
    thumbnail: pydantic.Base64Bytes
    password: Secret
    at: datetime


@only_sqlite
def test_4_20_bytes_arrive_beside_fields_with_serializers(queue):
    upload = Upload(content=PNG, thumbnail=base64.b64encode(b"\xff"), password="c4n4ry", at=NINE, z=1, a=2)
    assert described(arrival(queue, list[Upload], [upload])) == described([upload])
    assert sent(queue)[0].payload["data"][0]["content"] == {"recovery:bytes": "iVBORw0K"}
    assert "c4n4ry" not in str(sent(queue)[0].payload)


@only_sqlite
def test_4_20_a_dict_that_looks_like_bytes_stays_a_dict(queue):
    value = {7: {"recovery:bytes": "iVBORw0K"}}
    assert arrival(queue, dict[int, Any], value) == value


@only_sqlite
def test_4_20_a_validator_still_decides_on_the_zone(queue):
    in_utc = Annotated[datetime, pydantic.AfterValidator(lambda at: at.astimezone(UTC))]
    assert arrival(queue, in_utc, NINE).tzinfo is UTC


@only_sqlite
def test_4_20_keywords_results_and_steps_keep_their_order(queue):
    app = App()
    row = app.task(lambda **cells: cells, name="row")

    @app.task(steps=True)
    def flow(task):
        return [task.once(dict, z=1, a=2), task.call(row.message(z=1, a=2))]

    assert list(map(list, run_request(queue, app, queue.send(flow.message()).task_id).result)) == [["z", "a"]] * 2


class Count(int):
    pass


class FirstValues(dict):
    """Like a web framework's form, which stores lists and shows their first items."""

    def items(self):
        return [(key, values[0]) for key, values in super().items()]


@only_sqlite
def test_4_20_a_subclass_under_any_is_sent_as_its_plain_value(queue):
    subclasses = [type("Own", (type(value),), {})(value) for value in (1.5, "a", [1])]
    value = {"z": [Count(3), *subclasses], "a": defaultdict(int, b=Counter("a"))}
    assert described(arrival(queue, dict[str, Any], value)) == described(
        {"z": [3, 1.5, "a", [1]], "a": {"b": {"a": 1}}}
    )
    with pytest.raises(InvalidEnvelope, match="FirstValues"):
        receiver(App(), Any, []).message(FirstValues(a=[1, 2]))


class Order(pydantic.BaseModel):
    cents: int
    _discount: int = 0
    _euros: float = 0.0
    _lock: object = pydantic.PrivateAttr(default_factory=object)

    def model_post_init(self, _):
        self._euros = self.cents / 100


@only_sqlite
def test_4_20_a_changed_private_attribute_is_refused(queue):
    order = Order(cents=250)
    assert arrival(queue, Order, order)._euros == 2.5
    order._discount = 10
    with pytest.raises(InvalidEnvelope, match=r"data\[0\]\._discount is a private attribute.*cached_property"):
        receiver(App(), list[Order], []).message([order])
    with pytest.raises(InvalidEnvelope, match=r"_discount.*default_factory"):
        queue.send("q", order)


Hidden = Annotated[
    str,
    pydantic.PlainSerializer(lambda text: "enc:" + text[::-1]),
    pydantic.AfterValidator(lambda text: text[4:][::-1] if text.startswith("enc:") else text),
]


@dataclass
class Login:
    password: Hidden
    since: date = field(default=NINE.date())


@pytest.mark.parametrize("mode", ["raise", "warn"])
@pytest.mark.parametrize(
    ("kind", "value", "path"),
    [(Hidden, "c4n4ry", "data"), (list[Hidden], ["c4n4ry"], "data[0]"), (Login, Login("c4n4ry"), "data.password")],
)
def test_4_20_home_made_encryption_is_refused(mode, kind, value, path):
    with pytest.raises(InvalidEnvelope, match="Encrypted") as refusal:
        receiver(App(check_arguments=mode), kind, []).message(value)
    assert f"at {path} stored as plain text" in str(refusal.value)
    assert "c4n4ry" not in str(refusal.value)


def test_4_20_other_serializers_stay():
    shouted = Annotated[str, pydantic.PlainSerializer(str.upper)]
    assert receiver(App(), shouted, []).message("a").payload["data"] == "a"
    model = pydantic.create_model("Model", password=(Hidden, ...))
    assert receiver(App(), model, []).message(model(password="ab")).payload["data"] == {"password": "enc:ba"}


Tags = Annotated[
    list[str],
    pydantic.BeforeValidator(lambda tags: tags.split(",") if isinstance(tags, str) else tags),
    pydantic.PlainSerializer(",".join),
]
Size = Enum("Size", {"BIG": "big"}, type=str)
SizeByName = Annotated[
    Size,
    pydantic.BeforeValidator(lambda size: Size.__members__.get(size, size)),
    pydantic.PlainSerializer(lambda size: size.name),
]
Opening = pydantic.create_model("Opening", at=(time, ...), code=(Hidden, ...))


@only_sqlite
@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (Tags, ["a", "b"]),
        (dict[str, Tags], {"tags": ["a", "b"]}),
        (SizeByName, Size.BIG),
        (time, NINE.timetz()),
        (time, time(9, tzinfo=ZoneInfo("UTC"))),
        (list[Opening], [Opening(at=NINE.timetz(), code="ab")]),
    ],
)
def test_4_20_joined_lists_named_members_and_zoned_times_arrive(queue, kind, value):
    assert described(arrival(queue, kind, value)) == described(value)


@pytest.mark.parametrize(
    ("kind", "value", "text"),
    [
        (tuple[Tags, Hidden], (["a", "b"], "c"), r"data\[1\] stored as plain text.*If it is no secret"),
        (str | bytes, b"abc", "this bytes would arrive as str"),
        (bytes | str, "abc", "this str would arrive as bytes"),
        (bytes | dict, PNG, "this bytes would arrive as dict"),
        (bytes, memoryview(PNG), "Convert a memoryview"),
    ],
)
def test_4_20_a_refusal_says_what_is_wrong(kind, value, text):
    with pytest.raises(InvalidEnvelope, match=text):
        receiver(App(), kind, []).message(value)


class Refund(pydantic.BaseModel):
    order: int


class TolerantRefund(Refund, extra="ignore"):
    pass


class NewRefund(Refund):
    cents: int | None = None


class RenamedRefund(Refund):
    amount: int

    @pydantic.model_validator(mode="before")
    @classmethod
    def from_old_name(cls, data):
        return {"order": data["order"], "amount": data["cents"]}


class TolerantRenamedRefund(RenamedRefund, extra="ignore"):
    pass


class AliasedRefund(Refund):
    amount: int = pydantic.Field(validation_alias=pydantic.AliasChoices("amount", "cents"))


def old_row(base, **config):
    return pydantic.with_config(config)(base("OldRow", {"order": int}))


OldRecord = make_dataclass("OldRecord", [("order", int)])
NewRecord = make_dataclass("NewRecord", [("order", int), ("cents", int | None, None)])


@pytest.mark.parametrize("is_handler", [False, True])
@pytest.mark.parametrize(
    ("old", "value", "state"),
    [
        (Refund, NewRefund(order=7, cents=5), "pending"),
        (Refund, NewRefund(order=7, cents=None), "pending"),
        (Refund, NewRefund(order=7), "done"),
        (TolerantRefund, NewRefund(order=7, cents=5), "done"),
        (RenamedRefund, NewRefund(order=7, cents=5), "pending"),
        (TolerantRenamedRefund, NewRefund(order=7, cents=5), "done"),
        (AliasedRefund, NewRefund(order=7, cents=5), "done"),
        (old_row(TypedDict), NewRefund(order=7, cents=5), "pending"),
        (old_row(TypedDict, extra="ignore"), NewRefund(order=7, cents=5), "done"),
        (old_row(typing.TypedDict, extra="ignore"), NewRefund(order=7, cents=5), "done"),
        (OldRecord, NewRecord(7, 5), "pending"),
        (OldRecord, NewRecord(7), "done"),
    ],
)
def test_4_21_a_task_with_a_new_field_is_left_to_newer_workers(queue, is_handler, old, value, state):
    def handle(payload: old): ...

    app = App()
    if is_handler:
        app.handler("default")(handle)
        queue.send("default", value)
    else:
        receiver(app, list[old], [])
        queue.send(receiver(App(), list[type(value)], []).message([value]))
    run_claimable(queue, app)
    assert (sent(queue)[0].state, sent(queue)[0].attempts) == (state, int(state == "done"))


def test_4_21_a_nested_typed_dict_can_ignore_a_field_without_its_parent(queue):
    def release(customer):
        def ship(order: TypedDict("Order", {"id": int, "customer": customer})):
            return order

        app = App()
        return app, app.task(ship, name="ship")

    class Customer(pydantic.BaseModel):
        id: int
        fax: str

    _, ship = release(Customer)
    task_id = queue.send(ship.message({"id": 1, "customer": Customer(id=2, fax="3")})).task_id
    after, _ = release(pydantic.with_config({"extra": "ignore"})(TypedDict("Customer", {"id": int})))
    run_claimable(queue, after)
    assert queue.task(task_id).result == {"id": 1, "customer": {"id": 2}}


def test_4_19_a_list_that_a_serializer_encrypts_is_refused():
    def decrypt(value):
        return base64.b64decode(value).decode().split() if isinstance(value, str) else value

    encrypt = pydantic.PlainSerializer(lambda codes: base64.b64encode(" ".join(codes).encode()).decode())

    @App().task
    def restore(codes: Annotated[list[str], pydantic.BeforeValidator(decrypt), encrypt]):
        pass

    with pytest.raises(InvalidEnvelope, match="Encrypted"):
        restore.message(["backup-code-1"])


def test_4_21_a_removed_field_is_predicted_and_gets_its_remedy(queue, caplog):
    def release(kind):
        def flow(task, refund: kind):
            task.sleep(0)

        app = App()
        return app, app.task(flow, name="flow", steps=True)

    before, flow = release(NewRefund)
    task_id = queue.send(flow.message(NewRefund(order=7, cents=5))).task_id
    Worker(queue, before).step()
    after, _ = release(Refund)
    (prediction,) = rehearse(queue, after)
    assert prediction.outcome == FAILS
    assert prediction.reason.endswith("'cents' in the argument 'refund' of 'flow', so it would wait until it expires")
    Worker(queue, after).step()
    (concern,) = [each for each in queue.overview().attention if each.kind == "function_unknown"]
    for advice in (caplog.text, concern.sentence, queue.explain(task_id).next):
        assert "was removed" in advice
        assert 'extra="ignore"' in advice


class Tagged(Refund):
    @pydantic.model_serializer(mode="wrap")
    def with_tag(self, dump):
        return dump(self) | {"kind": "refund"}


@only_sqlite
def test_4_21_a_key_that_a_serializer_adds_is_not_a_new_field(queue):
    assert arrival(queue, Tagged, Tagged(order=7)) == Tagged(order=7)


@only_sqlite
def test_4_21_a_task_with_an_unknown_zone_is_left_to_other_workers(queue):
    app = App()
    message = receiver(app, datetime, []).message(NINE)
    queue.send(Message(message.to, message.payload, details={"fields": {"data": {"zone": "../Mars"}}}))
    run_claimable(queue, app)
    assert (sent(queue)[0].state, sent(queue)[0].attempts) == ("pending", 0)


@pytest.mark.parametrize(
    "details", [[], {"zone": 1}, {"items": []}, {"fields": {"a": None}}, {"unset": [[]]}, {"x": 1}]
)
def test_2_8_invalid_details_are_refused(queue, details):
    with pytest.raises(InvalidEnvelope, match="details must be"):
        queue.send(Message("q", {}, details=details))


def test_2_11_details_and_order_are_no_part_of_a_messages_identity(queue):
    function = receiver(App(), Patch, []).using(message_id="m")
    other = Patch(**dict(PATCH) | {"prices": dict(sorted(PATCH.prices.items())), "Name": None})
    assert [queue.send(function.message(patch)).duplicate for patch in (PATCH, other)] == [False, True]
    claim = queue.claim("w")
    for result in ({"z": 1, "a": 2}, {"a": 2, "z": 1}):
        queue.finish(claim, result)
    assert list(sent(queue)[0].result) == ["z", "a"]


@pytest.fixture(params=["database", pytest.param("service", marks=pytest.mark.slow)])
def client(request, queue, database_url, monkeypatch):
    """The queue, directly and through the service."""
    if request.param == "database":
        yield queue
        return
    monkeypatch.setenv("RECOVERY_TOKEN", queue.create_token("shop", sends_to=["default"], works_on=["default"]))
    with ApiInThread(database_url) as api, Queue.open(api.url) as remote:
        yield remote


def test_4_20_a_handlers_payload_has_its_details(queue):
    app, arrived = App(), []

    @app.handler("whole")
    def whole(payload: Patch):
        arrived.append(payload)

    @app.handler("nested")
    def nested(payload: TypedDict("Outer", {"patch": Patch})):
        arrived.append(payload["patch"])

    queue.send("whole", PATCH)
    queue.send("nested", {"patch": PATCH})
    run_claimable(queue, app)
    assert list(map(described, arrived)) == [described(PATCH)] * 2


def test_4_20_details_survive_a_hook_and_a_retry(queue):
    app, arrived = App(), []

    @app.task
    def fail(patch: Patch):
        arrived.append(patch)
        raise Permanent("no")

    fail.on_abandoned(lambda task: arrived.append(task.payload["patch"]))
    task_id = queue.send(fail.message(PATCH)).task_id
    run_claimable(queue, app)
    queue.retry(task_id)
    run_claimable(queue, app)
    assert list(map(described, arrived)) == [described(PATCH)] * 4


def test_4_20_details_survive_a_schedule(queue):
    app, arrived = App(), []
    message = receiver(app, Patch, arrived).message(PATCH)
    for _ in range(2):
        queue.add_schedule("nightly", "0 3 * * *", message)
    queue.run_schedule("nightly")
    run_claimable(queue, app)
    assert list(map(described, arrived)) == [described(PATCH)]


def test_4_20_details_survive_chunks_and_calls(queue, client):
    app, arrived = App(), []

    @app.task
    def job(kept: Patch, changed: Patch, page: int = 0):
        arrived.append((kept, changed))
        return [NextChunk(page=1, changed=Patch(Name="Ann", at=NINE)), NextChunk(page=2), None][page]

    @app.task(steps=True)
    def flow(task, patch: Patch):
        task.once(int)
        task.call(job.message(patch, patch))
        arrived.append(patch)

    task_id = client.send(flow.message(PATCH)).task_id
    Worker(client, app).run(drain=True)
    assert queue.task(task_id).state == "done"
    later = (PATCH, Patch(Name="Ann", at=NINE))
    assert described(arrived) == described([(PATCH, PATCH), later, later, PATCH])


def test_4_42_a_batch_keeps_the_details_of_each_task(queue):
    app, calls = App(), []

    @app.task(batch=10)
    def update(patches: list[Patch], defaults: Patch):
        calls.append((patches, defaults))

    lists = [[PATCH, PATCH], [Patch(Name="Ann")], [Patch(), PATCH]]
    queue.send_all([update.message(patches, Patch()) for patches in lists])
    queue.send(update.message([PATCH], Patch(Name=None)))
    run_claimable(queue, app)
    joined = [patch for patches in lists for patch in patches]
    assert described(calls) == described([(joined, Patch()), ([PATCH], Patch(Name=None))])


@pytest.mark.slow
@only_sqlite
def test_4_20_details_survive_a_backup_and_a_move(queue, command, tmp_path):
    app, arrived = App(), []
    queue.send(receiver(app, Patch, arrived).message(PATCH))
    queue.close()
    urls = [f"sqlite:///{tmp_path}/{name}.db" for name in ("backup", "moved")]
    assert command.run("backup", tmp_path / "backup.db").code == 0
    moved = command.run("move", "--to", urls[1])
    assert moved.code == 0, moved.err
    for url in urls:
        with Queue.open(url, clock=queue.settings.clock) as copy:
            run_claimable(copy, app)
    assert list(map(described, arrived)) == [described(PATCH)] * 2
