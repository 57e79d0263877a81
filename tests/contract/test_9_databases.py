"""Section 9 of the contract: creating, opening and sharing a database, and the caller's own transactions.

Crashes are in tests/storage, lost connections and PgBouncer in tests/backends, and upgrades in tests/migrations.
"""

from __future__ import annotations

import concurrent.futures
import stat
import sys
from pathlib import Path
from typing import Any

import pytest
import sqlalchemy as sa

from recovery import (
    InvalidEnvelope,
    Misconfigured,
    PayloadCollision,
    Queue,
    Receiver,
    SchemaMismatch,
    migrate,
    open_engine,
    prepare_engine,
)
from tests.plugins.databases import only_postgresql
from tests.plugins.processes import exit_code, fork
from tests.plugins.queues import AUTH, SETTINGS, check_callers_transaction, envelope


def plain_engine(url, **options):
    """An application's own engine. SQLAlchemy 2.0 would take psycopg2 unless the URL names the driver."""
    return sa.create_engine(url.replace("postgresql:", "postgresql+psycopg:"), **options)


def test_9_1_migrate(backend, empty_url):
    """`migrate` creates the tables and, on SQLite, the file, for its owner only; again it changes nothing."""
    assert migrate(empty_url) == migrate(empty_url)
    with Queue.open(empty_url, **SETTINGS) as queue:
        queue.receive(envelope(deadline=4e9), AUTH)
        migrate(empty_url)
        assert queue.counts().received == 1
    if backend == "sqlite":
        file = Path(str(sa.make_url(empty_url).database))
        assert stat.S_IMODE(file.stat().st_mode) == 0o600


@pytest.mark.slow
def test_9_1_prefixes_share_a_database(empty_url):
    """Two applications with different table prefixes do not see each other."""
    for prefix in ("one_", "two_"):
        migrate(empty_url, table_prefix=prefix)
    with Queue.open(empty_url, table_prefix="one_", **SETTINGS) as one:
        one.receive(envelope(deadline=4e9), AUTH)
    with Queue.open(empty_url, table_prefix="two_", **SETTINGS) as two:
        assert two.counts().received == 0


def tables(url):
    """The tables of a database."""
    engine = open_engine(url)
    with engine.connect() as connection:
        names = sa.inspect(connection).get_table_names()
    engine.dispose()
    return names


@pytest.mark.parametrize("kind", [Queue, Receiver])
def test_9_2_missing_tables(empty_url, tmp_path, kind):
    """A database without tables, or no file at all: the error names the command to run, and nothing is created."""
    before = list(tmp_path.iterdir())
    with pytest.raises(SchemaMismatch, match="recovery migrate"):
        kind.open(empty_url)
    assert list(tmp_path.iterdir()) == before
    if not empty_url.startswith("sqlite"):
        assert tables(empty_url) == []


@pytest.mark.parametrize(("version", "advice"), [("0000", "recovery migrate"), ("9999", "Upgrade recovery")])
def test_9_2_another_version(database_url, engine, unchanged, version, advice):
    """Tables that are too old or too new are refused, each with what to do, and stay as they are."""
    with engine.begin() as connection:
        connection.execute(
            sa.text("UPDATE recovery_version SET version_num = :version, oldest_usable = :version"),
            {"version": version},
        )
    for kind in (Queue, Receiver):
        with unchanged(), pytest.raises(SchemaMismatch, match=advice):
            kind.open(database_url)


def test_9_2_opening_changes_nothing(database_url, engine, unchanged):
    """A queue opens while another connection holds the write lock, and leaves the database as it was."""
    with unchanged(), engine.begin() as connection:
        connection.execute(sa.text("UPDATE recovery_version SET version_num = version_num"))
        Queue.open(database_url, busy_seconds=0.5).close()


@pytest.mark.parametrize(
    "url",
    [
        "nonsense", "sqlite://", "sqlite:///:memory:", "sqlite:///x.db?mode=memory", "sqlite:///x.db?cache=shared",
        "sqlite+pysqlcipher:///x.db", "mysql://h/d",
    ],
)  # fmt: skip
def test_9_2_refused_urls(tmp_path, monkeypatch, url):
    """Databases in memory, other drivers and other databases are refused before any file is created."""
    monkeypatch.chdir(tmp_path)
    for call in (Queue.open, Receiver.open, migrate):
        with pytest.raises(Misconfigured):
            call(url)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.slow
def test_9_2_a_file_without_wal(tmp_path):
    """A file in another journal mode is switched to WAL, beside the application's idle connection."""
    url = f"sqlite:///{tmp_path}/recovery.db"
    migrate(url)
    plain = plain_engine(url)
    with plain.connect() as connection:
        assert connection.exec_driver_sql("PRAGMA journal_mode = DELETE").scalar() == "delete"
        connection.rollback()
        with pytest.raises(Misconfigured, match="WAL"):
            Queue.open(f"{url}?mode=ro")
        with Queue.open(url, principal="shop") as queue:
            queue.send("mail", {})
            assert connection.exec_driver_sql("SELECT count(*) FROM tasks").scalar() == 1
            assert connection.exec_driver_sql("PRAGMA journal_mode").scalar() == "wal"
    plain.dispose()


@pytest.mark.slow
@only_postgresql
def test_9_2_another_encoding(backend, postgres_server):
    """A database that is not in UTF-8 is refused."""
    url = postgres_server.create_database()
    name = sa.make_url(url).database
    postgres_server.drop_database(url)
    create = f"CREATE DATABASE {name} ENCODING 'LATIN1' LOCALE 'C' TEMPLATE template0"
    administrator = plain_engine(postgres_server.admin_url, isolation_level="AUTOCOMMIT")
    with administrator.connect() as connection:
        connection.execute(sa.text(create))
    administrator.dispose()
    try:
        with pytest.raises(Misconfigured, match="UTF8"):
            migrate(url)
            Queue.open(url)
    finally:
        postgres_server.drop_database(url)


def test_9_3_durable_whatever_the_defaults_are(backend, database_url, clock):
    """At each COMMIT, the settings that make it durable are on, though the server's defaults say otherwise."""
    engine = open_engine(database_url)
    asked = "SHOW synchronous_commit" if backend == "postgresql" else "PRAGMA synchronous"
    if backend == "postgresql":
        with engine.begin() as connection:
            name = sa.make_url(database_url).database
            connection.exec_driver_sql(f'ALTER DATABASE "{name}" SET synchronous_commit = off')
            connection.exec_driver_sql(
                f"ALTER DATABASE \"{name}\" SET default_transaction_isolation = 'repeatable read'"
            )
        engine.dispose()
    seen = []
    opened: Any = Queue(engine, **SETTINGS, clock=clock)
    with opened as queue:

        @sa.event.listens_for(engine, "commit")
        def look(connection):
            cursor = connection.connection.cursor()
            cursor.execute(asked)
            seen.append(cursor.fetchone()[0])
            cursor.close()

        queue.receive(envelope(), AUTH)
        queue.finish(queue.claim("w"), 1)
        queue.settle(queue.claim_reply("d"), delivered=True)
    engine.dispose()
    assert len(seen) >= 5
    assert set(seen) <= ({"on", "remote_apply"} if backend == "postgresql" else {2, 3})


def test_9_4_the_callers_transaction(own_queue, engine, unchanged):
    """What the methods do is there after the caller's COMMIT, and gone after their ROLLBACK."""
    check_callers_transaction(own_queue, engine, unchanged)


def test_9_4_an_error_undoes_that_method_only(own_queue, engine):
    """After an error, the caller's transaction goes on, with all that came before and after."""
    with engine.begin() as connection:
        bound = own_queue.on(connection)
        bound.receive(envelope("before"), AUTH)
        with pytest.raises(PayloadCollision):
            bound.receive_all([envelope("undone"), envelope("before", priority=1)], AUTH)
        with pytest.raises(InvalidEnvelope):
            bound.receive(envelope("bad", priority=99), AUTH)
        bound.receive(envelope("after"), AUTH)
    assert own_queue.counts().received == 2


def test_9_4_refused_connections(own_queue, engine, database_url):
    """Without a transaction or with AUTOCOMMIT, Misconfigured is raised."""
    with engine.connect() as connection, pytest.raises(Misconfigured):
        own_queue.on(connection).receive(envelope(), AUTH)
    plain = plain_engine(database_url, isolation_level="AUTOCOMMIT")
    with plain.connect() as connection, connection.begin(), pytest.raises(Misconfigured):
        own_queue.on(connection).receive(envelope(), AUTH)
    plain.dispose()
    assert own_queue.counts().received == 0


def test_9_4_engines(backend, database_url):
    """An engine of the caller's own must be prepared before its first connection."""
    plain = plain_engine(database_url)
    with pytest.raises(Misconfigured, match="prepare_engine"):
        Queue(plain)
    with plain.connect(), pytest.raises(Misconfigured):
        prepare_engine(plain)
    plain.dispose()
    engine = prepare_engine(plain_engine(database_url))
    with Queue(engine, **SETTINGS) as queue:
        queue.receive(envelope(deadline=4e9), AUTH)
    with engine.connect() as connection:  # The queue does not close an engine that it was given.
        assert connection.execute(sa.text("SELECT 1")).scalar() == 1
    engine.dispose()


def test_9_5_threads_share_a_queue(queue):
    """Eight threads on one queue: every task is claimed once and done once."""
    acks = queue.receive_all([envelope(f"m-{number}") for number in range(80)], AUTH)

    def work(number):
        done = []
        while claim := queue.claim(f"w-{number}"):
            queue.finish(claim, number)
            done.append(claim.task_id)
        return done

    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        done = [task_id for tasks in pool.map(work, range(8)) for task_id in tasks]
    assert sorted(done) == sorted(ack.task_id for ack in acks)
    assert queue.counts().ended["done"] == 80


def test_9_5_a_forked_child_uses_the_queue(queue):
    """Parent and child go on with the same object, and neither disturbs the other."""
    queue.receive(envelope("before"), AUTH)
    child = fork(lambda: queue.receive_all([envelope(f"child-{number}") for number in range(5)], AUTH))
    for number in range(5):
        queue.receive(envelope(f"parent-{number}"), AUTH)
    assert exit_code(child) == 0
    assert queue.counts().received == 11


@pytest.mark.slow
def test_9_10_without_a_url(tmp_path, monkeypatch):
    """Without a URL, RECOVERY_URL counts, else the same file for every program of this user."""
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("LOCALAPPDATA", str(tmp_path))
    monkeypatch.delenv("XDG_DATA_HOME", raising=False)
    monkeypatch.setenv("RECOVERY_URL", f"sqlite:///{tmp_path}/mine.db")
    migrate(f"sqlite:///{tmp_path}/mine.db")
    with Queue.open(**SETTINGS) as queue:
        queue.receive(envelope(deadline=4e9), AUTH)
    monkeypatch.delenv("RECOVERY_URL")
    with pytest.raises(SchemaMismatch, match="recovery migrate"):
        Queue.open()
    if sys.platform == "linux":
        (tmp_path / ".local/share/recovery").mkdir(parents=True)
        migrate(f"sqlite:///{tmp_path}/.local/share/recovery/recovery.db")
        with Queue.open() as queue:
            assert queue.counts().received == 0
