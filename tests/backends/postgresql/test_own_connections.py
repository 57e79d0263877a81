"""A connection that the queue has opened itself keeps its settings, and sends BEGIN with the first statement."""

from __future__ import annotations

import pytest
import sqlalchemy as sa

from recovery import Busy, Queue
from tests.migrations.samples import run_script
from tests.plugins.databases import only_postgresql

pytestmark = only_postgresql
NAMES = ("synchronous_commit", "transaction_isolation", "enable_seqscan", "statement_timeout", "lock_timeout")
SETTINGS = "SELECT " + ", ".join(f"current_setting('{name}')" for name in NAMES)
DEFAULTS = ("off", "repeatable read", "on", "0", "0")


@pytest.fixture
def queue(database_url):
    """A queue in a database whose defaults do not suit it."""
    name = sa.make_url(database_url).database
    run_script(
        database_url,
        f'ALTER DATABASE "{name}" SET synchronous_commit = off;'
        f"ALTER DATABASE \"{name}\" SET default_transaction_isolation = 'repeatable read';",
    )
    with Queue.open(database_url, principal="me", busy_seconds=0.5) as queue:
        yield queue


@pytest.fixture
def seen(queue):
    return settings_at_commits(queue)


def settings_at_commits(queue):
    seen = []
    sa.event.listen(queue.engine, "commit", lambda it: seen.append(it.connection.cursor().execute(SETTINGS).fetchone()))
    return seen


@pytest.mark.slow
def test_9_3_each_write_has_the_settings_of_the_library(queue, seen):
    """Before and after the connection has served a caller, whose transaction has the defaults."""
    for _ in range(2):
        queue.send("default", {})
        queue.finish(queue.claim("w"), 1)
        assert seen == [("on", "read committed", "off", "30s", "500ms")] * 3
        queue.counts()  # This returns the connection of the last write to the pool.
        seen.clear()
        with queue.engine.begin():
            pass
        assert seen == [DEFAULTS]
        seen.clear()


@pytest.mark.parametrize("level", ["off", "local", "remote_write", "on", "remote_apply"])
def test_9_3_synchronous_commit_is_raised_and_never_lowered(database_url, level):
    """On a connection that is tuned, and on one that has served a caller."""
    run_script(database_url, f'ALTER DATABASE "{sa.make_url(database_url).database}" SET synchronous_commit = {level};')
    with Queue.open(database_url, principal="me") as queue:
        seen = settings_at_commits(queue)
        queue.send("default", {})
        with queue.engine.begin():
            pass
        queue.send("default", {})
    own = level if level == "remote_apply" else "on"
    assert [settings[0] for settings in seen] == [own, level, own]


def test_a_report_may_scan_tables(queue, seen):
    queue.send("default", {})
    queue.counts()
    assert [settings[1:3] for settings in seen] == [("read committed", "off"), ("repeatable read", "on")]


def test_a_connection_that_died_in_the_pool_is_replaced(queue, database_url, caplog):
    """Even by `claim`, which is not repeated after a lost COMMIT. Nothing is logged."""
    queue.send("default", {})
    run_script(
        database_url,
        "SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity"
        " WHERE datname = current_database() AND pid <> pg_backend_pid();",
    )
    assert (queue.claim("w").attempt, caplog.records) == (1, [])


@pytest.mark.slow
def test_an_error_of_the_first_statement_leaves_the_connection_usable(queue, engine, caplog):
    queue.send("default", {})
    claim = queue.claim("w")
    with engine.begin() as connection:
        connection.exec_driver_sql("SELECT 1 FROM tasks FOR UPDATE")
        with pytest.raises(Busy):
            queue.finish(claim, 1)
    queue.finish(claim, 1)
    assert (queue.task(claim.task_id).state, caplog.records) == ("done", [])
