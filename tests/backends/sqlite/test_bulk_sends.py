"""On SQLite, many messages are inserted without RETURNING, and each task still belongs to its message (clause 2.10)."""

import sqlalchemy as sa

import recovery
from recovery import Message
from tests.plugins.databases import only_sqlite


def messages(*numbers):
    return [Message("default", {"n": number}, message_id=str(number)) for number in numbers]


def test_2_10_bulk_sends_and_then_single_ones_create_a_task_for_each_new_message(tmp_path):
    """The prefix gives this test statements that the process has not compiled yet."""
    url = f"sqlite:///{tmp_path}/shop.db"
    recovery.migrate(url, table_prefix="bulk_first_")
    with recovery.Queue.open(url, table_prefix="bulk_first_", principal="shop") as queue:
        batches = [(1, 2), (3, 1, 4), (4, 2), (5, 6), (7,), (8,), (8,), (9,)]
        duplicates = [[ack.duplicate for ack in queue.send_all(messages(*numbers))] for numbers in batches]
        claims = queue.claim_batch("worker", 20)
    assert duplicates == [[0, 0], [0, 1, 0], [1, 1], [0, 0], [0], [0], [1], [0]]
    assert [claim.payload["n"] for claim in claims] == list(range(1, 10))


@only_sqlite
def test_2_10_a_bulk_send_ignores_another_that_its_connection_makes_meanwhile(open_queue, plain_engine):
    queue = open_queue(principal="shop")
    unsent = messages(3)
    with plain_engine.begin() as connection:

        @sa.event.listens_for(connection, "before_cursor_execute")
        def send_another(_connection, _cursor, statement, *_):
            if statement.startswith("INSERT INTO inbox") and unsent:
                queue.on(connection).send(unsent.pop())

        acks = queue.on(connection).send_all(messages(1, 2))
    assert [ack.duplicate for ack in acks] == [False, False]
    assert [claim.payload["n"] for claim in queue.claim_batch("worker", 20)] == [3, 1, 2]
