"""Section 2 of the contract: what is accepted, how it is identified, and what the sender is told."""

from __future__ import annotations

import hashlib
import json
from datetime import UTC, datetime, timedelta, timezone
from types import SimpleNamespace
from typing import Any

import pytest

from recovery import (
    Ack,
    AuthContext,
    BatchFailed,
    Envelope,
    InvalidEnvelope,
    Misconfigured,
    PayloadCollision,
    RecoveryError,
    Unauthorized,
)
from tests.plugins.queues import AUTH, AUTH_B, also_async, envelope


class Text(str):
    """A subclass of str."""

    __slots__ = ()


class OtherAuth(AuthContext):
    """A subclass of AuthContext."""


class OtherEnvelope(Envelope):
    """A subclass of Envelope."""


def canonical(value: Any) -> str:
    """Canonical JSON, as clause 2.9 defines it."""
    return json.dumps(value, sort_keys=True, separators=(",", ":"), ensure_ascii=False)


def sha256(value: Any) -> str:
    """The lower-case hex SHA-256 of a value's canonical JSON."""
    return hashlib.sha256(canonical(value).encode()).hexdigest()


NOT_TEXT_KEYS = ["", "x" * 129, "é" * 65, "a\0", "a\n", "a\x7f", "a\x85", "\ud800", 7, None, b"a", Text("a")]
TEXT_KEYS = ["x" * 128, "é" * 64, " ", "'; DROP TABLE tasks; --", "{a,b}", '"', "\\", "%s", ":name", "NULL", "🙂"]
NOT_JSON = [
    float("nan"), float("-inf"), 10**400, "\udfff", {"\ud800": 1}, {1: 2}, (1,), b"", {1}, object(), Text("a"),
    {Text("a"): 1}, datetime.now(UTC),
]  # fmt: skip


REFUSED: dict[str, list[Any]] = {
    "message_id": [*NOT_TEXT_KEYS, "recovery:retry:1"],
    "queue": NOT_TEXT_KEYS,
    "payload": [None, [], "text", *({"a": [{"b": value}]} for value in NOT_JSON)],
    "deadline": [float("nan"), float("inf"), 10**11, 10**5000, True, "2000", datetime(2030, 1, 1)],
    "run_at": [float("nan"), 10**11, False, "2000", datetime(2030, 1, 1)],
    "delay": [-0.1, 31_622_400.5, float("nan"), "x", True],
    "reply_to": [name for name in NOT_TEXT_KEYS if name is not None and type(name) is not str],
    "priority": [-1, 10, 1.0, True, "1", None, 2**70],
    "max_attempts": [0, 11, 2.0, True, None],
    "hops": [-1, 2**31, 1.0, False, None],
    "kind": ["result", "", None],
}


@pytest.mark.slow
@pytest.mark.parametrize("field", REFUSED)
def test_2_1_and_2_8_refused_fields(queue, unchanged, field):
    """A field that breaks its rule raises InvalidEnvelope, which names the field, and nothing is stored."""
    for value in REFUSED[field]:
        with unchanged(), pytest.raises(InvalidEnvelope, match=field) as caught:
            queue.receive(envelope(**{field: value}), AUTH)
        assert caught.value.field == field, repr(value)


def test_2_8_the_limit_is_named(queue):
    """The error says which limit was broken, so that the sender need not look it up."""
    for change, limit in (({"priority": 10}, "9"), ({"max_attempts": 0}, "10"), ({"message_id": "x" * 129}, "128")):
        with pytest.raises(InvalidEnvelope, match=limit):
            queue.receive(envelope(**change), AUTH)


def test_2_1_limits_are_accepted(queue):
    """The values at the limits are accepted, and the worker and the reader see them as they were sent."""
    accepted: list[dict[str, Any]] = [
        {"priority": 0, "max_attempts": 1, "hops": 0},
        {"priority": 9, "max_attempts": 10, "hops": 3},
        {"deadline": 1001},
        {"deadline": 10**11 - 0.5},
    ]
    for number, fields in enumerate(accepted):
        task = queue.task(queue.receive(envelope(f"m-{number}", **fields), AUTH).task_id)
        assert {name: getattr(task, name) for name in fields} == fields
    assert queue.receive(envelope("far", hops=2**31 - 1), AUTH).ack == "stored"


def test_2_1_defaults(queue):
    """Without more, a task is in the queue `default`, claimable now for 7 days, and the reply goes to the sender."""
    task = queue.task(queue.receive(Envelope("m-1", "agent-a", {}), AUTH).task_id)
    assert (task.queue, task.priority, task.max_attempts, task.hops) == ("default", 0, 3, 0)
    assert (task.available_at, task.deadline, task.reply_to) == (1000.0, 1000.0 + 604_800, "agent-a")


def test_2_1_expires_in(queue, unchanged):
    """It has bounds, and stands in place of a deadline."""
    with unchanged():
        for wrong in (0, 31_622_400.5, float("nan"), "x", True):
            with pytest.raises(InvalidEnvelope, match="expires_in"):
                queue.receive(envelope(deadline=None, expires_in=wrong), AUTH)


@also_async
def test_2_5_send(queue, open_queue, unchanged):
    """The principal of the queue sends. Without an id of its own, each call makes a new message."""
    with unchanged(), pytest.raises(Misconfigured, match="principal"):
        queue.send("mail", {})
    mine = open_queue(principal="me", allowed_sources=())
    acks = [mine.send("mail", {"n": 1}) for _ in range(2)]
    assert len({ack.task_id for ack in acks}) == 2
    options: dict[str, Any] = {"message_id": "m-1", "priority": 3, "max_attempts": 1, "expires_in": 60, "delay": 5}
    task = queue.task(mine.send("mail", {"n": 1}, **options).task_id)
    assert (task.sender, task.queue, task.priority, task.max_attempts) == ("me", "mail", 3, 1)
    assert (task.available_at, task.deadline) == (1005.0, 1065.0)
    with unchanged():
        assert mine.send("mail", {"n": 1}, **options).duplicate
        with pytest.raises(InvalidEnvelope, match="to "):
            mine.send("", {})
        with pytest.raises(InvalidEnvelope, match="recovery:"):
            mine.send("mail", {}, message_id="recovery:x")


def test_2_8_one_of_a_pair(queue, unchanged):
    """Two fields that say the same are refused."""
    pairs: list[dict[str, Any]] = [{"deadline": 2000.0, "expires_in": 5}, {"delay": 0, "run_at": 1500}]
    with unchanged():
        for pair in pairs:
            with pytest.raises(InvalidEnvelope, match="not both"):
                queue.receive(envelope(**pair), AUTH)


def test_2_11_only_what_was_given_counts(queue):
    """An honest repetition is a duplicate, also later and with a default written out."""
    given = {
        "deadline": None,
        "queue": "default",
        "priority": 0,
        "expires_in": 604_800,
        "delay": 0,
        "reply_to": "agent-a",
    }
    assert not queue.receive(Envelope("m-1", "agent-a", {"n": 1}), AUTH).duplicate
    assert queue.receive(envelope(**given), AUTH).duplicate
    for other in ({"expires_in": 5}, {"delay": 5}, {"run_at": 5}, {"reply_to": None}, {"reply_to": "agent-b"}):
        with pytest.raises(PayloadCollision):
            queue.receive(envelope(**{"deadline": None, **other}), AUTH)


def test_2_11_the_fingerprint_of_the_new_fields(queue):
    """The fields are in it as they were given, and times as doubles."""
    fields = {"expires_in": 60, "run_at": 1500, "reply_to": None, "queue": "mail"}
    task = queue.task(queue.receive(envelope(deadline=None, **fields), AUTH).task_id)
    always = {
        "hops": 0,
        "kind": "task",
        "max_attempts": 3,
        "message_id": "m-1",
        "payload": {"n": 1},
        "sender": "agent-a",
    }
    assert task.fingerprint == f"v1:{sha256({**always, **fields, 'expires_in': 60.0, 'run_at': 1500.0})}"


def test_2_11_a_new_deadline_each_time(queue, clock):
    """Sent again with `deadline=now + 600`, a message is refused, and the error recommends `expires_in`."""
    queue.receive(envelope("m-1", deadline=clock.now + 600), AUTH)
    queue.receive(envelope("m-2", deadline=None, expires_in=600), AUTH)
    clock.advance(5)
    with pytest.raises(PayloadCollision, match="expires_in"):
        queue.receive(envelope("m-1", deadline=clock.now + 600), AUTH)
    assert queue.receive(envelope("m-2", deadline=None, expires_in=600), AUTH).duplicate


@also_async
def test_2_12_when_a_task_can_be_claimed(queue, clock):
    """After its delay, or at its time, but not before it was received. A duplicate changes nothing."""
    times = {"a": {"delay": 30}, "b": {"run_at": 1030}, "c": {"run_at": 1}}
    for name, fields in times.items():
        queue.receive(envelope(name, deadline=None, expires_in=10, **fields), AUTH)
    assert queue.claim("w").message_id == "c"
    clock.advance(29.999)
    assert queue.claim("w") is None
    assert queue.receive(envelope("a", deadline=None, expires_in=10, delay=30), AUTH).duplicate
    clock.advance(0.001)
    assert {(claim.message_id, claim.deadline) for claim in queue.claim_batch("w", 9)} == {("a", 1040.0), ("b", 1040.0)}


def test_2_13_a_deadline_before_the_start(queue):
    """Nobody could ever claim the task, so it has expired."""
    acks = [queue.receive(envelope(f"m-{at}", run_at=at), AUTH) for at in (1999, 2000)]
    assert [queue.task(ack.task_id).state for ack in acks] == ["pending", "expired"]


def test_2_1_a_deadline_may_be_a_datetime(queue):
    """A datetime with a time zone is the same deadline as its seconds since the epoch."""
    moment = datetime(2030, 1, 1, 2, tzinfo=timezone(timedelta(hours=2)))
    seconds = datetime(2030, 1, 1, tzinfo=UTC).timestamp()
    ack = queue.receive(envelope(deadline=moment), AUTH)
    assert queue.task(ack.task_id).deadline == seconds
    assert queue.receive(envelope(deadline=seconds), AUTH).duplicate


def test_2_2_text_keys_are_compared_by_bytes(queue):
    """Case, blanks, Unicode forms and special characters make different message ids and queues."""
    names = [*TEXT_KEYS, "mail", "Mail", "mail ", "é", "e\u0301"]
    acks = [queue.receive(envelope(name, queue=name), AUTH) for name in names]
    assert len({ack.task_id for ack in acks}) == len(names)
    for name, ack in zip(names, acks, strict=True):
        assert [claim.task_id for claim in queue.claim_batch(name, 99, (name,))] == [ack.task_id]
        task = queue.task(ack.task_id)
        assert (task.message_id, task.queue, task.owner) == (name, name, name)


def test_2_2_other_names_are_text_keys(queue, unchanged):
    """Owners of claims and deliveries, and queues of a claim, follow the same rule."""
    with unchanged():
        for name in NOT_TEXT_KEYS:
            for call in (
                lambda name=name: queue.claim(name),
                lambda name=name: queue.claim("w", ("default", name)),
                lambda name=name: queue.claim_reply(name),
            ):
                with pytest.raises(InvalidEnvelope):
                    call()


@also_async
def test_2_3_payloads_come_back_as_they_were(queue):
    """Every JSON value reaches the worker unchanged, with its type."""
    payload: dict[str, Any] = {
        "": None, "a\0b": [True, False], "é🙂": "line\nend\u2028", "numbers": [0, -1, 2**70, 1.0, 1e-300, 0.1 + 0.2],
        "nested": {"b": {"a": []}, "a": {}}, "text": "x" * 10_000,
    }  # fmt: skip
    queue.receive(envelope(payload=payload), AUTH)
    received = queue.claim("w").payload
    assert received == payload
    assert repr(received["numbers"]) == repr(payload["numbers"])


def test_2_3_a_payload_that_contains_itself(queue):
    """A value that contains itself is refused, in a list and in a dict."""
    loop: dict[str, Any] = {"a": []}
    loop["a"].append(loop)
    with pytest.raises(InvalidEnvelope, match="payload"):
        queue.receive(envelope(payload=loop), AUTH)


def nested(levels):
    """A payload with so many levels below the top value."""
    value: Any = 1
    for _ in range(levels):
        value = {"a": value}
    return value


@pytest.mark.parametrize(
    ("largest", "too_large"),
    [
        ({"a": "x" * (1_048_576 - 8)}, {"a": "x" * (1_048_576 - 7)}),
        ({"a": "é" * 524_284}, {"a": "é" * 524_285}),
        (nested(32), nested(33)),
    ],
    ids=["bytes", "bytes of UTF-8", "levels"],
)
def test_2_4_size_limits(open_queue, largest, too_large):
    """The largest payload and result are accepted, and what is one larger is refused."""
    queue = open_queue(json_bytes_max=1_048_576)
    queue.receive(envelope(payload=largest), AUTH)
    claim = queue.claim("w")
    assert claim.payload == largest
    with pytest.raises(InvalidEnvelope, match="payload"):
        queue.receive(envelope("m-2", payload=too_large), AUTH)
    with pytest.raises(InvalidEnvelope, match="result"):
        queue.finish(claim, too_large)
    queue.finish(claim, largest)


@pytest.mark.parametrize(
    "auth",
    [None, "agent-a", SimpleNamespace(principal="agent-a"), OtherAuth("agent-a"), AUTH_B, AuthContext("agent-c")],
    ids=["none", "text", "lookalike", "subclass", "not the sender", "not allowed"],
)
def test_2_6_unauthorized(queue, unchanged, auth):
    """Only the AuthContext of the sender itself, if it is an allowed source, may send."""
    sender = "agent-c" if auth == AuthContext("agent-c") else "agent-a"
    for call in (
        lambda: queue.receive(envelope(sender=sender), auth),
        lambda: queue.receive_all([envelope(sender=sender)], auth),
    ):
        with unchanged(), pytest.raises(Unauthorized):
            call()


def test_2_6_no_source_is_allowed_by_default(open_queue):
    """Without `allowed_sources`, nobody may send."""
    with pytest.raises(Unauthorized):
        open_queue(allowed_sources=()).receive(envelope(), AUTH)


def test_2_8_authority_is_checked_first(queue):
    """Who may not send learns nothing about the rules for fields."""
    with pytest.raises(Unauthorized):
        queue.receive(envelope(priority=99), AUTH_B)


@pytest.mark.parametrize("wrong", [None, {"message_id": "m"}, OtherEnvelope("m", "agent-a", {}, 2000.0)])
def test_2_8_only_an_envelope(queue, unchanged, wrong):
    """Anything but exactly an Envelope is refused."""
    with unchanged(), pytest.raises(InvalidEnvelope):
        queue.receive(wrong, AUTH)


@also_async
def test_2_7_the_ack_tells_the_task_id(queue):
    """`receive` returns `stored`, the task id and whether it was known; the task is pending."""
    ack = queue.receive(envelope("demo-1"), AUTH)
    assert ack == Ack("stored", sha256(["agent-a", "demo-1"]), duplicate=False)
    assert queue.task(ack.task_id).state == "pending"


def test_2_9_task_ids(queue):
    """The task id is the SHA-256 of sender and message id; the first value here is fixed for ever."""
    first = queue.receive(envelope("demo-1"), AUTH).task_id
    assert first == "bd09939f3bdb800b2ac17a92671ec9f53bb9a79f3c6ce81f465ea21257f41836"
    for message_id in ('a"b', "é", "a\\", "🙂"):
        assert queue.receive(envelope(message_id), AUTH).task_id == sha256(["agent-a", message_id])


def test_2_9_senders_have_their_own_ids(queue):
    """Two senders may use the same message id."""
    one = queue.receive(envelope("same"), AUTH)
    two = queue.receive(envelope("same", sender="agent-b", payload={}), AUTH_B)
    assert one.task_id != two.task_id
    assert two.duplicate is False


@also_async
def test_2_10_a_duplicate_stores_nothing(queue, unchanged):
    """The same message again gets the first task id, whatever became of the task."""
    first = queue.receive(envelope(), AUTH)
    for step in (
        lambda: None,
        lambda: queue.claim("w"),
        lambda: queue.cancel(first.task_id),
    ):
        step()
        with unchanged():
            assert queue.receive(envelope(), AUTH) == Ack("stored", first.task_id, duplicate=True)


@pytest.mark.parametrize(
    "change",
    [
        {"payload": {"n": 1.0}}, {"payload": {"n": 1, "m": None}}, {"deadline": 2000.5}, {"max_attempts": 4},
        {"hops": 1}, {"queue": "mail"}, {"priority": 1},
    ],
    ids=str,
)  # fmt: skip
def test_2_10_other_content_is_a_collision(queue, unchanged, change):
    """The same id with any other content is refused, and the first message stays as it was."""
    queue.receive(envelope(), AUTH)
    for call in (
        lambda: queue.receive(envelope(**change), AUTH),
        lambda: queue.receive_all([envelope("new"), envelope(**change)], AUTH),
    ):
        with unchanged(), pytest.raises(PayloadCollision, match="m-1"):
            call()


GOLDEN: list[tuple[dict[str, Any], str]] = [
    ({}, "v1:60ecec7476aaa5006f5a5ebc9dcec28ace5c99882f70fe3f4a1bec6b0f9f3a80"),
    ({"queue": "mail"}, "v1:942d0ef370ac1bb211fea4cd14597a6c3c05c0a9c882bed25cc6f2a122badef4"),
    ({"queue": "mail", "priority": 7}, "v1:985bc530cf397c8b3f06072d5af05c32c6eb94ac207256a18cb75032732c4d5a"),
]


@pytest.mark.parametrize(("change", "golden"), GOLDEN, ids=str)
def test_2_11_fingerprints(queue, change, golden):
    """The fingerprint covers the listed fields, and queue and priority only if they are not the default."""
    listed = {"deadline": 2000.0, "hops": 0, "kind": "task", "max_attempts": 3, "message_id": "m-1"}
    listed |= {"payload": {"n": 1}, "sender": "agent-a", **change}
    task = queue.task(queue.receive(envelope(**change), AUTH).task_id)
    assert (task.fingerprint, f"v1:{sha256(listed)}") == (golden, golden)


def test_2_11_a_text_that_looks_like_the_payloads_member_stays_a_text(queue):
    """The fingerprint is the hash of canonical JSON, whatever the texts in it are."""
    text = '","payload":null,"'
    listed = {"deadline": 2000.0, "hops": 0, "kind": "task", "max_attempts": 3, "sender": "agent-a"}
    change = {"message_id": text, "key": text, "queue": "payload", "payload": {"payload": None}}
    task = queue.task(queue.receive(envelope(**change), AUTH).task_id)
    assert task.fingerprint == f"v1:{sha256(listed | change)}"


def test_2_11_key_order_and_integer_deadlines_do_not_count(queue):
    """The order of keys and `2000` for `2000.0` make no difference."""
    queue.receive(envelope(payload={"a": 1, "b": {"d": 1, "c": 2}}), AUTH)
    assert queue.receive(envelope(payload={"b": {"c": 2, "d": 1}, "a": 1}, deadline=2000), AUTH).duplicate


@pytest.mark.parametrize(
    ("change", "state", "reason"),
    [
        ({"deadline": 1000.0}, "expired", "deadline reached"),
        ({"deadline": -5.0, "hops": 9}, "expired", "deadline reached"),
        ({"deadline": 1000.1, "hops": 4}, "hop_limit", "hop budget reached"),
        ({"deadline": 1000.1, "hops": 3}, "pending", None),
    ],
    ids=str,
)
@also_async
def test_2_13_tasks_that_end_on_receipt(queue, change, state, reason):
    """A passed deadline comes first, then the hops; such a task has its reply and is never claimed."""
    for ack in (queue.receive(envelope(**change), AUTH), *queue.receive_all([envelope("m-2", **change)], AUTH)):
        task = queue.task(ack.task_id)
        assert (task.state, task.reason, task.ended_at) == (state, reason, reason and 1000.0)
    assert [reply.status for reply in queue.replies()] == ([state] * 2 if reason else [])
    assert len(queue.claim_batch("w", 9)) == (0 if reason else 2)


@also_async
def test_2_14_receive_batch_keeps_what_came_before_an_error(queue):
    """`receive_batch` commits one by one; the error has the acks, the index and the cause."""
    queue.receive(envelope("known"), AUTH)
    batch = [envelope("a"), envelope("known"), envelope("b", priority=99), envelope("c")]
    with pytest.raises(BatchFailed) as caught:
        queue.receive_batch(batch, AUTH)
    assert [ack.duplicate for ack in caught.value.acks] == [False, True]
    assert (caught.value.index, type(caught.value.cause)) == (2, InvalidEnvelope)
    assert queue.counts().received == 2


def test_2_14_receive_batch_of_a_generator_that_fails(queue):
    """An error of the caller's own iterator is a BatchFailed too: what came before is stored."""

    def messages():
        yield envelope("a")
        raise OSError("the file ends here")

    with pytest.raises(BatchFailed) as caught:
        queue.receive_batch(messages(), AUTH)
    assert (len(caught.value.acks), caught.value.index, type(caught.value.cause)) == (1, 1, OSError)


@pytest.mark.slow
@also_async
def test_2_14_receive_all_stores_all_or_none(queue, unchanged):
    """One bad message anywhere, and nothing of the batch is stored."""
    queue.receive(envelope("known"), AUTH)
    good = [envelope("a"), envelope("known"), envelope("b"), envelope("a")]
    bad = [envelope("x", priority=99), envelope("known", priority=5), envelope("a", hops=1), envelope("s", sender="z")]
    for wrong in bad:
        for place in (0, 3, 4):
            with unchanged(), pytest.raises(RecoveryError):
                queue.receive_all([*good[:place], wrong, *good[place:]], AUTH)
    acks = queue.receive_all(good, AUTH)
    assert [ack.duplicate for ack in acks] == [False, True, False, True]
    assert acks[0].task_id == acks[3].task_id
    assert queue.receive_all([], AUTH) == []


@pytest.mark.slow
def test_2_14_receive_all_takes_10_000_messages(queue, unchanged):
    """10,000 messages are stored at once and claimed in their order; one more is refused."""
    messages = [envelope(f"m-{number}", payload={}) for number in range(10_001)]
    with unchanged(), pytest.raises(InvalidEnvelope, match="at most 10000"):
        queue.receive_all(messages, AUTH)
    acks = queue.receive_all(messages[:-1], AUTH)
    assert [claim.task_id for claim in queue.claim_batch("w", 10_000)] == [ack.task_id for ack in acks]


def test_2_3_a_huge_key_is_refused_before_it_is_encoded(queue, monkeypatch):
    monkeypatch.delattr("recovery.model.validation.stored_json")
    with pytest.raises(InvalidEnvelope, match="at most 33554432 bytes"):
        queue.receive(envelope(payload={"a": {"k" * 34_000_000: 1}}), AUTH)
