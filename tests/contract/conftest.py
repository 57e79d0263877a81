"""Fixtures of the contract tests."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import pytest
import sqlalchemy as sa

from recovery import Claim, Delivery
from tests.plugins.queues import AUTH, envelope


@pytest.fixture
def claimed(queue) -> Callable[..., Claim]:
    """Sends a message and claims its task, whatever else is waiting."""

    def claim(message_id: str = "m-1", **changes: object) -> Claim:
        queue.receive(envelope(message_id, queue=f"only {message_id}", **changes), AUTH)
        got = queue.claim("w", (f"only {message_id}",))
        assert isinstance(got, Claim)
        return got

    return claim


@pytest.fixture
def delivering(queue) -> Callable[..., Delivery]:
    """Ends a task and claims its reply."""

    def claim(message_id: str = "m-1", **changes: object) -> Delivery:
        queue.cancel(queue.receive(envelope(message_id, **changes), AUTH).task_id)
        got = queue.claim_reply("d")
        assert isinstance(got, Delivery)
        return got

    return claim


@pytest.fixture
def statements() -> Iterator[list[str]]:
    """Records each SQL statement. It listens to all engines, because a repository may not use the queue's engine."""
    recorded = []

    def record(_connection, _cursor, statement, *_):
        recorded.append(statement)

    sa.event.listen(sa.Engine, "before_cursor_execute", record)
    yield recorded
    sa.event.remove(sa.Engine, "before_cursor_execute", record)
