"""Store the service's incoming webhooks, and record the HTTP requests ("deliveries") that they accept or refuse."""

from __future__ import annotations

import json
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final

import sqlalchemy as sa

from recovery.errors import InvalidEnvelope, PayloadCollision, Unauthorized
from recovery.model.access.templates import text_key_of
from recovery.model.access.webhooks import (
    LIMITS,
    Event,
    RefusedDelivery,
    Webhook,
    checked_webhook,
    default_secret,
    limits_of,
    payload_of,
    task_key,
    task_options,
)
from recovery.model.encoding.canonical import content_hash, task_id
from recovery.model.inputs.new_messages import STORED, message_from
from recovery.model.messages import Ack
from recovery.model.validation import KEY_BYTES_MAX, checked_text, safe_text
from recovery.model.workflows.events import event_message
from recovery.repositories.sql.access.buckets import RateSql
from recovery.repositories.sql.access.tokens import TokenSql
from recovery.repositories.sql.common import Sql
from recovery.repositories.sql.messages.keys import SEPARATOR, KeySql
from recovery.repositories.sql.messages.storing import MessageSql
from recovery.repositories.sql.rows import Row
from recovery.repositories.sql.workflows.emitting import EventSql
from recovery.short_ids import short_id
from recovery.storage.backends.sql import is_any
from recovery.storage.clock import NOW, NOW_ONCE

OPTIONS: Final = ("kind", "to", "events", "fields", "prompt", "rate", "title")
BINDING_OPTIONS: Final = ("key", "emit")
"""The webhook options whose names are appended to the stored kind, as in `github+key`."""
REFUSAL_SECONDS: Final = 259_200.0
"""The retention period for refused deliveries. It is 3 days, which is how long GitHub allows redelivery."""
REFUSALS_MAX: Final = 1_000
"""The maximum number of refusals stored per webhook, so that a flood of deliveries cannot fill the database."""
REPLAYS_SHARE: Final = 0.5
"""The fraction of `REFUSALS_MAX` above which suspected replays are no longer recorded.

This stops an attacker who replays deliveries from crowding out other refusals.
"""


class WebhookRow(Row):
    """A stored webhook, without its secret. `options` is a JSON object."""

    name: str
    options: str


class SecretWebhookRow(WebhookRow):
    """A stored webhook, including its secret."""

    secret: str


class WebhookSql(Sql):
    """Manages webhooks, and stores the deliveries (incoming HTTP requests) that they receive."""

    # Every method that stores a delivery or a refusal locks the webhook's row first.

    def create(self, webhook: Webhook, *, replaces: bool) -> Webhook:
        """Store a webhook, and return it with its secret."""
        webhook = checked_webhook(webhook)
        name = webhook.name
        self.backend.lock_principals(self.connection)
        if any(access.name == name for access in TokenSql(self.unit).all()):
            raise InvalidEnvelope(f"A token has the name {name!r}. Give the webhook another name.", field="name")
        existing = self.find(name)
        if existing is not None and not replaces:
            sentence = f"There is already a webhook {name!r}. Choose another name, or use the replace option."
            raise InvalidEnvelope(sentence, field="name")
        if webhook.secret is None:
            webhook = checked_webhook(replace(webhook, secret=default_secret(webhook.kind, existing)))
        options = _encoded_options(webhook)
        self.replace_row(self.tables.webhooks, "name", {"name": name, "secret": webhook.secret, "options": options})
        return webhook

    def find(self, name: str) -> Webhook | None:
        """Return the webhook with this name, including its secret, or None if there is none."""
        webhooks = self.tables.webhooks
        row = self.fetch_first(SecretWebhookRow, sa.select(webhooks).where(webhooks.c.name == name))
        return None if row is None else _webhook(row, secret=row.secret)

    def all(self) -> list[Webhook]:
        """Return all incoming webhooks, sorted by name and without their secrets.

        Each includes the HTTP requests that it recently refused.
        """
        webhooks = self.tables.webhooks
        refusals = self.refusals()
        rows = self.fetch(WebhookRow, sa.select(webhooks.c.name, webhooks.c.options).order_by(webhooks.c.name))
        return [_webhook(row, refused=tuple(refusals.get(row.name, ()))) for row in rows]

    def remove(self, name: str) -> bool:
        """Delete a webhook and its record of refused deliveries. Return whether the webhook existed."""
        existed = self._lock(checked_text(name, "name"))
        for table in (self.tables.webhooks, self.tables.webhook_refusals):
            self.execute(sa.delete(table).where(table.c.name == name))
        return existed

    def receive(self, webhook: Webhook, event: Event) -> Ack:
        """Store an incoming webhook delivery as a task or an event."""
        self._lock_key(webhook, event)
        if not self._lock(webhook.name):
            raise Unauthorized("This webhook was removed.")
        digest = content_hash(f"{webhook.name}/{event.digest}")
        # Duplicates do not count against the rate limit, so that replayed deliveries cannot exhaust it.
        if (first := self._id_by_digest(digest)) is None:
            ack = self._store_task(webhook, event, digest) if webhook.emit is None else self._emit(webhook, event)
        else:
            ack = Ack(STORED, first, duplicate=True)
        if first in (None, task_id(webhook.name, event.delivery_id)):
            refusals = self.tables.webhook_refusals
            is_delivery = (refusals.c.name == webhook.name) & (refusals.c.delivery_id == event.delivery_id)
            self.execute(sa.delete(refusals).where(is_delivery))
        else:
            reason = (
                f"Its body equals that of task {short_id(ack.task_id)}, so it counts as a replay. "
                "So would a redelivery: if it is a new event, send its task yourself."
            )
            self.note_refusal(webhook.name, event.delivery_id, reason, unless_stored=True, share=REPLAYS_SHARE)
        return ack

    def _lock_key(self, webhook: Webhook, event: Event) -> None:
        """Lock the key of a delivery's task. Waiting for it with the webhook locked would block all deliveries."""
        with suppress(InvalidEnvelope):  # A body without a key is refused later, unless it is a duplicate.
            if (key := task_key(webhook, event)) is not None:
                keys = KeySql(self.unit)
                keys.forget_free(keys.lock([f"{webhook.to}{SEPARATOR}{key}"]))

    def _store_task(self, webhook: Webhook, event: Event, digest: str) -> Ack:
        options = task_options(webhook, event)
        self._use_rate(webhook)
        payload = payload_of(webhook, event)
        message = message_from(
            webhook.name, webhook.to, payload, self.settings.for_webhooks(), message_id=event.delivery_id, **options
        )
        (ack,) = MessageSql(self.unit).receive_within_limits([message])
        if not ack.duplicate:
            self._store_digest(digest, ack.task_id)
        return ack

    def _emit(self, webhook: Webhook, event: Event) -> Ack:
        """Turn an incoming HTTP request into an event that workflows can wait for.

        If the event already exists, report a duplicate.
        """
        assert webhook.emit is not None
        name = text_key_of(webhook.emit, event.body, "emit")
        message = event_message(
            name, payload_of(webhook, event), webhook.to, webhook.name, self.settings.for_webhooks()
        )
        try:
            ack = EventSql(self.unit).emit(message)
        except PayloadCollision:
            # The delivery is a duplicate even if its content differs. Refusing it would only make the sender retry it.
            return Ack(STORED, message.task_id, duplicate=True)
        if not ack.duplicate:
            self._use_rate(webhook)  # If the rate limit is exceeded, the event is rolled back.
            self._store_digest(_emitter_digest(webhook.name, event.delivery_id), ack.task_id)
        return ack

    def _use_rate(self, webhook: Webhook) -> None:
        webhooks = self.tables.webhooks
        if webhook.rate is not None:
            RateSql(self.unit).use(webhooks, webhooks.c.name == webhook.name, webhook.rate, 1)

    def _store_digest(self, digest: str, stored_id: str) -> None:
        inbox = self.tables.inbox
        number = self.execute(sa.select(inbox.c.number).where(inbox.c.task_id == stored_id)).scalar_one()
        row = {"number": number, "digest": digest, "task_id": stored_id}
        self.replace_row(self.tables.webhook_digests, "number", row)

    def _id_by_digest(self, digest: str) -> str | None:
        """Given the hash of an incoming HTTP request, return the id of the task or event that it created, or None."""
        digests = self.tables.webhook_digests
        inbox = self.tables.inbox
        task_ids = sa.select(digests.c.task_id).where(digests.c.digest == digest).scalar_subquery()
        return self.execute(sa.select(inbox.c.task_id).where(is_any(inbox.c.task_id, task_ids))).scalar()

    def _is_stored(self, name: str, delivery_id: str) -> bool:
        """Return whether the webhook has already accepted an HTTP request with this id."""
        inbox = self.tables.inbox
        task = self.execute(sa.select(inbox.c.number).where(inbox.c.task_id == task_id(name, delivery_id))).first()
        return task is not None or self._id_by_digest(_emitter_digest(name, delivery_id)) is not None

    def note_refusal(self, name: str, delivery_id: str, reason: str, *, unless_stored: bool, share: float = 1) -> None:
        """Record why an incoming webhook refused a correctly signed HTTP request, for an operator to see.

        The number of records is capped. `unless_stored=True` skips duplicates of an accepted HTTP request.
        """
        refusals = self.tables.webhook_refusals
        delivery_id = safe_text(delivery_id, KEY_BYTES_MAX)
        if not self._lock(name) or (unless_stored and self._is_stored(name, delivery_id)):
            return
        is_own = refusals.c.name == name
        self.execute(sa.delete(refusals).where(is_own, ~self._is_recent() | (refusals.c.delivery_id == delivery_id)))
        # `share` is the fraction of `REFUSALS_MAX` that this kind of refusal may fill.
        if self.execute(sa.select(sa.func.count()).where(is_own)).scalar_one() < share * REFUSALS_MAX:
            row = {"name": name, "delivery_id": delivery_id, "reason": safe_text(reason), "refused_at": NOW}
            self.execute(sa.insert(refusals).values(row))

    def note_possible_replay(self, name: str, delivery_id: str, reason: str) -> None:
        """Record that an incoming webhook refused an HTTP request whose timestamp suggests a replay attack.

        Do nothing if this `delivery_id` was already accepted or recently refused.
        """
        # A replay must not change an existing record or extend its lifetime.
        refusals = self.tables.webhook_refusals
        is_delivery = (refusals.c.name == name) & (refusals.c.delivery_id == safe_text(delivery_id, KEY_BYTES_MAX))
        if (
            self._lock(name)
            and not self.execute(sa.select(refusals.c.name).where(is_delivery, self._is_recent())).first()
        ):
            self.note_refusal(name, delivery_id, reason, unless_stored=True, share=REPLAYS_SHARE)

    def refusals(self) -> dict[str, list[RefusedDelivery]]:
        """Return the incoming HTTP requests that each webhook recently refused, keyed by webhook name, newest first."""
        refusals = self.tables.webhook_refusals
        order = (refusals.c.name, refusals.c.refused_at.desc(), refusals.c.delivery_id)
        by_name: dict[str, list[RefusedDelivery]] = {}
        for row in self.execute(sa.select(refusals).where(self._is_recent()).order_by(*order)):
            by_name.setdefault(row.name, []).append(RefusedDelivery(row.delivery_id, row.reason, row.refused_at))
        return by_name

    def _is_recent(self) -> sa.ColumnElement[bool]:
        return self.tables.webhook_refusals.c.refused_at > NOW_ONCE - REFUSAL_SECONDS

    def _lock(self, name: str) -> bool:
        column = self.tables.webhooks.c.name
        return self.execute(sa.select(column).where(column == name).with_for_update()).first() is not None


def _emitter_digest(name: str, delivery_id: str) -> str:
    """Hash the id of an incoming HTTP request, so that the event it emitted can be looked up later."""
    # A task needs no such hash, because its id is derived from the delivery id.
    return content_hash(f"{name}/emitted/{delivery_id}")


def _encoded_options(webhook: Webhook) -> str:
    binding = {name: value for name in BINDING_OPTIONS if (value := getattr(webhook, name)) is not None}
    options = {name: getattr(webhook, name) for name in OPTIONS} | limits_of(webhook) | binding
    return json.dumps(options | {"kind": "+".join([webhook.kind, *binding])})


def _webhook(row: WebhookRow, **more: Any) -> Webhook:
    stored = json.loads(row.options)
    options: dict[str, Any] = {name: stored.get(name) for name in OPTIONS}
    options.update(events=tuple(stored["events"]), fields=tuple(stored["fields"]))
    options |= {name: stored.get(name) for name in (*LIMITS, *BINDING_OPTIONS)}
    options["kind"] = "+".join(part for part in stored["kind"].split("+") if part not in BINDING_OPTIONS)
    return Webhook(row.name, **options, **more)
