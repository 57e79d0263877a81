"""Store the receipt of a reply in the same transaction as its effect, so that each reply takes effect once."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from typing import Final

import sqlalchemy as sa

from recovery.errors import InvalidEnvelope, Misconfigured, PayloadCollision, StatementFailed
from recovery.model.encoding.canonical import content_hash
from recovery.model.messages import Receipt
from recovery.model.validation import checked_text, is_storable, is_text_key
from recovery.repositories.sql.common import Sql
from recovery.storage.clock import NOW

Apply = Callable[[sa.Connection, str, str], object]
"""The receiver's callback `apply(connection, reply_id, payload)`, which runs in the receipt's transaction."""
STORED: Final = "stored"
REPLY_BYTES_MAX: Final = 64 * 1024 * 1024 + 4096


class EffectSql(Sql):
    """Stores a receipt for each incoming reply, so that the application processes each reply only once."""

    def accept(self, reply_id: str, payload: str, apply: Apply | None = None) -> Receipt:
        """Store the receipt of a reply, and run the application's callback for it. For a duplicate, do nothing."""
        checked_text(reply_id, "reply_id")
        _check_payload(payload)
        receipts = self.tables.receipts
        row = {"reply_id": reply_id, "content_hash": content_hash(payload), "payload": payload}
        insert = self.backend.insert_new(receipts, "reply_id").values(**row, received_at=NOW)
        if self.execute(insert.returning(receipts.c.reply_id)).first() is None:
            self._check_same(reply_id, row["content_hash"])
            return Receipt(STORED, reply_id, duplicate=True)
        if self.unit.has_one_snapshot:
            self._check_same(reply_id, row["content_hash"])  # It raises if the snapshot shows a receipt that is gone.
        if apply is not None:
            _refuse_awaitable(apply(self.connection, reply_id, payload))
            self._check_same(reply_id, row["content_hash"])  # The receipt is gone if `apply` has rolled back.
        return Receipt(STORED, reply_id, duplicate=False)

    def _check_same(self, reply_id: str, content_hash: str) -> None:
        receipts = self.tables.receipts
        # Lock the row, because the response to a duplicate must be durable too. PostgreSQL waits for a synchronous
        # standby only if the transaction locked or wrote a row.
        stored = sa.select(receipts.c.content_hash).where(receipts.c.reply_id == reply_id)
        with self.unit.preferring_indexes():
            stored_hash = self.connection.execute(stored.with_for_update(read=True, key_share=True)).scalar()
        if stored_hash is None:
            raise StatementFailed("The receipt is gone, perhaps because `apply` rolled back. Deliver the reply again.")
        if stored_hash != content_hash:
            raise PayloadCollision(reply_id, "A reply never changes, so check where this one came from.")

    def seen(self, reply_id: str) -> bool:
        """Return whether a receipt is stored for this reply."""
        receipts = self.tables.receipts
        stored = sa.select(receipts.c.reply_id).where(receipts.c.reply_id == reply_id)
        return is_text_key(reply_id) and self.connection.execute(stored).first() is not None

    def effect_count(self) -> int:
        """Return the number of stored receipts. Each receipt records that one reply was accepted."""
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
