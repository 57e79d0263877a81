"""A usual call in the caller's PostgreSQL transaction is one stored function, and an error undoes only that (9.17)."""

import contextlib
import re
import uuid

import pytest
import sqlalchemy as sa

import recovery
from recovery import Busy, Fenced, InboxRepository, Message, Misconfigured, Queue, QueueFull, SchemaMismatch, Settings
from recovery.model.states import PAYLOAD_UNREADABLE
from recovery.repositories.sql import bookmarks
from recovery.repositories.sql.limits import backlog_limits
from recovery.storage.migrate import downgrade
from recovery.storage.schema import VERSION
from recovery.storage.transactions import SHORT_PATHS_VARIABLE
from recovery.storage.upgrades import revisions
from tests.plugins.databases import only_postgresql
from tests.repositories.callers.drivers import ENGINES, connected
from tools import stored_functions

pytestmark = only_postgresql
FUNCTIONS = "SELECT CAST(CAST(oid AS regproc) AS text) FROM pg_proc WHERE proname ~ 'recovery_.*_[0-9]{4}$'"


@pytest.fixture
def queue(open_queue, monkeypatch):
    monkeypatch.delenv(SHORT_PATHS_VARIABLE, raising=False)
    return open_queue(principal="me", clock=None)


@pytest.fixture
def connection(queue, plain_engine):
    """A connection in a transaction, whose first call has checked it. That call has sent to the queue `first`."""
    with plain_engine.connect() as connection:
        connection.begin()
        queue.on(connection).send("first", {})
        yield connection


@contextlib.contextmanager
def statements_of(connection):
    statements = []

    def record(_connection, _cursor, statement, *_):
        statements.append(statement)

    sa.event.listen(connection, "before_cursor_execute", record)
    yield statements
    sa.event.remove(connection, "before_cursor_execute", record)


def at_once(connection, call, *arguments, **options):
    """Make a call, and check that its only statement is a stored function."""
    with statements_of(connection) as statements:
        result = call(*arguments, **options)
    assert [statement.startswith("WITH answer AS") for statement in statements] == [True], statements
    return result


@pytest.mark.slow
@pytest.mark.skipif(sa.__version__.startswith("2.0."), reason="SQLAlchemy 2.0 writes other casts")
def test_9_17_the_functions_match_the_statements(backend):
    """If this fails, read the docstring of tools/stored_functions.py."""
    assert stored_functions.generated_sql() == stored_functions.SQL_FILE.read_text(encoding="utf-8")


@pytest.mark.parametrize("kind", ENGINES)
def test_9_17_each_usual_call_is_one_statement(queue, database_url, monkeypatch, kind):
    monkeypatch.setattr(backlog_limits, "VALID_SECONDS", 0)  # As after a quiet minute.
    monkeypatch.setattr(bookmarks, "BUSY_CLAIMS", 2)
    monkeypatch.setattr(bookmarks, "VALID_SECONDS", 300)
    called = set()

    def scenario(connection):
        connection.begin()
        queue.on(connection).send("first", {})
        with statements_of(connection) as statements:
            for options in ({"key": "k"}, {"key": "k", "keep": 60}):
                at_once(connection, lambda: queue.on(connection).send("keyed", {}, **options))  # noqa: B023
            inside = queue.on(connection)
            for queues in (["a"], ["a", "b"]):
                for options in ({}, {"keep": 60}, {"tenant": 7}, {"message_id": str(queues), "priority": 9}):
                    at_once(connection, inside.send, "a", {"city": "Łódź"}, **options)
                claim = at_once(connection, inside.claim, "w", queues)
                assert (claim.message_id, claim.payload, claim.attempt) == (str(queues), {"city": "Łódź"}, 1)
                claim = at_once(connection, inside.finish_and_claim, claim, "é", queues)
                claim = at_once(connection, inside.finish_and_claim, claim, "é", queues)
                at_once(connection, inside.finish, claim, "é")
                at_once(connection, inside.finish, at_once(connection, inside.claim, "w", queues), "é")
            assert at_once(connection, inside.claim, "w", ["empty"]) is None
        called.update(re.search(r"recovery_\w+", statement)[0] for statement in statements)
        assert called == set(connection.exec_driver_sql(FUNCTIONS).scalars())
        connection.commit()

    connected(database_url, kind, scenario)
    assert [task.result for task in queue.tasks(queue="a")] == ["é"] * 8
    assert sorted(task.state for task in queue.tasks(queue="keyed")) == ["blocked", "pending"]


@pytest.mark.parametrize("kind", ["psycopg", "psycopg_async", "psycopg2", "asyncpg"])
@pytest.mark.parametrize("timeout", ["statement_timeout", "lock_timeout"])
def test_9_4_a_timeout_undoes_only_its_call_and_is_not_waited_for_twice(queue, database_url, connection, kind, timeout):
    queue.on(connection).send("waits", {}, key="k")

    def scenario(other):
        other.begin()
        inside = queue.on(other)
        inside.send("kept", {})
        at_once(other, inside.send, "kept", {}, key="k")
        other.exec_driver_sql(f"SET LOCAL {timeout} = 200")
        with statements_of(other) as statements, pytest.raises(Busy):
            inside.send("waits", {}, key="k")
        assert len(statements) == 1
        other.commit()

    connected(database_url, kind, scenario)
    assert [task.queue for task in queue.tasks()] == ["kept", "kept"]


@pytest.mark.parametrize("kind", ["psycopg", "psycopg_async", "psycopg2", "asyncpg"])
def test_9_17_a_timeout_outside_a_function_never_lets_a_commit_fail_silently(queue, database_url, kind):
    def delay(_connection, _cursor, statement, parameters, *_):
        return statement.replace("TABLE answer", "SELECT answer.* FROM pg_sleep(5), answer"), parameters

    def scenario(connection):
        connection.begin()
        queue.on(connection).send("lost", {})
        connection.exec_driver_sql("SET LOCAL statement_timeout = 200")
        sa.event.listen(connection, "before_cursor_execute", delay, retval=True)
        with pytest.raises(Busy, match="retry the whole transaction"):
            queue.on(connection).send("default", {})
        with pytest.raises(sa.exc.PendingRollbackError):
            connection.commit()

    connected(database_url, kind, scenario)
    assert queue.count_tasks() == 0


def test_9_4_a_refused_call_leaves_the_transaction_intact(queue, connection):
    inside = queue.on(connection)
    claim = inside.claim("w", ["first"])
    inside.cancel(claim.task_id)
    inside.send("next", {})
    with pytest.raises(Fenced):
        inside.finish_and_claim(claim, 1, ["next"])
    assert inside.send("next", {}, message_id="m", key="k").duplicate is False
    assert inside.send("next", {}, message_id="m", key="k").duplicate is True
    connection.commit()
    assert [task.state for task in queue.tasks(queue="next")] == ["pending", "pending"]


@pytest.mark.parametrize("payload", ["{", "[" + "1" * 4400 + "]"], ids=["corrupt", "only for Python"])
@pytest.mark.parametrize("finishes", [False, True])
def test_9_17_an_unreadable_payload_fails_its_task_at_once(queue, connection, payload, finishes):
    inside = queue.on(connection)
    first = inside.claim("w", ["first"])
    damaged = inside.send("default", {}).task_id
    change = sa.text("UPDATE inbox SET payload = :payload WHERE task_id = :task_id")
    connection.execute(change, {"payload": payload, "task_id": damaged})
    sound = inside.send("default", {}).task_id
    claim = inside.finish_and_claim(first, 1) if finishes else inside.claim("w")
    connection.commit()
    assert claim.task_id == sound
    assert (queue.task(damaged).state, queue.task(damaged).reason) == (
        "failed",
        PAYLOAD_UNREADABLE,
    )


def test_17_9_a_function_notices_a_limit_that_another_process_has_set(queue, connection, monkeypatch):
    monkeypatch.setattr(backlog_limits, "forget_limits", lambda: None)
    for snapshots in backlog_limits._snapshots.values():
        for snapshot in snapshots.values():
            snapshot.valid_until = 0
    queue.limit("first", backlog=1)
    with pytest.raises(QueueFull):
        queue.on(connection).send("first", {})


def test_9_17_a_queue_with_limits_pays_for_no_function(queue, connection):
    queue.limit("limited", running=5, backlog=50)
    inside = queue.on(connection)
    for _ in range(2):
        with statements_of(connection) as statements:
            inside.send("limited", {})
            assert inside.claim("w", ["limited"]) is not None
    assert not [statement for statement in statements if "public.recovery_" in statement]


def test_9_31_a_function_notices_another_isolation_level(queue, connection):
    connection.commit()
    connection.exec_driver_sql("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
    with pytest.raises(Misconfigured, match="REPEATABLE READ"):
        queue.on(connection).claim("w", ["first"])
    assert queue.on(connection).send("default", {}).duplicate is False


@pytest.mark.slow
def test_9_17_a_function_uses_the_tables_of_its_schema_and_prefix(queue, database_url, plain_engine):
    recovery.migrate(database_url, schema="jobs", table_prefix="x" * 24)
    recovery.migrate(database_url, schema="public", table_prefix="x" * 24)
    settings = Settings(principal="me", schema="jobs", table_prefix="x" * 24)
    with plain_engine.begin() as connection:
        connection.exec_driver_sql(f"CREATE TEMPORARY TABLE {'x' * 24}inbox (LIKE {'x' * 24}inbox INCLUDING ALL)")
        inbox = InboxRepository(connection, settings)
        inbox.send("default", {})
        at_once(connection, inbox.send, "default", {})
        assert connection.exec_driver_sql("SHOW search_path").scalar() == '"$user", public'
    with Queue.open(database_url, schema="jobs", table_prefix="x" * 24) as other:
        assert other.count_tasks() == 2


@pytest.mark.slow
def test_9_17_a_function_follows_the_search_path_of_a_tenant(queue, database_url, connection):
    recovery.migrate(database_url, schema="tenant")
    connection.exec_driver_sql("SET LOCAL search_path = tenant")
    at_once(connection, queue.on(connection).send, "default", {})
    connection.commit()
    with Queue.open(database_url, schema="tenant") as tenant:
        assert (tenant.count_tasks(), queue.count_tasks()) == (1, 1)


@pytest.mark.slow
@pytest.mark.parametrize(("path", "words"), [("tenant", "revision 0031"), ("pg_catalog", "cannot find")])
def test_9_4_a_search_path_without_current_tables_undoes_only_its_call(queue, database_url, connection, path, words):
    recovery.migrate(database_url, schema="tenant")
    with connection.engine.begin() as other:
        other.exec_driver_sql("SET LOCAL search_path = tenant")
        revisions.downgrade(other, queue.settings.tables, VERSION, "0031", discard=False)
    connection.exec_driver_sql(f"SET LOCAL search_path = {path}")
    with pytest.raises(SchemaMismatch, match=words):
        queue.on(connection).send("default", {})
    connection.commit()
    assert queue.count_tasks() == 1


@pytest.mark.slow
def test_9_17_dropping_the_first_tenant_does_not_disturb_the_others(queue, database_url, plain_engine):
    for tenant in ("first", "second"):
        recovery.migrate(database_url, schema=tenant)
    with plain_engine.begin() as connection:
        for tenant in ("first", "second"):
            connection.exec_driver_sql(f"SET LOCAL search_path = {tenant}")
            for _ in range(2):
                assert queue.on(connection).send("default", {}).duplicate is False
            connection.exec_driver_sql(f"DROP SCHEMA {tenant} CASCADE")


@pytest.mark.parametrize("change", ["DROP FUNCTION {}", "REVOKE EXECUTE ON FUNCTION {} FROM PUBLIC"])
def test_9_17_calls_work_without_the_functions_or_the_right_to_run_them(queue, plain_engine, change):
    role = f"role_{uuid.uuid4().hex}"
    with plain_engine.connect() as connection:
        for name in connection.exec_driver_sql(FUNCTIONS).scalars().all():
            connection.exec_driver_sql(change.format(name))
        connection.exec_driver_sql(f"CREATE ROLE {role}")
        connection.exec_driver_sql(f"GRANT ALL ON ALL TABLES IN SCHEMA public TO {role}")
        connection.exec_driver_sql(f"GRANT ALL ON ALL SEQUENCES IN SCHEMA public TO {role}")
        inside = queue.on(connection)
        inside.send("default", {})
        connection.exec_driver_sql(f"SET LOCAL ROLE {role}")
        inside.send("default", {})
        inside.finish(inside.finish_and_claim(inside.claim("w"), 1), 2)
        assert inside.count_tasks(state="done") == 2


def test_9_17_a_function_that_has_gone_never_lets_a_commit_fail_silently(queue, connection):
    connection.commit()
    with connection.begin():
        connection.exec_driver_sql("DROP FUNCTION recovery_send_0032")
    connection.begin()
    queue.on(connection).send_all([Message("lost", {})])
    with pytest.raises(SchemaMismatch, match="Roll back, then retry"):
        queue.on(connection).send("default", {})
    with pytest.raises(sa.exc.PendingRollbackError):
        connection.commit()
    connection.rollback()
    with connection.begin():
        for _ in range(2):
            queue.on(connection).send("default", {})
    assert queue.count_tasks() == 3


@pytest.mark.parametrize("target", ["0031", "base"])
def test_9_17_a_downgrade_drops_the_functions(database_url, plain_engine, target):
    downgrade(database_url, target)
    with plain_engine.connect() as connection:
        assert connection.exec_driver_sql(FUNCTIONS).all() == []


def test_9_17_creating_the_functions_waits_for_no_transaction(queue):
    def upgrade_from(revision):
        return revisions.statements("postgresql", queue.settings.tables, revision, "0032", is_transaction=True)

    assert "LOCK TABLE" in upgrade_from("0029")
    assert "LOCK TABLE" not in upgrade_from("0031")
