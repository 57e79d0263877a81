"""Encode events and `wait_for` steps (section 18 of the contract).

Both are stored as tasks that no worker runs. An event is `done` as soon as it is stored. A `wait_for` step becomes
`done` when its event arrives.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from recovery.errors import InvalidEnvelope
from recovery.model.encoding import canonical
from recovery.model.inputs.new_messages import Limits, NewMessage, message_from
from recovery.model.messages import AWAITED_KEY, EVENT_PREFIX, QUESTION_ATTEMPTS, Payload
from recovery.model.validation import checked_names, checked_text


def event_message(name: str, payload: Payload | None, to: str, sender: str | None, settings: Limits) -> NewMessage:
    """Validate and encode an event. Raises InvalidEnvelope, or Misconfigured if there is no sender."""
    name = checked_text(name, "name")
    event = message_from(sender, to, {} if payload is None else payload, settings, message_id="event", reply_to=None)
    message_id = _message_id(event.queue, name)
    ids: dict[str, Any] = {"message_id": message_id, "task_id": canonical.task_id(event.sender, message_id)}
    return replace(event, **ids, title=name, result="null")


def wait_payload(names: str | Sequence[str], sender: str) -> dict[str, Any]:
    """Build the payload of a step that waits for one event, or for the first of several. Raises InvalidEnvelope."""
    if not isinstance(names, str | list | tuple):
        raise InvalidEnvelope("name must be a string, or a list of strings.", field="name")
    listed = checked_names([names] if isinstance(names, str) else names, "name")
    return {AWAITED_KEY: list(listed), "sender": checked_text(sender, "sender")}


def wait_content(payload: dict[str, Any]) -> str:
    """Return a fingerprint such as `HASH:paid`, by which a replay recognizes the step `wait_for("paid")`."""
    target = " or ".join(payload[AWAITED_KEY])
    return f"{canonical.content_hash(canonical.canonical_json(payload))}:{target}"


def awaited_ids(message: NewMessage, queue: str | None = None) -> list[str]:
    """Return the ids of the events that a `wait_for` step awaits. Events are stored as tasks, so these are task ids.

    Return an empty list if `message` does not represent a `wait_for` step.
    """
    if message.max_attempts != QUESTION_ATTEMPTS:
        return []
    payload = json.loads(message.payload)
    ids = (_message_id(queue or message.queue, name) for name in payload.get(AWAITED_KEY, ()))
    return [canonical.task_id(payload["sender"], message_id) for message_id in ids]


def arrival(name: str, payload: str) -> str:
    """Build the JSON result of a `wait_for` step from the event's name and its canonical JSON payload."""
    return f'{{"name":{canonical.canonical_json(name)},"payload":{payload}}}'


def _message_id(queue: str, name: str) -> str:
    return EVENT_PREFIX + canonical.content_hash(canonical.canonical_json([queue, name]))
