"""`ReceiptRepository`, the public API that makes each reply take effect once."""

from __future__ import annotations

import inspect
from typing import Any

import sqlalchemy as sa

from recovery.errors import Misconfigured, SchemaMismatch
from recovery.model.messages import Receipt
from recovery.repositories.async_base import AsyncRepositoryBase, awaited
from recovery.repositories.base_classes import MethodsBase, RepositoryBase
from recovery.repositories.sql.delivery.effects import Apply, EffectSql
from recovery.storage import backends
from recovery.storage.backends.base import translate
from recovery.storage.callers.execution_options import set_plain_options


class ReceiptMethods(MethodsBase):
    """The methods of `ReceiptRepository`, which a `Receiver` has too."""

    def accept(
        self, reply_id: str, payload: str, apply: Apply | None = None, *, consumer: str | None = None
    ) -> Receipt:
        """Store a reply, and call `apply(connection, reply_id, payload)`. If `apply` raises, nothing is stored.

        The callback `apply` must write through its connection argument, and must not commit. For a duplicate reply, it
        is not called, and the result has `duplicate=True`.

        To use your own session instead, omit `apply`. Then act on the reply unless it is a duplicate, and commit.

        Each `consumer` has its own receipts. The default is the principal, or else "default".

        Raises PayloadCollision if the consumer has accepted the id with a different payload. Without `consumer`, it is
        also raised if only another consumer has accepted the id, because that may be a former name of this one.
        """
        apply = _wrap_schema_errors(apply)
        units = self._units
        by_index = apply is None and units.combines_statements()
        return units.write(
            lambda unit: EffectSql(unit).accept(reply_id, payload, apply, consumer),
            repeatable=True,
            by_index=by_index,
            at_any_level=True,
        )

    def seen(self, reply_id: str, *, consumer: str | None = None) -> bool:
        """Return whether a consumer has accepted this id. `consumer` and its PayloadCollision are as in `accept`."""
        return self._units.read(lambda unit: EffectSql(unit).seen(reply_id, consumer), by_index=True)

    def effect_count(self) -> int:
        """Return how many distinct ids any consumer has accepted, not counting those whose receipts were deleted."""
        return self._units.read(lambda unit: EffectSql(unit).effect_count())


class ReceiptRepository(ReceiptMethods, RepositoryBase):
    """Stores the receipts of replies and events in your transaction, so that each takes effect once."""


class AsyncReceiptRepository(AsyncRepositoryBase):
    """The asyncio version of `ReceiptRepository`. Its `apply` callback is a plain function, and gets a `Connection`."""

    _sync_class = ReceiptRepository

    accept = awaited(ReceiptMethods.accept)
    seen = awaited(ReceiptMethods.seen)
    effect_count = awaited(ReceiptMethods.effect_count)


def check_apply(apply: object) -> None:
    """Raise Misconfigured unless the callback for replies is a synchronous function or None."""
    if apply is not None and (not callable(apply) or inspect.iscoroutinefunction(apply)):
        raise Misconfigured("apply must be a synchronous function. It runs on the connection of the receipt.")


def _wrap_schema_errors(apply: Apply | None) -> Apply | None:
    """Wrap the application's reply callback, to give a clear error if its SQL uses a missing table or column.

    The error names the callback, so that the user does not look for the problem in this library's tables.
    """
    check_apply(apply)
    if apply is None:
        return None

    def call(connection: sa.Connection, reply_id: str, payload: str) -> Any:
        try:
            return apply(connection, reply_id, payload)
        except sa.exc.DBAPIError as error:
            # Otherwise the error would be mistaken for a missing library table, which `recovery migrate` creates.
            if isinstance(translate(backends.backend_of(connection), error, "work"), SchemaMismatch):
                raise SchemaMismatch("`apply` uses a table or column that does not exist. Create it.") from error
            raise
        finally:
            set_plain_options(connection)  # `apply` may have streamed rows.

    return call
