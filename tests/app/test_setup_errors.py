"""The errors for the usual mistakes in an application say what to do."""

import subprocess
import sys

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import Session

from recovery import Busy, InvalidEnvelope, Misconfigured, Queue, SchemaMismatch, migrate
from tests.plugins.commands import ROOT
from tests.plugins.databases import only_postgresql, only_sqlite


@pytest.mark.parametrize("change", ["DROP TABLE recovery_version", "UPDATE recovery_version SET version_num = '0006'"])
def test_missing_or_old_tables(database_url, engine, change):
    """An application that manages the tables with its own Alembic is not sent to `recovery migrate` alone."""
    with engine.begin() as connection:
        connection.exec_driver_sql(change)
    with pytest.raises(SchemaMismatch, match=r"your application's Alembic.*recovery migrate --url [^*]+$"):
        Queue.open(database_url)


def test_a_relative_path_that_flask_has_put_under_instance(tmp_path, monkeypatch, caplog):
    """Each text names both files. None advises `recovery migrate`, which would create a second database."""
    monkeypatch.chdir(tmp_path)
    wrong, right = tmp_path / "lib.db", tmp_path / "instance" / "lib.db"
    right.parent.mkdir()
    engine = sa.create_engine(f"sqlite:///{right}")
    with Queue.open("sqlite:///lib.db", principal="lib", lazy=True) as queue:
        with Session(engine) as session, pytest.raises(SchemaMismatch) as without_tables:
            queue.on(session)
        migrate(engine)
        with pytest.raises(SchemaMismatch) as without_file:
            queue.tasks()
    engine.dispose()
    for text in (str(without_tables.value), str(without_file.value), caplog.text):
        assert [part in text for part in (str(wrong), str(right), "engine.url", "migrate")] == [True, True, True, False]


def test_an_engine_in_place_of_a_url():
    with pytest.raises(Misconfigured, match=r"not Engine\. .* pass engine\.url"):
        Queue.open(sa.create_engine("sqlite:///shop.db"))


@only_sqlite
def test_a_send_beside_a_session_that_has_written(database_url):
    engine = sa.create_engine(database_url)
    with Queue.open(database_url, principal="shop", busy_seconds=0.01) as queue, Session(engine) as session:
        session.execute(sa.text("DELETE FROM tasks"))
        with pytest.raises(Busy, match=r"queue\.on\(session\)\.send"):
            queue.send("mail", {})
        assert not queue.on(session).send("mail", {}).duplicate
    engine.dispose()


@only_sqlite
@pytest.mark.parametrize("result", [None, 2, {"secret": 1}])
def test_a_send_of_what_a_function_has_returned(open_queue, result):
    with pytest.raises(InvalidEnvelope, match=r"the name of a queue or a Message.*function\.message") as raised:
        open_queue(principal="shop").send(result)
    assert raised.value.field == "to"
    assert "secret" not in str(raised.value)


WITHOUT_PSYCOPG = """
import sys
sys.modules["psycopg"] = None
import recovery, sqlalchemy as sa

engine = sa.create_engine(sys.argv[1].replace("postgresql:", "postgresql+psycopg2:"))
with recovery.Queue.open(engine.url, principal="shop", lazy=True) as queue:
    with engine.begin() as connection:
        queue.on(connection).send("mail", {})
    for call in (queue.tasks, queue.engine.connect, lambda: recovery.Queue.open(engine.url)):
        try:
            call()
        except recovery.Misconfigured as error:
            print(error)
"""


@pytest.mark.slow
@only_postgresql
def test_9_15_lazy_needs_psycopg_only_for_its_own_connections(database_url, queue):
    ran = subprocess.run(
        [sys.executable, "-c", WITHOUT_PSYCOPG, database_url], cwd=ROOT, capture_output=True, text=True
    )
    assert (ran.stderr, ran.stdout.count("need psycopg 3"), len(queue.tasks())) == ("", 3, 1)
