"""Any JSON value comes back as it was, and its identity is that of its canonical JSON. On SQLite, which is quicker."""

from __future__ import annotations

import hashlib
import itertools
import json

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from recovery import InvalidEnvelope
from tests.plugins.databases import only_sqlite
from tests.plugins.queues import AUTH, envelope

TEXTS = st.text(st.characters(codec="utf-8"), max_size=8)
NUMBERS = st.integers() | st.floats(allow_nan=False, allow_infinity=False) | st.sampled_from([2**1000, -0.0, 1e22])
VALUES = st.recursive(
    st.none() | st.booleans() | NUMBERS | TEXTS,
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(TEXTS, inner, max_size=4),
    max_leaves=12,
)
in_one_database = settings(
    max_examples=100,
    deadline=None,
    database=None,
    derandomize=True,
    suppress_health_check=[HealthCheck.function_scoped_fixture],
)


def canonical(value):
    """Canonical JSON, as clause 2.9 defines it."""
    return json.dumps(value, sort_keys=True, separators=(",", ":"), ensure_ascii=False)


@pytest.mark.slow
@only_sqlite
def test_2_3_2_9_and_2_11_any_payload(backend, queue):
    """The worker gets what was sent; ids and fingerprints can be computed by anybody from the contract alone."""
    numbers = itertools.count()

    @in_one_database
    @given(payload=st.dictionaries(TEXTS, VALUES, max_size=4), result=VALUES)
    def check(payload, result):
        message = envelope(f"m-{next(numbers)}", payload=payload)
        fields = {"sender": "agent-a", "message_id": message.message_id, "kind": "task", "payload": payload}
        fields |= {"deadline": 2000.0, "hops": 0, "max_attempts": 3}
        task_id = queue.receive(message, AUTH).task_id
        claim = queue.claim("w")
        assert (claim.task_id, canonical(claim.payload)) == (task_id, canonical(payload))
        queue.finish(claim, result)
        task = queue.task(task_id)
        assert (canonical(task.payload), canonical(task.result)) == (canonical(payload), canonical(result))
        assert task.fingerprint == f"v1:{hashlib.sha256(canonical(fields).encode()).hexdigest()}"
        delivery = queue.claim_reply("d")
        reply = {"kind": "result", "result": result, "status": "done", "task_id": task_id}
        in_order = json.dumps(reply, separators=(",", ":"), ensure_ascii=False)
        assert (delivery.payload, queue.settle(delivery, delivered=True)) == (in_order, "sent")

    check()


@pytest.mark.slow
@only_sqlite
def test_2_2_any_message_id(backend, queue):
    """A message id is either refused, or found again under the same bytes."""

    @in_one_database
    @given(message_id=st.text(max_size=70))
    def check(message_id):
        is_key = message_id.isprintable() and 0 < len(message_id.encode(errors="replace")) <= 128
        try:
            task_id = queue.receive(envelope(message_id), AUTH).task_id
        except InvalidEnvelope as error:
            assert error.field == "message_id"
            assert not is_key or message_id.startswith("recovery:")
        else:
            assert queue.task(task_id).message_id == message_id

    check()
