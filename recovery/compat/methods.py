"""Deprecated queue methods of the first release. Each one emits a warning that names its replacement."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, TypeVar

from recovery.compat.deprecation import deprecated, warn
from recovery.compat.settings import Kind
from recovery.errors import Fenced, InvalidEnvelope
from recovery.model.encoding.canonical import REPLY_PREFIX
from recovery.model.messages import Delivery, Settlement, Verdict
from recovery.model.validation import BATCH_MAX, checked_int
from recovery.repositories import AsyncOutboxRepository, OutboxRepository
from recovery.repositories.argument_checks import limited
from recovery.repositories.async_base import awaited
from recovery.repositories.sql.delivery.replies import ReplySql
from recovery.repositories.sql.unit import Unit
from recovery.repositories.sql.unit_runner import UnitRunner
from recovery.storage.callers.savepoints import Savepoints
from recovery.storage.transactions import Transactions, Work

R = TypeVar("R")


class FormerRun:
    """A mixin that adds the deprecated `run` method to `Receiver` and to the queue."""

    @deprecated("Write `with queue.engine.begin() as connection`, and use queue.on(connection) in it.")
    def run(self: Any, work: Work[R], kind: Kind) -> R:
        runner: Transactions | Savepoints = getattr(self, "_runner", None) or self._transactions
        return runner.write(work, repeatable=kind.repeat, by_index=False) if kind.write else runner.read(work)


class FormerQuiet:
    """A mixin that adds the deprecated `queue.quiet` property, which emits a warning and is always None."""

    @property
    def quiet(self) -> None:
        warn("quiet", "It is always None. Use has_open() to see whether a queue has work.")


class FormerMethods(FormerRun, FormerQuiet):
    """A mixin that adds the deprecated methods to the queue classes. Each method runs in one transaction."""

    @deprecated("Use claim_reply().")
    def claim_reply_batch(self: Any, owner: str, limit: int, *, settle: bool = True) -> list[Delivery]:
        units: UnitRunner = self._units
        checked_int(limit, "limit", 1, BATCH_MAX)
        return units.write(lambda unit: ReplySql(unit).claim_batch(owner, limit))

    @deprecated("Use settle().")
    def settle_batch(self: Any, items: Iterable[Settlement]) -> list[Verdict]:
        units: UnitRunner = self._units
        settlements = list(limited(items, "items"))
        if any(type(item) is not Settlement for item in settlements):
            raise InvalidEnvelope("Each item must be a Settlement.", field="items")

        def settle(unit: Unit) -> list[Verdict]:
            outbox = ReplySql(unit)
            # Lock all replies at once, so that two batches in opposite orders do not deadlock.
            outbox.lock(_reply_id(item).removeprefix(REPLY_PREFIX) for item in settlements)
            return [_settle(outbox, item) for item in settlements]

        return units.write(settle)


def attach_to_repositories() -> None:
    """Add the deprecated batch methods to the repositories of replies."""
    for name in ("claim_reply_batch", "settle_batch"):
        setattr(OutboxRepository, name, getattr(FormerMethods, name))
        setattr(AsyncOutboxRepository, name, awaited(getattr(FormerMethods, name)))


def _reply_id(item: Settlement) -> str:
    return str(getattr(item.delivery, "reply_id", ""))


def _settle(outbox: ReplySql, item: Settlement) -> Verdict:
    try:
        state = outbox.deliveries.settle(
            item.delivery, delivered=item.delivered, error=item.error, permanent=item.permanent
        )
    except (Fenced, InvalidEnvelope) as error:
        return Verdict(_reply_id(item), None, error)
    return Verdict(_reply_id(item), state)
