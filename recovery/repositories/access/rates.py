"""The rate of a token or a webhook: a leaky bucket in its row, which all services of a database share."""

from __future__ import annotations

import math

import sqlalchemy as sa

from recovery.errors import InvalidEnvelope, RateLimited
from recovery.model.access.rates import parse_rate
from recovery.repositories.base import Repository
from recovery.repositories.rows import Row
from recovery.storage.clock import NOW


class RateRow(Row):
    """How many messages counted against a rate, and when."""

    rate_used: float | None
    rate_used_at: float | None


class RateRepository(Repository):
    """For tables with the columns `rate_used` and `rate_used_at`."""

    def use(self, table: sa.Table, is_it: sa.ColumnElement[bool], rate: str, count: int) -> None:
        """Count messages. Raises RateLimited, or InvalidEnvelope for so many that waiting would not help."""
        allowed, seconds = parse_rate(rate)
        if count > allowed:
            sentence = f"The rate is {rate}, so at most {allowed} messages can be sent at once. Send smaller batches."
            raise InvalidEnvelope(sentence, field="rate", limit=allowed)
        bucket = sa.select(table.c.rate_used, table.c.rate_used_at).where(is_it)
        row = self.fetch_first(RateRow, bucket.with_for_update())
        now = self.execute(sa.select(NOW)).scalar_one()
        used: float = count
        if row is not None and row.rate_used is not None and row.rate_used_at is not None:
            # With `abs`, a clock that was set back does not stop the sender until it has caught up.
            used += max(0.0, row.rate_used - abs(now - row.rate_used_at) * allowed / seconds)
        if (wait_seconds := round((used - allowed) * seconds / allowed, 9)) > 0:
            raise RateLimited(rate, math.ceil(wait_seconds))
        self.execute(sa.update(table).where(is_it).values(rate_used=used, rate_used_at=now))
