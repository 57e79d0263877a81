"""A call in the caller's PostgreSQL transaction is at most three messages, and leaves nothing behind (9.4, 9.17)."""

import asyncio
import contextlib

import psycopg
import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

from benchmarks.harness.databases import Tables
from benchmarks.torture.proxy import relaying
from recovery import (
    Fenced,
    InboxRepository,
    Message,
    Misconfigured,
    OutboxRepository,
    ReceiptRepository,
    Settings,
    TaskRepository,
)
from recovery.storage.transactions import SHORT_PATHS_VARIABLE
from tests.plugins.databases import only_postgresql
from tests.repositories.callers.drivers import ENGINES, connected

pytestmark = only_postgresql


@pytest.fixture
def queue(open_queue):
    return open_queue(principal="me")


def settings_of(connection):
    """Return all settings but those of PL/pgSQL, which appear when the first stored function runs."""
    return connection.exec_driver_sql(
        "SELECT name, setting FROM pg_settings WHERE NOT starts_with(name, 'plpgsql.')"
    ).all()


def send(inside, message, *, at_once):
    """Send with a stored function, or else in a savepoint."""
    return inside.send(message) if at_once else inside.send_all([message])


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["psycopg", "psycopg_async"])
def test_9_17_the_round_trips_of_the_repositories(open_queue, database_url, monkeypatch, kind):
    """With BEGIN, COMMIT and the NOTIFY."""
    monkeypatch.delenv(SHORT_PATHS_VARIABLE, raising=False)
    monkeypatch.setattr("recovery.storage.backends.postgresql.notify.NOTICES_MAX", 1000)
    queue = open_queue(principal="me", clock=None)
    counts = {}

    def scenario(connection):
        def count(name, call, *arguments, **options):
            before = relay.round_trips
            with connection.begin():
                result = call(*arguments, **options)
            counts[name] = relay.round_trips - before
            return result

        inbox = InboxRepository(connection, queue.settings)
        tasks = TaskRepository(connection, queue.settings)
        outbox = OutboxRepository(connection, queue.settings)
        for number in range(9):  # psycopg prepares a statement at its sixth use.
            count("send", inbox.send, "default", {})
            count("send with an id", inbox.send, "default", {}, message_id=str(number))
            count("send_all", inbox.send_all, [Message("default", {})])
            count("on", lambda: queue.on(connection).send("default", {}))
            count("finish", tasks.finish, count("claim", tasks.claim, "w"), 1)
            delivery = count("claim_reply", outbox.claim_reply, "d")
            count("accept", ReceiptRepository(connection).accept, str(number), "{}")
            count("settle", outbox.settle, delivery, delivered=True)

    with relaying(Tables(database_url)) as relay:
        connected(relay.url, kind, scenario)
    assert counts == dict.fromkeys(counts, 3) | {"send_all": 5, "accept": 5, "claim_reply": 6, "settle": 6}


@pytest.mark.parametrize("kind", ENGINES)
def test_9_18_no_setting_outlasts_a_call(queue, database_url, kind):
    def scenario(connection):
        connection.exec_driver_sql("SET LOCAL enable_sort = off")
        connection.exec_driver_sql("SET LOCAL extra_float_digits = -2")
        before = settings_of(connection)
        inside = queue.on(connection)
        inside.send("default", {}, message_id="m")
        claim = inside.claim("w", ["default", "other"])
        inside.finish(claim, "é")
        with pytest.raises(Fenced):
            inside.renew(claim)
        assert settings_of(connection) == before
        assert not connection.get_execution_options()
        connection.commit()

    connected(database_url, kind, scenario)
    assert [task.result for task in queue.tasks()] == ["é"]


@pytest.mark.parametrize("kind", ["psycopg", "psycopg2"])
def test_9_18_a_result_needs_no_utf8_connection(queue, database_url, kind):
    def scenario(connection):
        TaskRepository(connection, queue.settings).finish(queue.claim("w"), "日本")
        connection.commit()

    task_id = queue.send("default", {}).task_id
    connected(database_url, kind, scenario, client_encoding="latin1")
    assert queue.task(task_id).result == "日本"


@pytest.mark.parametrize(
    ("event", "words"),
    [
        ("before_cursor_execute", "recovery_send"),
        ("before_cursor_execute", "; SAVEPOINT"),
        ("after_cursor_execute", "; SAVEPOINT"),
        ("after_cursor_execute", "INSERT INTO tasks"),
        ("before_cursor_execute", "; RELEASE"),
    ],
)
def test_9_4_an_error_between_two_messages_undoes_only_that_call(queue, plain_engine, event, words):
    errors = [LookupError()]

    def interrupt(_connection, _cursor, statement, *_):
        if words in statement and errors:
            raise errors.pop()

    with plain_engine.begin() as connection:
        before = settings_of(connection)
        queue.on(connection).send("kept", {})
        sa.event.listen(connection, event, interrupt)
        with pytest.raises(LookupError):
            send(queue.on(connection), Message("undone", {}), at_once=words == "recovery_send")
        assert settings_of(connection) == before
    assert [task.queue for task in queue.tasks()] == ["kept"]


@pytest.mark.parametrize(("at_once", "message"), [(True, 0), (False, 0), (False, 1), (False, 2)])
def test_9_4_a_cancelled_call_is_never_committed(queue, plain_engine, at_once, message):
    async def main():
        engine = create_async_engine(plain_engine.url)
        async with AsyncSession(engine) as session:
            await queue.on(session).send("kept", {})
            await session.commit()
            cancels = [asyncio.current_task().cancel, *[bool] * message]
            sa.event.listen(engine.sync_engine, "before_cursor_execute", lambda *_: cancels and cancels.pop()())
            with contextlib.suppress(asyncio.CancelledError):
                await send(queue.on(session), Message("cancelled", {}), at_once=at_once)
                await asyncio.sleep(0)
            await session.rollback()
            assert await session.scalar(sa.text("SHOW enable_seqscan")) == "on"
        await engine.dispose()

    asyncio.run(main())
    assert [task.queue for task in queue.tasks()] == ["kept"]


def test_9_31_the_isolation_level_is_checked_after_the_first_use_too(queue, plain_engine, unchanged):
    with plain_engine.begin() as connection:
        queue.on(connection).send("default", {})
    stricter = plain_engine.execution_options(isolation_level="SERIALIZABLE")
    with Session(stricter) as session, pytest.raises(Misconfigured, match="SERIALIZABLE"):
        queue.on(session).send("default", {}, key="a")
    with unchanged(), plain_engine.begin() as connection:
        connection.exec_driver_sql("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        before = settings_of(connection)
        with pytest.raises(Misconfigured, match="REPEATABLE READ"):
            queue.on(connection).send("default", {}, key="a")
        assert settings_of(connection) == before


def test_9_17_leaving_the_short_path_keeps_the_callers_earlier_writes(queue, plain_engine):
    with plain_engine.begin() as connection:
        inside = queue.on(connection)
        damaged = inside.send("default", {}).task_id
        connection.exec_driver_sql("UPDATE inbox SET payload = '{'")
        sound = inside.send("default", {}).task_id
        assert inside.claim("w").task_id == sound
    assert (queue.task(damaged).state, queue.task(damaged).attempts) == ("failed", 0)


def test_9_17_a_tracing_cursor_sees_every_statement(queue, database_url):
    seen = []

    class Tracing(psycopg.Cursor):
        def execute(self, query, *arguments, **options):
            seen.append(query)
            return super().execute(query, *arguments, **options)

    def scenario(connection):
        for _ in range(3):
            InboxRepository(connection, queue.settings).send("default", {})

    connected(database_url, "psycopg", scenario, connect_args={"cursor_factory": Tracing})
    assert sum("INSERT INTO tasks" in query or "recovery_send" in query for query in seen) == 3


def test_9_21_an_async_session_is_pointed_to_the_async_class(plain_engine):
    with pytest.raises(Misconfigured, match="AsyncTaskRepository"):
        TaskRepository(AsyncSession(create_async_engine(plain_engine.url)))


def test_9_4_an_error_in_python_undoes_only_its_call(queue, plain_engine):
    engine = sa.create_engine(plain_engine.url, client_encoding="latin1", poolclass=sa.NullPool)
    with engine.begin() as connection:
        inbox = InboxRepository(connection, Settings(principal="shop"))
        for _ in range(3):
            inbox.send("default", {"city": "Bonn"})
        with pytest.raises(UnicodeEncodeError):
            inbox.send("default", {"city": "Łódź"})
    assert queue.count_tasks() == 3
