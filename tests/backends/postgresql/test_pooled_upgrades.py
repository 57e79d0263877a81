"""Behind PgBouncer, the tables get their schema, and no other client gets the settings of the upgrade (9.1)."""

import contextlib

import psycopg
import pytest

from recovery import Queue, migrate
from tests.migrations.engines import plain_engine, table_names
from tests.plugins.databases import only_postgresql
from tests.plugins.pgbouncer import SERVER_CONNECTIONS

pytestmark = [pytest.mark.slow, only_postgresql]


@pytest.mark.parametrize("driver", [None, "postgresql+psycopg2"])
def test_9_1_a_schema_behind_pgbouncer(empty_url, pooled, driver):
    url = pooled(empty_url)
    migrate(url if driver is None else plain_engine(url, driver), schema="jobs")
    with Queue.open(url, schema="jobs", principal="me") as queue:
        assert queue.send("default", {}).task_id == queue.claim("worker").task_id
    assert table_names(empty_url) == []
    with contextlib.ExitStack() as stack:
        for _ in range(SERVER_CONNECTIONS):  # Each holds one connection to the server, in a transaction.
            connection = stack.enter_context(psycopg.connect(url, prepare_threshold=None))
            assert connection.execute("SELECT current_schema(), current_setting('lock_timeout')").fetchone() == (
                "public",
                "0",
            )
