"""Rate limits for tokens and webhooks.

Each limit is a leaky bucket. Its state is stored in the token's or webhook's row, so all services that use the same
database share it.
"""

from __future__ import annotations

import math

import sqlalchemy as sa

from recovery.errors import InvalidEnvelope, RateLimited
from recovery.model.access.rates import parse_rate
from recovery.repositories.sql.common import Sql
from recovery.repositories.sql.rows import Row
from recovery.storage.clock import NOW


class RateRow(Row):
    """The stored usage of a rate limit: how many messages count against it, and when that was last updated."""

    rate_used: float | None
    rate_used_at: float | None


class RateSql(Sql):
    """Enforces rate limits on the rows of any table that has the columns `rate_used` and `rate_used_at`."""

    def use(self, table: sa.Table, condition: sa.ColumnElement[bool], rate: str, count: int) -> None:
        """Count new messages against the rate limit of one token or webhook.

        Raises RateLimited if the sender has to wait. Raises InvalidEnvelope if the batch alone is larger than the
        limit.
        """
        allowed, seconds = parse_rate(rate)
        if count > allowed:
            sentence = (
                f"The rate limit is {rate}, so at most {allowed} messages can be sent at once. Send smaller batches."
            )
            raise InvalidEnvelope(sentence, field="rate", limit=allowed)
        bucket = sa.select(table.c.rate_used, table.c.rate_used_at).where(condition)
        row = self.fetch_first(RateRow, bucket.with_for_update())
        now = self.execute(sa.select(NOW)).scalar_one()
        used: float = count
        if row is not None and row.rate_used is not None and row.rate_used_at is not None:
            # Without `abs`, setting the clock back would block the sender until the clock caught up.
            used += max(0.0, row.rate_used - abs(now - row.rate_used_at) * allowed / seconds)
        if (wait_seconds := round((used - allowed) * seconds / allowed, 9)) > 0:
            raise RateLimited(rate, math.ceil(wait_seconds))
        self.execute(sa.update(table).where(condition).values(rate_used=used, rate_used_at=now))
