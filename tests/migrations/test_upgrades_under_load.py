"""An upgrade on PostgreSQL makes others wait, but never aborts their transactions (9.1).

This release cannot use older tables. So the traffic is SQL that locks them in the order of the releases that can.
"""

from __future__ import annotations

import itertools
import re
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest
import sqlalchemy as sa

from recovery import Busy, alembic_upgrade, migrate
from recovery.storage.migrate import _upgrade_to, migration_sql, upgrade
from recovery.storage.schema import VERSION, tables
from tests.migrations import samples
from tests.migrations.engines import in_revision, plain_engine
from tests.migrations.locks import wait_for_waiters
from tests.plugins.commands import PATIENCE_SECONDS, wait_for
from tests.plugins.databases import only_postgresql

pytestmark = only_postgresql
INTO_INBOX = (
    "INSERT INTO inbox (task_id, sender, message_id, fingerprint, payload, hops)"
    " VALUES (gen_random_uuid(), 's', 'm', 'f', '{}', 0)"
)
INTO_TASKS = (
    "INSERT INTO tasks (number, queue, priority, max_attempts, received_at, deadline, state, available_at, fence)"
    " VALUES (lastval(), 'q', 0, 3, 1, 9e9, 'pending', 1, (SELECT coalesce(max(fence), 0) FROM journal))"
)
THIS_DATABASE = "FROM pg_database WHERE datname = current_database()"
SEND = (INTO_INBOX, INTO_TASKS)
CLAIM = ("SELECT FROM tasks LIMIT 1 FOR UPDATE SKIP LOCKED", "SELECT FROM inbox, checkpoints LIMIT 1")
FINISH = ("SELECT FROM inbox, tasks LIMIT 1", "DELETE FROM outbox USING journal WHERE false")
DELIVER = ("UPDATE outbox SET attempts = 1", "SELECT FROM inbox, tasks LIMIT 1")


@pytest.fixture
def pool():
    with ThreadPoolExecutor(8) as threads:
        yield threads


def create(url, revision):
    """Create the tables of an earlier revision."""
    samples.run_script(url, migration_sql(url).partition(f"-- Running upgrade {revision} ->")[0] + "COMMIT")


@pytest.mark.slow
@pytest.mark.parametrize("statements", [SEND, CLAIM, DELIVER], ids=["send", "claim", "deliver"])
@pytest.mark.parametrize("way", ["migrate", "sql"])
def test_9_1_an_upgrade_in_the_middle_of_a_transaction(empty_url, pool, statements, way):
    """Whichever table the transaction has begun with, it gets the next one without waiting for a deadlock check."""
    create(empty_url, "0001")
    with psycopg.connect(empty_url) as user:
        user.execute("SET lock_timeout = '900ms'")
        user.execute(statements[0])
        if way == "migrate":
            upgrade = pool.submit(migrate, empty_url)
        else:
            upgrade = pool.submit(samples.run_script, empty_url, migration_sql(empty_url, from_revision="0001"))
        wait_for_waiters(empty_url, 1)
        user.execute(statements[1])
    upgrade.result(PATIENCE_SECONDS)
    assert migrate(empty_url, report=pytest.fail) == VERSION


@pytest.mark.slow
def test_9_1_a_sender_that_waits_for_the_upgrades_own_transaction(empty_url, pool):
    """The application's revision has locked a table first. One of the two must give up: the upgrade does."""
    create(empty_url, "0001")
    samples.run_script(empty_url, "CREATE TABLE orders (id integer)")
    with psycopg.connect(empty_url) as sender:
        with plain_engine(empty_url, "postgresql+psycopg2").connect() as connection:
            connection.exec_driver_sql("ALTER TABLE orders ADD note text")
            sender.execute(INTO_INBOX)
            order = pool.submit(sender.execute, "INSERT INTO orders VALUES (1)")
            wait_for_waiters(empty_url, 1)
            with pytest.raises(Busy, match="transaction_per_migration"):
                migrate(connection)
        order.result(PATIENCE_SECONDS)


@pytest.mark.slow
def test_9_1_tables_that_no_revision_changes_stay_free(empty_url):
    create(empty_url, "0031")
    with psycopg.connect(empty_url) as worker:
        worker.execute("DELETE FROM tasks")
        assert migrate(empty_url) == VERSION


@pytest.mark.slow
def test_9_1_a_new_index_does_not_wait_for_a_backup(empty_url, monkeypatch):
    """Revision 0025 only adds an index. A new column, as in later ones, has to wait."""
    create(empty_url, "0024")
    monkeypatch.setattr("recovery.storage.upgrades.revisions.VERSION", "0025")
    with psycopg.connect(empty_url) as backup:
        backup.execute("SELECT FROM inbox, tasks, outbox, journal, recovery_version")
        upgrade(
            sa.make_url(empty_url).set(drivername="postgresql+psycopg"), tables(), _upgrade_to("0025", tables(), str)
        )
        assert backup.execute("SELECT version_num FROM recovery_version").fetchone() == ("0025",)


@pytest.mark.slow
def test_9_1_a_later_call_gets_its_stronger_lock_beside_a_worker(empty_url, pool):
    """Revision 0006 only adds indexes, and 0007 alters the tasks."""
    create(empty_url, "0005")
    with psycopg.connect(empty_url) as worker:
        with in_revision(empty_url):
            alembic_upgrade("0006")
            claim = pool.submit(worker.execute, f"{CLAIM[0]}; UPDATE tasks SET attempts = 1")
            wait_for_waiters(empty_url, 1)
            alembic_upgrade("0007")
        claim.result(PATIENCE_SECONDS)


@pytest.mark.slow
def test_9_1_a_waiting_upgrade_names_the_blocking_session(empty_url, caplog, monkeypatch):
    monkeypatch.setattr("recovery.storage.backends.postgresql.migrations.WAIT_SECONDS", 0.1)
    create(empty_url, "0023")
    with psycopg.connect(empty_url, application_name="report") as report:
        report.execute("SELECT 'secret' FROM tasks")
        session = rf"pid {report.info.backend_pid} \(application 'report', transaction \d+ s old\)"
        with pytest.raises(Busy, match=session), in_revision(empty_url):
            alembic_upgrade(VERSION)
    assert re.search(session, caplog.text)
    assert "secret" not in caplog.text


def count_lock_requests(url, seconds):
    """Watch for so long, and return how many requests for a table's lock had to wait."""
    query = "SELECT waitstart FROM pg_locks WHERE relation = 'tasks'::regclass AND waitstart IS NOT NULL"
    starts = set()
    until = time.monotonic() + seconds
    with psycopg.connect(url, autocommit=True) as observer:
        while time.monotonic() < until:
            starts.update(observer.execute(f"{query} AND database = (SELECT oid {THIS_DATABASE})"))
            observer.execute("SELECT pg_sleep(0.05)")
    return len(starts)


def upgrade_after_a_write(url):
    with in_revision(url) as connection:
        connection.exec_driver_sql("CREATE TABLE orders (id integer)")
        alembic_upgrade(VERSION)


def run_printed_sql(url):
    samples.run_script(url, migration_sql(url, from_revision="0025"))


@pytest.mark.slow
@pytest.mark.parametrize("start", [migrate, upgrade_after_a_write, run_printed_sql])
def test_9_1_an_upgrade_behind_a_backup_asks_for_its_lock_once(empty_url, pool, start):
    create(empty_url, "0025")
    with psycopg.connect(empty_url) as backup:
        backup.execute("SELECT FROM tasks")
        requests = pool.submit(count_lock_requests, empty_url, 9)
        upgrade = pool.submit(start, empty_url)
        assert requests.result() == 1
        assert not upgrade.done()
    upgrade.result(PATIENCE_SECONDS)
    assert migrate(empty_url, report=pytest.fail) == VERSION


@pytest.mark.slow
def test_9_1_processes_that_migrate_together_behind_a_backup_ask_once(empty_url, pool):
    """Those that wait for the first are not using the tables, so there is no deadlock."""
    create(empty_url, "0025")
    with psycopg.connect(empty_url) as backup:
        backup.execute("SELECT FROM tasks")
        requests = pool.submit(count_lock_requests, empty_url, 8)
        upgrades = [pool.submit(migrate, empty_url) for _ in range(3)]
        assert requests.result() == 1
    assert [upgrade.result(PATIENCE_SECONDS) for upgrade in upgrades] == [VERSION] * 3


@pytest.mark.slow
def test_9_1_after_standing_back_an_upgrade_asks_for_the_full_time(empty_url, pool, monkeypatch, caplog):
    """The second reader has begun meanwhile, and ends when more than the time has passed in all."""
    monkeypatch.setattr("recovery.storage.backends.postgresql.migrations.WAIT_SECONDS", 8)
    create(empty_url, "0025")
    with psycopg.connect(empty_url) as first, psycopg.connect(empty_url) as second:
        first.execute("SELECT FROM tasks")
        upgrade = pool.submit(upgrade_after_a_write, empty_url)
        wait_for(lambda: "waiting for locks" in caplog.text)
        second.execute("SELECT FROM tasks")
        assert count_lock_requests(empty_url, 5) == 0
        first.commit()
        assert count_lock_requests(empty_url, 5) > 1
    upgrade.result(PATIENCE_SECONDS)


@pytest.mark.slow
def test_9_1_an_upgrade_that_stands_back_notices_who_waits_for_it(empty_url, pool, caplog):
    create(empty_url, "0025")
    samples.run_script(empty_url, "CREATE TABLE customers (id integer)")

    def upgrade_after_a_lock():
        with in_revision(empty_url) as connection:
            connection.exec_driver_sql("ALTER TABLE customers ADD note text")
            alembic_upgrade(VERSION)

    with psycopg.connect(empty_url) as report:
        report.execute("SELECT FROM tasks")
        upgrade = pool.submit(upgrade_after_a_lock)
        wait_for(lambda: "waiting for locks" in caplog.text)
        report.execute("SELECT FROM customers")
        with pytest.raises(Busy, match="transaction_per_migration"):
            upgrade.result(PATIENCE_SECONDS)


def repeat(url, transactions, has_begun, stop):
    with psycopg.connect(url) as connection:
        for number in itertools.count():
            for statement in transactions[number % len(transactions)]:
                connection.execute(statement)
            connection.commit()
            if number == 0:
                has_begun.wait(PATIENCE_SECONDS)
            if stop.is_set():
                return


@pytest.mark.release(part="soaks")
def test_9_1_twenty_upgrades_under_traffic(new_database, pool):
    """Senders, workers and a dispatcher never pause. Half of the upgrades begin at the oldest revision."""
    revisions = re.findall(r"^-- Running upgrade (\d+) ->", migration_sql("postgresql://"), re.MULTILINE)
    starts = itertools.chain.from_iterable(zip(itertools.repeat("0001"), itertools.cycle(reversed(revisions))))
    users = ([SEND], [SEND], [CLAIM, FINISH], [CLAIM, FINISH], [DELIVER])
    for start in itertools.islice(starts, 20):
        url, has_begun, stop = new_database(), threading.Barrier(len(users) + 1), threading.Event()
        create(url, start)
        traffic = [pool.submit(repeat, url, transactions, has_begun, stop) for transactions in users]
        try:
            has_begun.wait(PATIENCE_SECONDS)
            assert migrate(url) == VERSION
        finally:
            stop.set()
        for user in traffic:
            user.result(PATIENCE_SECONDS)
        with psycopg.connect(url) as connection:
            query = "SELECT deadlocks FROM pg_stat_database WHERE datname = current_database()"
            assert connection.execute(query).fetchone() == (0,)
