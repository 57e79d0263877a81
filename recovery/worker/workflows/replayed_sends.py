"""Gives each message that a workflow sends between its steps the same id in every replay (clause 11.39)."""

from __future__ import annotations

import json
import threading
from collections import Counter
from collections.abc import Sequence
from functools import cached_property
from itertools import cycle, product
from typing import Any

from recovery.model.encoding.canonical import SEND_PREFIX, canonical_json, content_hash, origin_of
from recovery.model.encoding.details import Details
from recovery.model.inputs.new_messages import NewMessage, with_own_id
from recovery.model.messages import FUNCTION_KEY, Claim
from recovery.queue import Queue


class ReplayedSends:
    """The messages that one run of a workflow sends between its steps. Any thread may send."""

    def __init__(self, queue: Queue, claim: Claim) -> None:
        self._queue = queue
        self._claim = claim
        self._lock = threading.Lock()
        self._counts: Counter[tuple[str, str, str]] = Counter()
        self._is_replaying = True
        """Whether the latest step, if there is one, was a stored one."""
        self._has_new_message = False
        self.has_probable_repeat = False
        """Whether this run has sent a new message where an earlier run has passed too."""

    def notice_new_message(self) -> None:
        """Record that a send since the latest step was no duplicate."""
        self._has_new_message = True

    def notice_step(self, *, is_stored: bool) -> None:
        """Record that the handler has reached its next step."""
        if self._has_new_message and self._is_replaying and is_stored:
            self.has_probable_repeat = True
        self._has_new_message = False
        self._is_replaying = is_stored

    def with_stable_id(self, message: NewMessage, places: Sequence[str]) -> NewMessage:
        """Return a message with an id that makes it a duplicate if an earlier run has sent it at one of these places.

        Each earlier message stands for one send of this run. A new message belongs to the first place.
        """
        # A task function can move to another queue while the request is open.
        queue = None if f'"{FUNCTION_KEY}":' in message.payload else message.queue
        target = ascii([queue, message.key, message.tenant])
        content = content_hash(_identifying_payload(message))
        # An earlier run may have encrypted with another of the keys. A hash of the plain values would let anyone who
        # sees the id test guesses of them.
        choices = list(product(places, dict.fromkeys([content, *(message.payload_hashes or ())])))

        def with_id(place: str, payload_hash: str) -> NewMessage:
            identity = f"{self._origin} {place} {target} {payload_hash} {self._counts[place, target, content]}"
            return with_own_id(message, SEND_PREFIX + content_hash(identity)[:32])

        with self._lock:
            stored = (each for each in choices if len(choices) > 1 and self._queue.task(with_id(*each).task_id))
            place, payload_hash = next(stored, choices[0])
            chosen = with_id(place, payload_hash)
            self._counts[place, target, content] += 1
        return chosen

    @cached_property
    def _origin(self) -> str:
        claim = self._claim
        if claim.task_id != claim.idempotency_key:
            return self._queue.runtime.origin_of_retry(claim.task_id)
        return origin_of(claim.task_id, claim.received_at)


def _identifying_payload(message: NewMessage) -> str:
    """Return a payload without the fields that its sender has not set, because a deploy may add such fields."""
    if message.details is None or message.payload_hashes:
        return message.canonical_payload()
    return canonical_json(_without_unset(json.loads(message.payload), json.loads(message.details)))


def _without_unset(plain: Any, details: Details) -> Any:
    if type(plain) is list:
        return list(map(_without_unset, plain, cycle(details.get("items") or [{}])))
    if type(plain) is not dict:
        return plain
    members = details.get("fields", {})
    unset = details.get("unset", ())
    return {key: _without_unset(value, members.get(key, {})) for key, value in plain.items() if key not in unset}
