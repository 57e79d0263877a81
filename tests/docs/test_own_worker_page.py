"""The programs of docs/database/own-worker.md, as the page has them."""

import shlex
import sys
import types
from unittest.mock import Mock

import psycopg
import pytest
import sqlalchemy as sa

from recovery import Busy, Queue, migrate
from tests.docs.doc_blocks import BLOCK, FILE_NAME, run
from tests.plugins.commands import ROOT
from tests.plugins.databases import only_postgresql

BLOCKS = BLOCK.findall((ROOT / "docs/database/own-worker.md").read_text())
ORDERS = range(1, 41)


@pytest.mark.slow
def test_several_processes_give_the_same_report_on_both_databases(empty_url, tmp_path):
    for _, text in BLOCKS:
        if name := FILE_NAME.match(text):
            (tmp_path / name[1]).write_text(text)
    migration, session, *_ = (text for language, text in BLOCKS if language == "console")
    url = empty_url.replace("postgresql:", "postgresql+psycopg:")
    export = f"export DATABASE_URL={shlex.quote(url)}\n"
    run("console", export + migration, tmp_path)
    commands = "\n".join(line[2:] for line in session.splitlines() if line.startswith("$ "))
    report = run("console", export + commands.replace("1 2 3", " ".join(map(str, ORDERS))), tmp_path)
    assert report.splitlines() == [
        f"{order} {100 * order} pending running done pending sending sent" for order in ORDERS
    ]


@pytest.mark.parametrize("key", [None, "k"])
def test_the_worker_goes_on_after_a_failure_and_a_cancel(open_queue, engine, monkeypatch, key):
    queue = open_queue(principal="shop")
    payloads = [{"order": 1}, {}, {"order": 3}, {"order": 4}]
    task_ids = [queue.send("pricing", payload, key=key if payload else None).task_id for payload in payloads]

    def transact(work):
        if queue.task(task_ids[2]).state == "running":
            queue.cancel(task_ids[2])
        with engine.begin() as connection:
            return work(connection)

    monkeypatch.setitem(sys.modules, "database", Mock(settings=queue.settings, transact=transact))
    exec(next(text for _, text in BLOCKS if text.startswith("# worker.py")), {})
    assert [queue.task(task_id).state for task_id in task_ids] == ["done", "pending", "cancelled", "done"]


def database_module(monkeypatch, url):
    monkeypatch.setenv("DATABASE_URL", url.replace("postgresql:", "postgresql+psycopg:"))
    module = types.ModuleType("database")
    exec(BLOCKS[0][1], vars(module))
    monkeypatch.setitem(sys.modules, "database", module)
    return module


def test_the_program_repeats_a_transaction_after_a_conflict(monkeypatch):
    database = database_module(monkeypatch, "sqlite://")
    conflict = sa.exc.OperationalError("COMMIT", None, psycopg.errors.SerializationFailure())
    assert database.transact(Mock(side_effect=[Busy, conflict, "stored"])) == "stored"
    with pytest.raises(sa.exc.OperationalError, match="no such table"):
        database.transact(lambda connection: connection.execute(database.orders.select()))
    database.engine.dispose()


def test_a_wrong_url_fails_at_once(monkeypatch, tmp_path):
    database = database_module(monkeypatch, f"sqlite:///{tmp_path}/missing/shop.db")
    with pytest.raises(sa.exc.OperationalError):
        database.transact(Mock())


@only_postgresql
def test_the_program_does_not_repeat_a_transaction_whose_commit_was_cut_off(monkeypatch, database_url, engine):
    database = database_module(monkeypatch, database_url)

    def end_connection(connection):
        process_id = connection.exec_driver_sql("SELECT pg_backend_pid()").scalar()
        with engine.connect() as other:
            other.exec_driver_sql(f"SELECT pg_terminate_backend({process_id}, 10000)")

    work = Mock(side_effect=end_connection)
    with pytest.raises(sa.exc.OperationalError):
        database.transact(work)
    assert work.call_count == 1
    database.engine.dispose()


@only_postgresql
@pytest.mark.slow
def test_the_worker_goes_on_when_postgresql_restarts(backend, private_postgres, monkeypatch):
    url = private_postgres.create_database()
    migrate(url)
    database = database_module(monkeypatch, url)
    worker = next(text for _, text in BLOCKS if text.startswith("# worker.py"))
    with Queue.open(url, principal="shop") as queue:
        task_ids = [queue.send("pricing", {"order": order}).task_id for order in range(5)]
        restarting = worker.replace("100 * order_id", "restart() if order_id == 2 else 0")
        exec(restarting, {"restart": private_postgres.restart})
        assert [queue.task(task_id).state for task_id in task_ids] == ["done"] * 5
    database.engine.dispose()
