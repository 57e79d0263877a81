"""The service passes on every argument and every field (6.10)."""

import dis
import inspect
from dataclasses import fields, replace

import pytest

from recovery import AuthContext, Envelope, Message, Queue, Settings
from recovery.model.filters import CRITERIA
from recovery.model.options import OPTIONS, STORED_OPTIONS
from recovery.remote import RemoteQueue
from recovery.storage.settings import SettingsArguments
from tests.plugins.commands import on_sqlite

SAMPLES = {
    "keep": 60.0,
    "traceparent": f"00-{1:032}-{2:016}-01",
    "run_at": 1500.0,
    "deadline": 5000.0,
    "if_open": "skip",
    "tenant": "acme",
}
SAMPLES["aliases"] = ("old_name",)
SAMPLES["carried"] = {"request_id": "r-1"}
"""A value for each option that does not take just any text or small number."""


def parameters(method):
    return [(one.name, one.kind, one.default) for one in inspect.signature(method).parameters.values()]


def names(method):
    return set(inspect.signature(method).parameters) - {"self"}


def test_6_10_the_remote_queue_takes_and_uses_every_argument():
    for name, method in inspect.getmembers(RemoteQueue, inspect.isfunction):
        if not name.startswith("_") and method is not getattr(Queue, name):
            assert parameters(method) == parameters(getattr(Queue, name)), name
            method = inspect.unwrap(method)  # Without the warning of a deprecated method.
            used = {*method.__code__.co_cellvars}
            for step in dis.get_instructions(method):
                if "LOAD_FAST" in step.opname:
                    used |= {step.argval} if isinstance(step.argval, str) else set(step.argval)
            assert names(method) <= used, name


def test_every_way_in_has_the_same_options_and_filters():
    """A field that is not declared as an option or a criterion would be dropped on the way to the service."""
    options = {*OPTIONS, "payload", "reply_to"}
    filled_in = {"carried", "details", "payload_hashes", "aliases"}
    assert names(Queue.send) == options - filled_in | {"to", "message_id", "parent"}
    assert {field.name for field in fields(Message)} == options | {"to", "message_id"}
    assert {field.name for field in fields(Envelope)} == options | {"queue", "message_id", "sender", "hops", "kind"}
    assert names(Queue.tasks) == {*CRITERIA, "newest", "limit", "after"}


@pytest.mark.slow
def test_6_10_every_option_arrives(remote, open_queue):
    """By `send` and by `then`, and a retry keeps it. The same message sent to the database is a duplicate."""
    queue = open_queue(principal="shop", allowed_sources={"shop"})
    for name, spec in OPTIONS.items():
        if name == "details":  # A `Task` does not show them. test_equal_arguments.py follows them.
            continue
        if name == "payload_hashes":  # They are not stored. test_new_keys.py follows them.
            continue
        option = {name: SAMPLES.get(name, "sample" if spec.rule.schema.get("type") == "string" else 7)}
        option |= {"key": "its own"} if name == "if_open" else {}
        task_id = remote.send(Message("default", {}, message_id=name, **option)).task_id
        assert queue.receive(Envelope(name, "shop", {}, **option), AuthContext("shop")).duplicate
        assert remote.cancel(task_id)
        retried = remote.task(remote.retry(task_id).task_id)
        assert name not in STORED_OPTIONS or getattr(retried, name) == option[name]
        if name == "budget_usd":  # Only the first message of a request has one.
            continue
        remote.send("code", {})
        claim = remote.claim("w", ["code"])
        remote.finish(claim, 1, then=[Message("default", {}, **option)])
        queue.finish(claim, 1, then=[Message("default", {}, **option)])  # Refused unless it is the same.


@on_sqlite
def test_6_10_every_field_comes_back(remote, api):
    queue = api.queue
    task_id = remote.send("code", {"n": 1}, priority=3).task_id
    direct = queue.claim("http:shop/w", ["code"])
    queue.release(direct)
    claim = remote.claim("w", ["code"])
    assert remote.renew(claim) == claim == replace(direct, fence=2)
    assert remote.queues() == queue.queues()
    remote.fail(claim, "no", retryable=False)
    remote.retry(task_id)
    assert remote.explain(task_id) == queue.explain(task_id)
    assert remote.tasks() == queue.tasks()
    assert "priority 3" in str(remote.explain(task_id))


def test_open_declares_every_setting():
    assert set(SettingsArguments.__annotations__) == set(inspect.signature(Settings).parameters)
