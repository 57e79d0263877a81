"""Store the receipt of a reply in the same transaction as its effect, so that each reply takes effect once."""

from __future__ import annotations

import inspect
import json
from collections.abc import Callable
from typing import Any, Final

import sqlalchemy as sa

from recovery.errors import InvalidEnvelope, Misconfigured, PayloadCollision, StatementFailed
from recovery.model.encoding.canonical import REPLY_PREFIX, canonical_json, content_hash
from recovery.model.messages import Receipt
from recovery.model.validation import checked_text, is_storable, is_text_key
from recovery.repositories.sql.common import Sql
from recovery.storage.clock import NOW

Apply = Callable[[sa.Connection, str, str], object]
"""The receiver's callback `apply(connection, reply_id, payload)`, which runs in the receipt's transaction."""
STORED: Final = "stored"
REPLY_BYTES_MAX: Final = 64 * 1024 * 1024 + 4096
DEFAULT_CONSUMER: Final = "default"
"""The consumer of a program that has no principal."""
RECEIPT_GONE: Final = "The receipt is gone, perhaps because `apply` rolled back. Deliver the reply again."


class EffectSql(Sql):
    """Stores a receipt for each incoming reply or event, so that each consumer processes it only once.

    All consumers of an id share one row.
    """

    def accept(self, reply_id: str, payload: str, apply: Apply | None, consumer: str | None) -> Receipt:
        """Store a consumer's receipt, and run the application's callback for it. For a duplicate, do nothing."""
        checked_text(reply_id, "reply_id")
        _check_payload(payload)
        payload_hash = content_hash(payload)
        is_first = self._insert(reply_id, payload, payload_hash, consumer)
        if not is_first and not self._add_consumer(reply_id, payload_hash, consumer):
            return Receipt(STORED, reply_id, duplicate=True)
        if self.unit.has_one_snapshot:  # The snapshot may show a receipt that is gone.
            self._check_stored(reply_id, payload_hash, consumer)
        if apply is not None:
            _refuse_awaitable(apply(self.connection, reply_id, payload))
            self._check_stored(reply_id, payload_hash, consumer)  # The receipt is gone if `apply` has rolled back.
        return Receipt(STORED, reply_id, duplicate=False)

    def _insert(self, reply_id: str, payload: str, payload_hash: str, consumer: str | None) -> bool:
        """Store the first receipt of an id. Return False if the id has one already."""
        receipts = self.tables.receipts
        consumers = canonical_json({self._name(consumer): payload_hash})
        insert = self.backend.insert_new(receipts, "reply_id").values(
            reply_id=reply_id,
            content_hash=payload_hash,
            payload=payload,
            received_at=NOW,
            consumers=None if reply_id.startswith(REPLY_PREFIX) else consumers,  # A reply has only one recipient.
        )
        return self.execute(insert.returning(receipts.c.reply_id)).first() is not None

    def _add_consumer(self, reply_id: str, payload_hash: str, consumer: str | None) -> bool:
        """Add a consumer's receipt to the row of an id. Return False if it has that receipt already."""
        if self._has_receipt(self._lock_row(reply_id), payload_hash, consumer):
            return False
        row = self._lock_row(reply_id, to_update=True)
        if self._has_receipt(row, payload_hash, consumer):  # Another thread of this consumer was faster.
            return False
        receipts = self.tables.receipts
        consumers = canonical_json(json.loads(row.consumers) | {self._name(consumer): payload_hash})
        update = sa.update(receipts).where(receipts.c.reply_id == reply_id)
        with self.unit.preferring_indexes():
            self.execute(update.values(consumers=consumers, received_at=NOW))
        return True

    def _check_stored(self, reply_id: str, payload_hash: str, consumer: str | None) -> None:
        if not self._has_receipt(self._lock_row(reply_id), payload_hash, consumer):
            raise StatementFailed(RECEIPT_GONE)

    def _select(self, reply_id: str) -> sa.Select[Any]:
        receipts = self.tables.receipts
        columns = (receipts.c.reply_id, receipts.c.content_hash, receipts.c.consumers)
        return sa.select(*columns).where(receipts.c.reply_id == reply_id)

    def _lock_row(self, reply_id: str, *, to_update: bool = False) -> sa.Row[Any]:
        # A duplicate takes a shared lock, because its response must be durable too. PostgreSQL waits for a synchronous
        # standby only if the transaction locked or wrote a row.
        locking = self._select(reply_id).with_for_update(read=not to_update, key_share=True)
        with self.unit.preferring_indexes():
            row = self.connection.execute(locking).first()
        if row is None:
            raise StatementFailed(RECEIPT_GONE)
        return row

    def _has_receipt(self, row: sa.Row[Any], payload_hash: str, consumer: str | None) -> bool:
        """Return whether a consumer has accepted this payload. Raises PayloadCollision if it has accepted another."""
        accepted_hash = self._accepted_hash(row, consumer)
        if accepted_hash not in (None, payload_hash):
            raise PayloadCollision(row.reply_id, "A reply never changes, so check where this one came from.")
        return accepted_hash is not None

    def _accepted_hash(self, row: sa.Row[Any], consumer: str | None) -> str | None:
        """Return the hash of the payload that a consumer has accepted under an id, or None if it has no receipt."""
        if row.consumers is None:
            return str(row.content_hash)
        hashes: dict[str, str] = json.loads(row.consumers)
        name = self._name(consumer)
        if consumer is None and name not in hashes:
            raise PayloadCollision(
                row.reply_id,
                "If that is a former name of this service, pass it as consumer=. If this is another service, which "
                f"must apply the event too, pass consumer={name!r}.",
                problem=f"for the consumer {', '.join(map(repr, hashes))}, but not for {name!r}",
            )
        return hashes.get(name)

    def _name(self, consumer: str | None) -> str:
        if consumer is None:
            return self.settings.principal or DEFAULT_CONSUMER
        return checked_text(consumer, "consumer")

    def seen(self, reply_id: str, consumer: str | None) -> bool:
        """Return whether a consumer has a receipt for this id."""
        self._name(consumer)  # An invalid name is refused, even if the id is unknown.
        row = self.connection.execute(self._select(reply_id)).first() if is_text_key(reply_id) else None
        return row is not None and self._accepted_hash(row, consumer) is not None

    def effect_count(self) -> int:
        """Return the number of ids that any consumer has accepted."""
        return self.connection.execute(sa.select(sa.func.count()).select_from(self.tables.receipts)).scalar_one()


def _check_payload(payload: object) -> None:
    if type(payload) is not str:
        raise InvalidEnvelope("payload must be the text of the reply.", field="payload")
    if len(payload) > REPLY_BYTES_MAX:
        raise InvalidEnvelope(
            f"payload must be at most {REPLY_BYTES_MAX} bytes.", field="payload", limit=REPLY_BYTES_MAX
        )
    if not is_storable(payload):
        raise InvalidEnvelope("payload must not contain NUL or lone surrogates.", field="payload")


def _refuse_awaitable(result: object) -> None:
    if inspect.isawaitable(result):
        if inspect.iscoroutine(result):
            result.close()
        raise Misconfigured("apply must be a synchronous function. It returned an awaitable, so nothing was done.")
