"""A queue that nobody closes gives up its connections once nothing refers to it (clause 9.2)."""

import asyncio

import pytest
import sqlalchemy as sa

from recovery import AsyncQueue, Queue, Receiver


@pytest.fixture
def open_connections(no_garbage_collection):
    """The connections that pools have opened and not closed."""
    connections = set()
    listeners = {
        "connect": lambda driver, _: connections.add(driver),
        "close": lambda driver, _: connections.discard(driver),
    }
    for event, listener in listeners.items():
        sa.event.listen(sa.Pool, event, listener)
    yield connections
    for event, listener in listeners.items():
        sa.event.remove(sa.Pool, event, listener)


USES = {
    "send": lambda url: Queue.open(url, principal="shop").send("mail", {}),
    "lazy": lambda url: Queue.open(url, principal="shop", lazy=True).send("mail", {}),
    "read": lambda url: Queue.open(url).tasks(),
    "async": lambda url: asyncio.run(AsyncQueue.open(url, principal="shop").send("mail", {})),
    "receiver": lambda url: Receiver.open(url).effect_count(),
}


@pytest.mark.parametrize("use", USES)
def test_9_2_dropped_queues_do_not_pile_up_connections(database_url, open_connections, use):
    for _ in range(6):
        USES[use](database_url)
    assert len(open_connections) <= 2


def test_9_2_the_engine_of_a_dropped_queue_still_works(database_url):
    with Queue.open(database_url).engine.connect() as connection:
        Queue.open(database_url).close()
        assert connection.scalar(sa.text("SELECT 1")) == 1
        connection.invalidate()
