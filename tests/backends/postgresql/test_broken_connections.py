"""PostgreSQL connections that break, servers that stop, and transactions that the server refuses for the moment."""

from __future__ import annotations

import concurrent.futures
import contextlib
import itertools
import time

import pytest
import sqlalchemy as sa

from recovery import Busy, CommitUnknown, Fenced, Queue, StatementFailed, Unavailable, migrate, open_engine
from recovery.storage.backends.postgresql import watchdog
from recovery.storage.migrate import downgrade
from tests.backends.postgresql.proxy import Proxy
from tests.plugins.databases import only_postgresql
from tests.plugins.queues import AUTH, SETTINGS, envelope

PATIENCE_SECONDS = 30
POOL_SIZE = 5


@pytest.fixture(scope="module")
def own_url(private_postgres):
    """The URL of a migrated database on a server that a test may stop."""
    url = private_postgres.create_database()
    migrate(url)
    return url


@pytest.fixture
def proxy(own_url):
    """A proxy in front of that server."""
    made = Proxy(own_url)
    yield made
    made.close()


def opened(url, clock):
    """Open a queue with the settings of the tests."""
    return Queue.open(url, **SETTINGS, clock=clock)


@pytest.mark.slow
@pytest.mark.parametrize("is_answered", [False, True])
@pytest.mark.parametrize("key", [None, "k"], ids=["short path", "long path"])
def test_10_1_wherever_the_connection_breaks(own_url, proxy, clock, is_answered, key):
    """The call is repeated, or nothing was changed and it can be made again. That depends on the moment."""
    failed = []
    with opened(own_url, clock) as direct, opened(proxy.url, clock) as queue:
        for message in itertools.count():
            direct.receive(envelope(f"{is_answered}-{key}-{message}", key=key), AUTH)
            claim = direct.claim("w")
            proxy.break_at(message, is_answered=is_answered)
            try:
                queue.finish(claim, 1)
            except Unavailable:
                failed.append(message)
                assert direct.task(claim.task_id).state == "running"
                queue.finish(claim, 1)
            assert direct.task(claim.task_id).state == "done"
            if not proxy.has_broken:
                break
    assert len(failed) < message
    if key is None:  # Its one statement travels with BEGIN. That is repeated, and so is COMMIT.
        assert not failed
    else:
        assert failed or is_answered  # An answer can be lost as late as with COMMIT.


@pytest.mark.slow
def test_10_1_a_connection_that_breaks_after_a_lock_timeout(own_url, proxy, clock, monkeypatch):
    """A claim or a migration raises Busy instead of continuing on the lost connection."""
    monkeypatch.setattr("recovery.storage.migrate.WAIT_SECONDS", 1)  # A migration retries for this long.
    proxy.breaks_after_lock_timeout = True
    with opened(own_url, clock) as direct, opened(proxy.url, clock) as queue:
        direct.limit("limited", running=1)
        direct.receive(envelope("limited", queue="limited"), AUTH)
        with direct.engine.begin() as rival:
            rival.exec_driver_sql("SELECT * FROM task_limits FOR UPDATE")
            with pytest.raises(Busy):
                queue.claim("w", queues=["limited"])
            with pytest.raises(Busy):
                downgrade(proxy.url, "0025")
        assert queue.claim("w", queues=["limited"]).attempt == 1


@pytest.mark.release(part="soaks")
def test_10_3_a_server_that_falls_silent(own_url, proxy, clock, monkeypatch):
    """The connection stays open, but nobody answers any more. The call ends all the same."""
    monkeypatch.setattr(watchdog, "SILENT_SECONDS", 3.0)
    outcomes = []
    for message in (0, 1, 2):  # The settings, BEGIN with the first statement, and COMMIT
        with opened(own_url, clock) as direct, opened(f"{proxy.url}&connect_timeout=2", clock) as queue:
            direct.receive(envelope(f"silent {message}"), AUTH)
            claim = direct.claim("w")
            proxy.break_at(message, is_answered=False, is_silent=True)
            began_at = time.monotonic()
            with pytest.raises((Unavailable, CommitUnknown)) as caught:
                queue.finish(claim, 1)
            assert time.monotonic() - began_at < PATIENCE_SECONDS
            outcomes.append(caught.type)
            proxy.break_at(10**9, is_answered=False)
            assert direct.task(claim.task_id).state == "running"
    assert outcomes == [Unavailable, Unavailable, CommitUnknown]


def use_all_connections(queue):
    """Call the queue from as many threads as its pool has connections."""
    with concurrent.futures.ThreadPoolExecutor(POOL_SIZE) as pool:
        list(pool.map(queue.cancel, ["unknown"] * 4 * POOL_SIZE))


@pytest.mark.slow
def test_10_1_a_server_that_restarts(private_postgres, own_url, clock):
    """While it is down, calls are Unavailable. Then the queue works on, though all its connections are dead."""
    with opened(own_url, clock) as queue:
        for stop in (private_postgres.stop, private_postgres.stop_immediate):
            queue.receive(envelope(stop.__name__), AUTH)
            use_all_connections(queue)
            stop()
            with pytest.raises(Unavailable):
                queue.receive(envelope("refused"), AUTH)
            private_postgres.start()
            use_all_connections(queue)
            assert queue.receive(envelope(stop.__name__), AUTH).duplicate


@pytest.mark.slow
def test_10_1_connections_that_died_in_the_pool(private_postgres, own_url, clock):
    """After a restart that nobody has noticed, the next call works."""
    with opened(own_url, clock) as queue:
        use_all_connections(queue)
        private_postgres.restart()
        queue.receive(envelope("after a restart"), AUTH)


@pytest.fixture
def refuse(database_url):
    """Makes PostgreSQL refuse the next inserts of messages with an SQLSTATE. Returns a function that counts the tries.

    They are counted by a sequence, because a rollback does not reset it.
    """
    engine = open_engine(database_url)

    def create(state, times, *, at_commit=False):
        with engine.begin() as connection:
            connection.exec_driver_sql("CREATE SEQUENCE tries")
            connection.exec_driver_sql(
                "CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN"
                f" IF nextval('tries') <= {times} THEN RAISE 'refused' USING ERRCODE = '{state}'; END IF;"
                " RETURN NEW; END $$"
            )
            connection.exec_driver_sql(
                f"CREATE CONSTRAINT TRIGGER refuse AFTER INSERT ON inbox {'INITIALLY DEFERRED' if at_commit else ''}"
                " FOR EACH ROW EXECUTE FUNCTION refuse()"
            )

        def tries():
            with engine.connect() as connection:
                return connection.exec_driver_sql("SELECT last_value FROM tries").scalar()

        return tries

    yield create
    engine.dispose()


@only_postgresql
@pytest.mark.parametrize(
    ("state", "times", "error", "tries"),
    [
        ("40P01", 3, None, 4),  # deadlock
        ("40001", 3, None, 4),  # serialization failure
        ("40P01", 100, Busy, 5),
        ("23514", 1, StatementFailed, 1),  # a constraint
        ("26000", 1, StatementFailed, 1),  # What a trigger calls a missing prepared statement is none.
    ],
)
def test_10_1_what_the_server_asks_to_repeat(queue, refuse, state, times, error, tries):
    """Deadlocks and serialization failures are repeated a few times, and then Busy. Nothing else is repeated."""
    count = refuse(state, times)
    if error is None:
        assert not queue.receive(envelope(), AUTH).duplicate
    else:
        with pytest.raises(error):
            queue.receive(envelope(), AUTH)
    assert (count(), queue.counts().received) == (tries, error is None)


@pytest.mark.slow
@only_postgresql
@pytest.mark.parametrize("state", ["53100", "58030"])
def test_10_1_a_disk_that_fails_during_commit(queue, refuse, state):
    """The server may have written the commit to its log, and would then replay it."""
    refuse(state, 100, at_commit=True)
    with pytest.raises(CommitUnknown):
        queue.receive(envelope(), AUTH)


@pytest.mark.slow
@only_postgresql
def test_10_1_a_deadlock_with_the_caller(queue, engine, rival):
    """The server ends a deadlock. The library repeats its own transaction, and the caller's is not disturbed."""
    queue.receive_all([envelope("first"), envelope("second")], AUTH)
    first, second = queue.claim_batch("w", 2)
    with engine.begin() as connection:
        assert queue.on(connection).cancel(second.task_id)
        verdicts = rival.start(lambda: queue.finish_batch([(first, 1), (second, 2)]))
        assert queue.on(connection).cancel(first.task_id)
    assert [type(verdict.error) for verdict in verdicts.result(PATIENCE_SECONDS)] == [Fenced, Fenced]


@only_postgresql
@pytest.mark.parametrize("change", [b"ALTER TABLE inbox ALTER COLUMN payload TYPE varchar", b"DEALLOCATE ALL"])
def test_9_5_prepared_statements_that_are_gone(engine, clock, change):
    """What the driver has prepared on a connection can become invalid. The next calls work all the same."""
    with Queue(engine, **SETTINGS, clock=clock) as queue:
        for number in range(20):
            if number == 10:
                with engine.connect() as connection:
                    connection.connection.driver_connection.pgconn.exec_(change)  # The driver itself does not notice.
            queue.receive(envelope(f"m-{number}"), AUTH)
            queue.finish(queue.claim("w"), 1)
        assert queue.counts().ended["done"] == 20


def test_10_1_no_connection_is_free(engine, clock):
    """If other threads hold all connections of the pool for longer than `busy_seconds`, a call is Busy."""
    engine = open_engine(engine.url, busy_seconds=0.2)
    queue = Queue(engine, **SETTINGS, clock=clock)
    with contextlib.ExitStack() as stack:
        for _ in range(3 * POOL_SIZE):
            stack.enter_context(engine.connect())
        with pytest.raises(Busy):
            queue.receive(envelope(), AUTH)
    assert not queue.receive(envelope(), AUTH).duplicate
    engine.dispose()


def test_a_connection_that_returns_to_the_pool_during_close_is_closed(database_url):
    """A listener stands in for another thread, and closes the queue just before the pool takes the connection."""
    queue = Queue.open(database_url)
    returning = []
    closed = []

    def close_queue(driver, _record):
        returning.append(driver)
        queue.close()

    sa.event.listen(queue.engine, "checkin", close_queue, once=True)
    sa.event.listen(queue.engine, "close", lambda driver, _record: closed.append(driver))
    queue.tasks()
    assert returning[0] in closed
