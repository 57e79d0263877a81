"""Divide a worker's free slots between hook tasks and other tasks, so that neither holds up the other (clause 4.40)."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

import sqlalchemy as sa

from recovery.model import states
from recovery.model.exchange import STARTS_BETWEEN_HOOKS, Demand, Exchange
from recovery.model.options import PRIORITY_MAX
from recovery.repositories.sql.common import Sql
from recovery.storage.clock import NOW_ONCE
from recovery.storage.schema import in_state


class HookTurnSql(Sql):
    """Looks at the front of the queues without locking. The claims that follow may therefore get fewer tasks."""

    def shares(self, demand: Demand, exchange: Exchange) -> list[Demand]:
        """Split a demand into one for other tasks and one for hook tasks. Return nothing if no hook task is waiting."""
        hook_turns = exchange.hook_turns
        hook_queues = tuple(queue for queue in demand.queues if queue in hook_turns)
        other_queues = tuple(queue for queue in demand.queues if queue not in hook_turns)
        if not (hook_queues and other_queues and (hooks := self._front(hook_queues, demand.limit))):
            return []
        others = self._front(other_queues, demand.limit)
        head_start = max(hook_turns[queue] for queue in hook_queues)
        # Within a priority, the two sides alternate once the hooks have had their head start.
        line = [(-priority, place, other_queues) for priority, count in others.items() for place in range(count)]
        line += [
            (-priority, place - head_start, hook_queues) for priority, count in hooks.items() for place in range(count)
        ]
        line.sort(key=lambda entry: entry[:2])
        shares = Counter(queues for _, _, queues in line[: demand.limit])
        # Higher priorities must not keep the hooks waiting for ever.
        starts = demand.limit + max(exchange.starts_since_hook.get(queue, 0) for queue in hook_queues)
        if (due := min(hooks.total(), starts // (STARTS_BETWEEN_HOOKS + 1))) > shares[hook_queues]:
            shares = Counter({other_queues: demand.limit - due, hook_queues: due})
        return [Demand(*share) for share in shares.items()]

    def _front(self, queues: Sequence[str], limit: int) -> Counter[int]:
        """Count the next `limit` claimable tasks of each of these queues, by priority."""
        tasks = self.tables.tasks
        # Naming every priority lets the index skip the delayed tasks of each.
        is_claimable = tasks.c.priority.in_(range(PRIORITY_MAX + 1)) & (tasks.c.available_at <= NOW_ONCE)
        front = sa.select(tasks.c.priority).where(in_state(tasks, states.PENDING), is_claimable)
        front = front.order_by(tasks.c.priority.desc()).limit(limit)
        return Counter(
            priority for queue in queues for priority in self.execute(front.where(tasks.c.queue == queue)).scalars()
        )
