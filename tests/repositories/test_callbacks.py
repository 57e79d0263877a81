"""Code of the caller that runs inside a transaction: the effects of a receiver, and what surrounds `queue.on`."""

from __future__ import annotations

import contextlib

import pytest
import sqlalchemy as sa

from recovery import Busy, Queue, Receiver, StatementFailed, Unavailable, open_engine
from tests.plugins.databases import only_postgresql, only_sqlite
from tests.plugins.queues import AUTH, SETTINGS, envelope


@pytest.fixture
def engine(database_url):
    """An engine with one connection, so that each user of it finds what the one before has left."""
    engine = open_engine(database_url, pool_size=1)
    with engine.begin() as connection:
        connection.exec_driver_sql("CREATE TABLE orders (id TEXT PRIMARY KEY)")
    yield engine
    engine.dispose()


@pytest.fixture
def queue(engine, clock):
    """A queue on that engine."""
    with Queue(engine, **SETTINGS, clock=clock) as opened:
        yield opened


@pytest.fixture
def receiver(engine, clock):
    """A receiver on that engine."""
    with Receiver(engine, clock=clock) as opened:
        yield opened


@pytest.fixture
def orders(engine):
    """Returns the ids in the caller's own table."""

    def ids():
        with engine.connect() as connection:
            return list(connection.execute(sa.text("SELECT id FROM orders ORDER BY id")).scalars())

    return ids


def insert(connection, order_id):
    """Write to the caller's table."""
    connection.execute(sa.text("INSERT INTO orders VALUES (:id)"), {"id": order_id})


ENDINGS = {
    "commit": lambda connection: connection.commit(),
    "roll back": lambda connection: connection.rollback(),
    "close": lambda connection: connection.close(),
    "close the driver's": lambda connection: connection.connection.driver_connection.close(),
    "invalidate": lambda connection: connection.invalidate(),
}


@pytest.mark.parametrize("ending", ENDINGS)
def test_7_13_an_effect_that_ends_the_transaction(receiver, orders, ending):
    """Nothing is stored, neither before nor after, and no receipt is returned. The next call works."""

    def apply(connection, reply_id, payload):
        insert(connection, "before")
        ENDINGS[ending](connection)
        insert(connection, "after")

    with pytest.raises((StatementFailed, Unavailable)):
        receiver.accept("reply:1", "{}", apply)
    assert (receiver.effect_count(), orders()) == (0, [])
    assert not receiver.accept("reply:1", "{}", insert_reply).duplicate
    assert orders() == ["reply:1"]


@only_postgresql
def test_7_13_an_effect_that_sends_rollback(receiver, orders):
    """SQLAlchemy does not notice this, and the driver begins another transaction. No receipt is returned."""

    def apply(connection, reply_id, payload):
        connection.exec_driver_sql("ROLLBACK")
        insert(connection, "after")

    with pytest.raises(StatementFailed):
        receiver.accept("reply:1", "{}", apply)
    assert (receiver.effect_count(), orders()) == (0, [])


def insert_reply(connection, reply_id, payload):
    """The effect of a reply that works."""
    insert(connection, reply_id)


def test_7_13_an_effect_that_catches_an_error(backend, receiver, orders):
    """PostgreSQL has given up the transaction by then, and would answer COMMIT with a silent ROLLBACK."""

    def apply(connection, reply_id, payload):
        insert(connection, reply_id)
        with contextlib.suppress(sa.exc.DBAPIError):
            insert(connection, reply_id)

    if backend == "sqlite":
        assert not receiver.accept("reply:1", "{}", apply).duplicate
    else:
        with pytest.raises(StatementFailed):
            receiver.accept("reply:1", "{}", apply)
    assert receiver.effect_count() == len(orders()) == (backend == "sqlite")


def test_9_4_what_the_database_refuses(queue, engine, orders, refuse):
    """A row that the database refuses undoes that method only, and the caller's transaction goes on."""
    refuse("INSERT", "tasks", "NEW.priority = 7")
    with engine.begin() as connection:
        insert(connection, "before")
        with pytest.raises(StatementFailed):
            queue.on(connection).receive_all([envelope("good"), envelope("bad", priority=7)], AUTH)
        insert(connection, "after")
    assert (orders(), queue.counts().received) == (["after", "before"], 0)


@only_postgresql
def test_9_4_a_transaction_that_has_failed_already(queue, engine):
    """After a statement of the caller's own has failed, no method says that it has stored something."""
    with engine.connect() as connection:
        with contextlib.suppress(sa.exc.DBAPIError):
            connection.exec_driver_sql("SELECT * FROM missing")
        with pytest.raises(StatementFailed):
            queue.on(connection).receive(envelope(), AUTH)
    assert queue.counts().received == 0


@only_sqlite
def test_9_4_sqlite_ends_the_transaction(queue, engine, orders):
    """A trigger may roll back everything. What follows is not stored by itself: it fails."""
    with engine.begin() as connection:
        connection.exec_driver_sql("CREATE TRIGGER t BEFORE INSERT ON inbox BEGIN SELECT RAISE(ROLLBACK, 'no'); END")
    with engine.connect() as connection:
        connection.begin()
        insert(connection, "before")
        methods = queue.on(connection)
        with pytest.raises(StatementFailed):
            methods.receive(envelope(), AUTH)
        with pytest.raises(sa.exc.SQLAlchemyError):
            insert(connection, "after")
        with pytest.raises(Unavailable):
            methods.cancel("unknown")
    assert (orders(), queue.counts().received) == ([], 0)


@only_postgresql
def test_9_4_a_connection_that_is_lost(queue, engine):
    """Every method in that transaction is Unavailable, and nothing of it is stored."""
    with engine.connect() as connection:
        connection.begin()
        methods = queue.on(connection)
        methods.receive(envelope("before"), AUTH)
        process_id = connection.exec_driver_sql("SELECT pg_backend_pid()").scalar()
        with engine.connect() as other:
            other.exec_driver_sql(f"SELECT pg_terminate_backend({process_id}, 10000)")
        for _ in range(2):
            with pytest.raises(Unavailable):
                methods.receive(envelope("after"), AUTH)
    assert queue.counts().received == 0


@only_postgresql
def test_9_4_a_deadlock_in_the_callers_transaction(queue, engine):
    """The library cannot repeat what the caller did before. It says who has to repeat it."""
    with engine.begin() as connection:
        deadlock = "BEGIN RAISE 'deadlock detected' USING ERRCODE = '40P01'; END"
        connection.exec_driver_sql(f"CREATE FUNCTION deadlock() RETURNS trigger LANGUAGE plpgsql AS $${deadlock}$$")
        connection.exec_driver_sql("CREATE TRIGGER t BEFORE INSERT ON inbox EXECUTE FUNCTION deadlock()")
    with engine.connect() as connection, connection.begin(), pytest.raises(Busy, match="Roll back"):
        queue.on(connection).receive(envelope(), AUTH)
    assert queue.counts().received == 0
