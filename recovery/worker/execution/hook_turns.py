"""Decides whether hook tasks or other tasks get a worker's next free slot (clause 4.40)."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from recovery.model.exchange import HOOK_QUEUE_SUFFIX, STARTS_BETWEEN_HOOKS, Exchange, Exchanged
from recovery.model.validation import BATCH_MAX

TURN_SECONDS_MAX: Final = 5.0


@dataclass
class _Turn:
    """Whose turn it is in one hook queue and the queue that shares its slots."""

    is_hooks_turn: bool = True
    kept_until: float = -math.inf
    """After a slow task, the hooks get every free slot until this time. Otherwise each would wait for a task."""
    may_be_kept: bool = True
    """False until another task has started since the hooks last kept their turn."""
    starts_since_hook: int = 0


class HookTurns:
    """Taking turns costs extra queries, so a worker does it only at a poll, and for as long as hook tasks wait."""

    def __init__(self, queues: Iterable[str]) -> None:
        self._turns = {queue: _Turn() for queue in queues if queue.endswith(HOOK_QUEUE_SUFFIX)}
        self.waiting: set[str] = set()
        """The hook queues that may have claimable tasks."""

    def poll(self) -> None:
        """Make the next claim look at every hook queue."""
        self.waiting = set(self._turns)

    def head_starts(self, now: float) -> dict[str, int]:
        """Return the value for `Exchange.hook_turns`."""
        turns = {queue: self._turns[queue] for queue in self.waiting}
        return {queue: BATCH_MAX if now < turn.kept_until else int(turn.is_hooks_turn) for queue, turn in turns.items()}

    def starts_since_hook(self) -> dict[str, int]:
        """Return the value for `Exchange.starts_since_hook`."""
        return {queue: self._turns[queue].starts_since_hook for queue in self.waiting}

    def notice_end(self, queue: str, ran_seconds: float, now: float) -> None:
        """After a task, give its queue's hooks priority for as long as that task ran, up to a limit."""
        if self._turns and (turn := self._turns.get(queue + HOOK_QUEUE_SUFFIX)) is not None and turn.may_be_kept:
            turn.kept_until = now + min(ran_seconds, TURN_SECONDS_MAX)
            turn.may_be_kept = False

    def notice(self, exchange: Exchange, answer: Exchanged) -> None:
        """Give the turn to the side that got fewer tasks in an exchange."""
        if not self._turns:
            return
        claimed = Counter(claim.queue for claim in answer.claims)
        for demand in exchange.demands:
            hook_queues = self._turns.keys() & demand.queues
            others = sum(claimed[queue] for queue in demand.queues if queue not in hook_queues)
            for queue in hook_queues:
                turn = self._turns[queue]
                turn.may_be_kept |= others > 0
                starts = turn.starts_since_hook + others - STARTS_BETWEEN_HOOKS * claimed[queue]
                turn.starts_since_hook = max(0, min(starts, STARTS_BETWEEN_HOOKS)) if queue in self.waiting else 0
                if claimed[queue] != others:
                    turn.is_hooks_turn = claimed[queue] < others
            self.waiting -= hook_queues
            self.waiting |= {queue for queue in hook_queues if claimed[queue] or queue in answer.waiting_hooks}
