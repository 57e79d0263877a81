"""PgBouncer in transaction mode (9.5): each transaction may run on another connection to the server.

Needs PgBouncer, on Debian: apt-get install pgbouncer. Versions before 1.21 know nothing of prepared statements.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextlib
import threading
from functools import partial

import psycopg
import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import sessionmaker

from recovery import App, CommitUnknown, InboxRepository, Queue, Receiver, Settings, Unavailable, migrate
from recovery.storage.log import warn_once
from recovery.worker import Worker
from tests.plugins.databases import only_postgresql
from tests.plugins.pgbouncer import SERVER_CONNECTIONS, START_SECONDS
from tests.plugins.processes import exit_code, fork
from tests.plugins.queues import AUTH, SETTINGS, envelope

pytestmark = [pytest.mark.slow, only_postgresql]
CLIENTS = 8
ROUNDS = 30
SETTINGS_OF_THE_DATABASE = {
    "synchronous_commit": "off",
    "lock_timeout": "71s",
    "statement_timeout": "72s",
    "idle_in_transaction_session_timeout": "73s",
    "default_transaction_isolation": "repeatable read",
    "enable_seqscan": "on",
}
ENDS_ITS_SESSION = """
CREATE FUNCTION end_session() RETURNS trigger LANGUAGE plpgsql
AS 'BEGIN PERFORM pg_terminate_backend(pg_backend_pid()); PERFORM pg_sleep(10); RETURN NULL; END';
CREATE CONSTRAINT TRIGGER end_session AFTER UPDATE ON tasks DEFERRABLE INITIALLY {moment}
FOR EACH ROW EXECUTE FUNCTION end_session()
"""


def work(url, client):
    """Send and end messages, and check every answer. Not all clients prepare their statements in the same order."""
    with Queue.open(url, **SETTINGS) as queue, Receiver.open(url) as receiver:
        for number in range(ROUNDS):
            payload = {"client": client, "number": number}
            message = envelope(f"{client} {number}", payload=payload, deadline=4e9, queue=f"queue {client}")
            if client % 3 == 0:
                assert not receiver.accept(f"reply {client} {number}", "{}").duplicate
            task_id = queue.receive(message, AUTH).task_id
            if client % 3 == 1:
                assert queue.receive(message, AUTH).duplicate
            claim = queue.renew(queue.claim(f"worker {client}", (message.queue,)))
            assert (claim.task_id, claim.payload) == (task_id, payload)
            if (client + number) % 2:
                queue.finish(claim, payload)
                assert queue.task(task_id).result == payload
            else:
                assert queue.cancel(task_id)


def test_9_5_no_client_runs_a_statement_of_another(database_url, pooled):
    """Many clients share two connections. Each gets the answers to its own calls, and nothing is lost."""
    children = [fork(partial(work, pooled(database_url), client)) for client in range(CLIENTS)]
    assert [exit_code(child) for child in children] == [0] * CLIENTS
    with Queue.open(database_url, **SETTINGS) as queue:
        ended = queue.counts().ended
        assert ended["done"] == ended["cancelled"] == CLIENTS * ROUNDS / 2


def test_9_5_nothing_stays_on_a_connection(database_url, pooled):
    """The next client of a connection finds its settings as they were, no lock, and no prepared statement."""
    with psycopg.connect(database_url, autocommit=True) as connection:
        for name, value in SETTINGS_OF_THE_DATABASE.items():
            connection.execute(f"ALTER DATABASE \"{connection.info.dbname}\" SET {name} = '{value}'")
    with concurrent.futures.ThreadPoolExecutor(CLIENTS) as threads:
        list(threads.map(partial(work, pooled(database_url)), range(CLIENTS)))
    with contextlib.ExitStack() as stack:
        for _ in range(SERVER_CONNECTIONS):  # Each holds one connection to the server, in a transaction.
            connection = stack.enter_context(psycopg.connect(pooled(database_url), prepare_threshold=None))
            for name, value in SETTINGS_OF_THE_DATABASE.items():
                assert connection.execute(f"SHOW {name}").fetchone() == (value,)
            assert connection.execute("SELECT count(*) FROM pg_prepared_statements").fetchone() == (0,)
            assert connection.execute("SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'").fetchone() == (0,)


@pytest.mark.parametrize(("moment", "error"), [("IMMEDIATE", Unavailable), ("DEFERRED", CommitUnknown)])
def test_10_1_the_server_ends_a_session(database_url, pooled, moment, error):
    """In a statement, or at COMMIT. The client then gets two errors: the server's, and that of PgBouncer."""
    with psycopg.connect(database_url, autocommit=True) as connection:
        connection.execute(ENDS_ITS_SESSION.format(moment=moment))
    with Queue.open(pooled(database_url), principal="shop") as queue:
        queue.send("default", {})
        for _ in range(10):
            with pytest.raises(error):
                queue.claim("w")


def test_9_12_a_worker_is_woken_without_listening(database_url, pooled):
    """LISTEN would stay on a connection that the next client gets."""
    woken = threading.Event()
    with Queue.open(pooled(database_url), principal="shop") as queue, contextlib.ExitStack() as stack:
        stack.enter_context(queue.runtime.watch_tasks(["mail"], woken.set))
        queue.send("mail", {}, delay=0.3)
        assert woken.wait(START_SECONDS)
        assert queue.claim("w", ["mail"])
        for _ in range(SERVER_CONNECTIONS):
            connection = stack.enter_context(psycopg.connect(pooled(database_url), prepare_threshold=None))
            assert connection.execute("SELECT pg_listening_channels()").fetchall() == []


def test_9_1_migrate(empty_url, pooled):
    """Several processes may create the tables through PgBouncer."""
    children = [fork(partial(migrate, pooled(empty_url))) for _ in range(4)]
    assert [exit_code(child) for child in children] == [0] * 4
    Queue.open(empty_url).close()


def test_9_14_a_schema_without_a_search_path(empty_url, pooled, caplog):
    """PgBouncer refuses a search path, and the error repeats that. Its address is no other database."""
    migrate(empty_url, schema="jobs")
    with pytest.raises(Unavailable, match=r"The server said: .*parameter.*(options|search_path)"):
        Queue.open(f"{pooled(empty_url)}&options=-csearch_path%3Djobs")
    engine = sa.create_engine(pooled(empty_url).replace("postgresql:", "postgresql+psycopg2:"))
    for url in (engine.url, empty_url):
        with Queue.open(url, principal="shop", schema="jobs") as queue:
            with engine.begin() as connection:
                ack = queue.on(connection).send("default", {})
            assert queue.claim("w").task_id == ack.task_id
    engine.dispose()
    assert "another database" not in caplog.text


def test_9_22_server_settings_that_the_pooler_refuses_are_left_out(database_url, pooled, caplog):
    """A pooler that ignores asyncpg's `search_path` may still refuse the `options` that carry it for libpq."""
    url = sa.make_url(pooled(database_url)).set(drivername="postgresql+asyncpg")
    engine = create_async_engine(url, connect_args={"server_settings": {"search_path": "public"}})
    app = App(session=async_sessionmaker(engine), principal="shop")
    charge = app.task(lambda: None, name="charge")
    assert not charge.send().duplicate
    app.get_queue().engine.dispose()
    assert "The pooler rejects the search_path" in caplog.text


@pytest.mark.parametrize("kind", ["session", "async session", "own connection"])
@pytest.mark.parametrize("is_pooled", [False, True])
def test_9_5_a_task_prepares_statements_only_without_a_pooler(database_url, pooled, kind, is_pooled):
    url = sa.make_url(pooled(database_url) if is_pooled else database_url).set(drivername="postgresql+psycopg")
    engine = sa.create_engine(url, poolclass=sa.NullPool)
    count = sa.text("SELECT count(*) FROM pg_prepared_statements")
    app = App()

    @app.task(name="session", session=sessionmaker(engine))
    def with_session(session):
        return max(session.scalar(count) for _ in range(10))

    @app.task(name="async session", session=async_sessionmaker(create_async_engine(url, poolclass=sa.NullPool)))
    async def with_async_session(session):
        return max([await session.scalar(count) for _ in range(10)])

    @app.task(name="own connection")
    def with_connection():
        with engine.begin() as connection:
            return max(connection.scalar(count) for _ in range(10))

    function = {"session": with_session, "async session": with_async_session}.get(kind, with_connection)
    with Queue.open(url, principal="shop") as queue:
        task_id = queue.send(function.message()).task_id
        Worker(queue, app).run(drain=True)
        assert queue.task(task_id).result == (0 if is_pooled else 1)


@pytest.mark.parametrize("is_pooled", [False, True])
def test_9_32_an_apps_engine_prepares_statements_only_without_a_pooler(database_url, pooled, is_pooled):
    engine = sa.create_engine((pooled(database_url) if is_pooled else database_url).replace(":", "+psycopg:", 1))
    engine.connect().close()
    App(session=sessionmaker(engine))
    with engine.connect() as old, engine.connect() as new:
        assert [each.connection.prepare_threshold is None for each in (old, new)] == [is_pooled] * 2
    engine.dispose()


def test_9_32_a_connection_that_is_met_in_its_transaction_stops_preparing(database_url, pooled, caplog):
    engine = sa.create_engine(pooled(database_url).replace(":", "+psycopg:", 1))
    with engine.begin() as connection:
        InboxRepository(connection, Settings(principal="me")).send("q", {})
        assert (connection.connection.prepare_threshold, caplog.text) == (None, "")
    engine.dispose()


def test_9_5_an_asyncpg_engine_that_prepares_statements_is_told_the_remedy(database_url, pooled, caplog):
    async def send(url, arguments):
        warn_once.cache_clear()
        caplog.clear()
        engine = create_async_engine(url.replace("postgresql:", "postgresql+asyncpg:"), connect_args=arguments)
        async with engine.begin() as connection:
            for _ in range(2):
                await connection.run_sync(lambda sync: InboxRepository(sync, Settings(principal="me")).send("q", {}))
        await engine.dispose()
        return caplog.messages

    assert asyncio.run(send(database_url, {})) == []
    (warning,) = asyncio.run(send(pooled(database_url), {}))
    remedy = eval(warning[warning.index("{") : warning.index("}") + 1])
    assert asyncio.run(send(pooled(database_url), remedy)) == []
