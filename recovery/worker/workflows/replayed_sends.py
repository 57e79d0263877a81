"""Gives each message that a workflow sends between its steps the same id in every replay (clause 11.39)."""

from __future__ import annotations

from collections.abc import Iterator
from functools import cached_property
from itertools import count

from recovery.model.encoding.canonical import SEND_PREFIX, content_hash, origin_of
from recovery.model.inputs.new_messages import NewMessage, with_own_id
from recovery.model.messages import FUNCTION_KEY, Claim
from recovery.queue import Queue


class ReplayedSends:
    """The messages that one run of a workflow sends between its steps. Any thread may send."""

    def __init__(self, queue: Queue, claim: Claim) -> None:
        self._queue = queue
        self._claim = claim
        self._counts: dict[str, Iterator[int]] = {}

    def with_stable_id(self, message: NewMessage, step_before: str) -> NewMessage:
        """Return a message with an id that makes it a duplicate if an earlier run has sent it after the same step."""
        # A task function can move to another queue while the request is open.
        queue = None if f'"{FUNCTION_KEY}":' in message.payload else message.queue
        target = ascii([step_before, queue, message.key, message.tenant])
        content = content_hash(message.canonical_payload())
        number = next(self._counts.setdefault(f"{target} {content}", count()))

        def with_id(payload_hash: str) -> NewMessage:
            identity = content_hash(f"{self._origin} {target} {payload_hash} {number}")
            return with_own_id(message, SEND_PREFIX + identity[:32])

        # An earlier run may have encrypted with another of the keys. A hash of the plain values would let anyone who
        # sees the id test guesses of them.
        others = (with_id(other) for other in message.payload_hashes or () if other != content)
        return next((other for other in others if self._queue.task(other.task_id)), None) or with_id(content)

    @cached_property
    def _origin(self) -> str:
        claim = self._claim
        is_retry = claim.task_id != claim.idempotency_key
        origin = self._queue.runtime.origin_of_retry(claim.task_id) if is_retry else None
        return origin or origin_of(claim.task_id, claim.received_at)
