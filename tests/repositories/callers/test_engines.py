"""Clause 9.4 on the engines that applications have: `on` takes each as it is, and a rollback takes the task back."""

import contextlib
import fcntl
import logging
import subprocess
import sys
import traceback

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import Session

from recovery import (
    Busy,
    Fenced,
    InboxRepository,
    Message,
    Misconfigured,
    PayloadCollision,
    Queue,
    Receiver,
    SchemaMismatch,
    StatementFailed,
    Unavailable,
    migrate,
    open_engine,
    prepare_engine,
)
from tests.plugins.databases import only_postgresql, only_sqlite
from tests.plugins.queues import AUTH, check_callers_transaction, envelope
from tests.plugins.service import ApiInThread

SQLITE = ["plain", "recipe", "prepared", "prepared recipe", "recipe after prepare"]
if sys.version_info >= (3, 12):
    SQLITE += ["autocommit=False", "prepared autocommit=False"]


def on_engines(*kinds):
    pairs = [("postgresql" if "psycopg" in kind else "sqlite", kind) for kind in kinds]
    return pytest.mark.parametrize(("backend", "kind"), pairs, indirect=["backend"])


each_engine = on_engines(*SQLITE, "psycopg", "psycopg2")


@pytest.fixture
def make_engine(database_url):
    """Makes an engine of a kind, as an application would."""

    def make(kind, url=database_url, **options):
        if kind.endswith("autocommit=False"):
            options["connect_args"] = {"autocommit": False}
        engine = sa.create_engine(url.replace("postgresql:", f"postgresql+{kind}:"), **options)
        stack.callback(engine.dispose)
        if kind == "recipe after prepare":
            prepare_engine(engine)
        if "recipe" in kind:
            sa.event.listen(engine, "connect", lambda driver, _: setattr(driver, "isolation_level", None))
            sa.event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN"))
        return prepare_engine(engine) if kind.startswith("prepared") else engine

    with contextlib.ExitStack() as stack:
        yield make


@pytest.fixture
def engine(make_engine, kind):
    """The application's engine, which has a table `orders`."""
    engine = make_engine(kind)
    with engine.begin() as connection:
        connection.exec_driver_sql("CREATE TABLE orders (id TEXT)")
    return engine


def order(queue, bind, name):
    bind.execute(sa.text("INSERT INTO orders VALUES (:id)"), {"id": name})
    queue.on(bind).receive(envelope(name), AUTH)


def stored(queue, engine):
    """The orders, which must be the same as the tasks."""
    with engine.connect() as connection:
        orders = sorted(connection.exec_driver_sql("SELECT id FROM orders").scalars())
    assert sorted(task.message_id for task in queue.tasks()) == orders
    return orders


@each_engine
def test_9_4_the_tests_of_the_contract(queue, engine, unchanged):
    check_callers_transaction(queue, engine, unchanged)


@each_engine
def test_9_4_what_the_database_refuses(queue, engine):
    """It undoes that method only."""
    with engine.begin() as connection:
        connection.exec_driver_sql("CREATE UNIQUE INDEX one_each ON tasks (priority)")
    with engine.begin() as connection:
        order(queue, connection, "a")
        with pytest.raises(StatementFailed):
            queue.on(connection).receive_all([envelope("undone", priority=1), envelope("refused")], AUTH)
    assert stored(queue, engine) == ["a"]


@each_engine
def test_9_4_rows_and_tasks_stay_together(queue, engine):
    """Whichever comes first, and whatever error lies between."""
    for ending in ("rollback", "commit"):
        with Session(engine) as session:
            assert queue.on(session).tasks() == []
            InboxRepository(session, queue.settings).receive(envelope("a"), AUTH)
            session.execute(sa.text("INSERT INTO orders VALUES ('a')"))
            with pytest.raises(PayloadCollision):
                queue.on(session).receive_all([envelope("undone"), envelope("a", priority=1)], AUTH)
            order(queue, session, "b")
            assert queue.tasks() == []
            getattr(session, ending)()
    assert stored(queue, engine) == ["a", "b"]


@each_engine
@pytest.mark.parametrize("is_session", [False, True])
def test_9_4_a_savepoint_that_comes_first(queue, engine, is_session):
    """On a plain sqlite3 engine its RELEASE would commit. Each transaction of a connection is kept open anew."""
    with Session(engine) if is_session else engine.connect() as bind:
        for ending in ("rollback", "rollback", "commit"):
            with bind.begin_nested():
                with bind.begin_nested():
                    order(queue, bind, "a")
                undone = bind.begin_nested()
                order(queue, bind, "undone")
                undone.rollback()
            with bind.begin_nested():
                order(queue, bind, "b")
            assert queue.tasks() == []
            getattr(bind, ending)()
    assert stored(queue, engine) == ["a", "b"]


@pytest.mark.slow
@each_engine
def test_9_4_every_kind_of_statement(open_queue, engine):
    """Each driver binds parameters in its own way."""
    queue = open_queue(principal="shop", clock=None, backoff=3600, lease_seconds=3600)
    with engine.begin() as connection:
        inside = queue.on(connection)
        inside.receive_all([envelope(f"m-{n}", deadline=None, payload={"%s": "é%"}) for n in range(6)], AUTH)
        a, b, c, d, e, f = inside.claim_batch("w", 6)
        inside.checkpoint(inside.renew(a), {"step": 1})
        inside.finish(inside.resume(a), 1, then=[Message("next", {}, key="k"), Message("next", {"n": 2}, key="k")])
        with pytest.raises(Fenced):
            inside.finish(a, 2)
        inside.finish_batch([(b, "é"), (c, None)])
        assert inside.finish_and_claim(c, None, ["empty"]) is None
        inside.fail(d, "no")
        inside.release(e)
        inside.cancel(f.task_id)
        inside.retry(f.task_id)
        inside.pause("next")
        inside.note_worker("w")
        inside.settle(delivery := inside.claim_reply("d", ["agent-a"]), delivered=False, permanent=True)
        inside.replay(delivery.reply_id)
        assert inside.access(inside.create_token("ann", operates=True)).name == "ann"
        assert (b.payload, type(b.lease_until)) == ({"%s": "é%"}, float)
        lists = ("tasks", "replies", "queues", "workers", "recipients", "counts")
        before = [getattr(inside, name)() for name in lists]
    assert [getattr(queue, name)() for name in lists] == before
    assert before[-1].ended["done"] == 3


@on_engines(*SQLITE)
def test_9_4_a_write_after_a_read(queue, engine, kind):
    """Another writer between the two harms only an engine that begins before it reads."""
    with engine.connect() as connection:
        connection.exec_driver_sql("WITH o AS (SELECT replace(id, 'a', 'b') FROM orders) SELECT * FROM o").all()
        assert queue.on(connection).tasks() == []
        queue.receive(envelope("between"), AUTH)
        with contextlib.nullcontext() if kind in ("plain", "prepared") else pytest.raises(Busy, match="Roll back"):
            queue.on(connection).receive(envelope(), AUTH)
            connection.exec_driver_sql("DELETE FROM orders")


@on_engines(*(kind for kind in SQLITE if "prepare" in kind))
def test_9_4_a_prepared_engine(engine, clock):
    """It rolls back DDL and released savepoints, also after AUTOCOMMIT, and a Queue can share it."""
    writes = ["/* a */ -- b\n create table t (n)", "WITH n AS (SELECT 1) INSERT INTO orders SELECT * FROM n"]
    with Queue(engine, allowed_sources={"agent-a"}, clock=clock) as queue:
        for statement in writes:
            with engine.connect() as connection:
                connection.exec_driver_sql(statement)
        with engine.connect() as connection, connection.begin_nested():
            connection.exec_driver_sql("INSERT INTO orders VALUES ('released')")
        assert (sa.inspect(engine).has_table("t"), stored(queue, engine)) == (False, [])
        with engine.begin() as connection:
            order(queue, connection, "a")
        queue.finish(queue.claim("w"), 1)
        assert stored(queue, engine) == ["a"]


@only_sqlite
def test_9_4_prepare_engine_keeps_what_the_engine_does(queue, make_engine):
    """Its timeout stays, though the queue's own transactions change it, and so do VACUUM and pragmas."""
    engine = make_engine("prepared", connect_args={"timeout": 30}, pool_size=1)
    with engine.connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
        connection.exec_driver_sql("CREATE TABLE orders (id TEXT)")
        connection.exec_driver_sql("VACUUM")
    Queue(engine).claim("w")
    with engine.begin() as connection:
        connection.exec_driver_sql("PRAGMA foreign_keys = ON")
        pragmas = [connection.exec_driver_sql(f"PRAGMA {name}").scalar() for name in ("busy_timeout", "foreign_keys")]
        order(queue, connection, "a")
    assert (pragmas, stored(queue, engine)) == ([30_000, 1], ["a"])


@on_engines("plain", "psycopg", "psycopg2", *(["autocommit=True"] if sys.version_info >= (3, 12) else []))
def test_9_4_a_driver_that_commits_by_itself(queue, make_engine, kind):
    """It is refused with the reason, also inside a savepoint, and nothing is stored."""
    engine = make_engine(kind)
    setting = ("isolation_level", None) if kind == "plain" else ("autocommit", True)
    sa.event.listen(engine, "connect", lambda driver, _: (driver.rollback(), setattr(driver, *setting)))
    with engine.connect() as connection, connection.begin():
        for begin in (contextlib.nullcontext, connection.begin_nested)[: 1 if "psycopg" in kind else 2]:
            with pytest.raises(Misconfigured, match="task would not be rolled back"), begin():
                queue.on(connection).receive(envelope(), AUTH)
    assert queue.tasks() == []


@only_sqlite
def test_9_6_two_copies_of_sqlite(database_url, make_engine):
    """They would write at the same time."""
    pytest.importorskip("pysqlite3")
    queue = Queue.open(database_url.replace("sqlite:", "sqlite+pysqlite3:"))
    with queue, make_engine("plain").begin() as connection, pytest.raises(Misconfigured, match="same driver"):
        queue.on(connection)


@on_engines("psycopg2")
def test_10_1_errors_of_psycopg2(queue, engine):
    """Each has its class, and none shows a payload."""
    ack, payload = queue.receive(envelope(), AUTH), {"text": "s3cret"}
    with engine.connect() as first, engine.connect() as second:
        first.exec_driver_sql("ALTER TABLE inbox ADD CHECK (length(payload) < 10)")
        with pytest.raises(StatementFailed) as raised:
            queue.on(first).receive(envelope("m-2", payload=payload), AUTH)
        assert payload["text"] not in "".join(traceback.format_exception(raised.value))
        second.exec_driver_sql("SET LOCAL lock_timeout = 1")
        inside = queue.on(second)
        with pytest.raises(Busy):
            inside.cancel(ack.task_id)
        process = second.scalar(sa.text("SELECT pg_backend_pid()"))
        first.exec_driver_sql(f"SELECT pg_terminate_backend({process}, 60000)")
        with pytest.raises(Unavailable):
            inside.cancel(ack.task_id)


@on_engines("psycopg2")
def test_9_12_psycopg2_announces_at_commit(engine, make_engine):
    """The queue takes the engine's URL, but not the engine itself."""
    with pytest.raises(Misconfigured, match=r"Queue.open\(engine.url\)"):
        Queue(prepare_engine(make_engine("psycopg2")))
    with Queue.open(engine.url, principal="shop") as queue, make_engine("psycopg").connect() as listening:
        listening.exec_driver_sql("LISTEN recovery")
        listening.commit()
        with engine.begin() as connection:
            queue.on(connection).send("mail", {})
        assert len(list(listening.connection.driver_connection.notifies(timeout=60, stop_after=1))) == 1


def test_9_2_a_url_of_another_driver(backend, database_url):
    """Its options for that driver are translated or left out."""
    scheme, options = {
        "sqlite": ("sqlite+aiosqlite", {"timeout": "30", "check_same_thread": "false"}),
        "postgresql": ("postgresql+asyncpg", {"ssl": "prefer", "prepared_statement_cache_size": "0"}),
    }[backend]
    with Queue.open(sa.make_url(database_url).set(drivername=scheme).update_query_dict(options)) as queue:
        assert queue.tasks() == []


@on_engines("plain", "psycopg2")
def test_9_4_another_database(queue, kind, make_engine, database_url, new_migrated, empty_url, tmp_path, caplog):
    """It gets one warning, and another name of the same database none. Without tables, `migrate` is no remedy."""
    caplog.set_level(logging.WARNING)
    (tmp_path / "link.db").symlink_to(sa.make_url(database_url).database)
    alias = f"sqlite:///{tmp_path}/link.db" if kind == "plain" else f"{database_url}?application_name=shop"
    for url, warnings in ((alias, 0), (other := new_migrated(), 1), (other, 1)):
        with make_engine(kind, url).begin() as connection:
            queue.on(connection).receive(envelope(), AUTH)
        assert caplog.text.count("another database") == warnings
    with make_engine(kind, empty_url).begin() as connection, pytest.raises(SchemaMismatch) as raised:
        queue.on(connection).receive(envelope(), AUTH)
    assert "another database" in str(raised.value)
    assert "migrate" not in str(raised.value)


def test_10_1_a_missing_table_of_apply(database_url):
    """`recovery migrate` would not create it."""
    with Receiver.open(database_url) as receiver, pytest.raises(SchemaMismatch, match=r"^`apply` uses a table"):
        receiver.accept("reply:1", "{}", lambda connection, *_: connection.exec_driver_sql("DELETE FROM missing"))


@only_postgresql
@pytest.mark.parametrize(
    ("change", "words"),
    [
        ({"query": {"options": "-cserch_path=public"}}, 'parameter "serch_path"'),
        ({"database": "missing"}, '"missing" does not exist'),
    ],
)
def test_10_1_what_the_server_said(database_url, change, words):
    """A server that refuses the connection has been reached."""
    with pytest.raises(Unavailable, match=f"refused. The server said: .*{words}"):
        Queue.open(sa.make_url(database_url).set(**change))


@only_postgresql
def test_10_1_the_service_keeps_what_the_server_said(database_url, postgres_server):
    """Its clients must not learn the name of the database."""
    name = sa.make_url(database_url).database
    admin = open_engine(postgres_server.admin_url).execution_options(isolation_level="AUTOCOMMIT")
    with ApiInThread(database_url) as api, admin.connect() as connection:
        token = api.queue.create_token("shop", sends_to=["default"])
        connection.exec_driver_sql(f'ALTER DATABASE "{name}" ALLOW_CONNECTIONS false')
        api.queue.engine.dispose()
        with pytest.raises(Unavailable, match=name):
            api.queue.counts()
        status, problem = api.call("POST", "/v1/tasks", {"to": "default", "payload": {}}, token)
    admin.dispose()
    assert status == 503
    assert name not in str(problem)


SENDS_ITSELF = """
import sys, recovery
from recovery.worker import Worker

def go_on(payload):
    return recovery.handlers.Finish(None, then=[recovery.Message("default", payload)])

with recovery.Queue.open(sys.argv[1], principal="shop", max_hops=10**6, chain_tasks_max=10**6) as queue:
    queue.send("default", {})
    print(flush=True)
    Worker(queue, go_on).run()
"""


@pytest.mark.release(part="soaks")
@on_engines("plain", "prepared")
def test_9_4_a_thousand_transactions_beside_a_busy_worker(database_url, engine):
    """Each loads a row, changes it and commits, every other one with a task. None fails."""
    with engine.begin() as connection:
        connection.exec_driver_sql("INSERT INTO orders VALUES (0)")
    command = [sys.executable, "-c", SENDS_ITSELF, database_url]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as worker, Queue.open(database_url, principal="a") as queue:
        try:
            worker.stdout.readline()
            queue.wait(queue.tasks(newest=False)[0].task_id, 60)
            done_before = queue.counts().ended["done"]
            for _ in range(1000):
                with Session(engine) as session, session.begin():
                    number = int(session.scalar(sa.text("SELECT id FROM orders"))) + 1
                    if number % 2:
                        queue.on(session).send("mail", {"number": number})
                    session.execute(sa.text("UPDATE orders SET id = :id"), {"id": number})
            counts = queue.counts()
            assert worker.poll() is None
        finally:
            worker.terminate()
    assert number == 1000
    assert counts.open["pending"] >= 500
    assert counts.ended["done"] > done_before


@pytest.mark.slow
@on_engines(*(kind for kind in SQLITE if "prepare" in kind))
@pytest.mark.parametrize("is_open_elsewhere", [False, True])
def test_9_4_a_connection_that_is_older_than_wal_takes_the_write_lock(make_engine, kind, tmp_path, is_open_elsewhere):
    url = f"sqlite:///{tmp_path}/new.db"
    engine = make_engine(kind, url)
    migrate(engine)
    with engine.begin() as connection, Queue.open(url) as queue:
        if not is_open_elsewhere:
            queue.close()
        connection.exec_driver_sql("CREATE TABLE orders (id TEXT)")
        with (tmp_path / "new.db-wal").open() as log, pytest.raises(BlockingIOError):
            fcntl.flock(log, fcntl.LOCK_EX | fcntl.LOCK_NB)
