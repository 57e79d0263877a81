"""What an application is told about the database that it shares with the queue."""

import re

import pytest

from recovery import Queue, migrate, restore
from tests.migrations.engines import plain_engine
from tests.migrations.samples import run_script
from tests.plugins.commands import ROOT
from tests.plugins.databases import only_postgresql, only_sqlite


@pytest.mark.slow
@only_sqlite
@pytest.mark.parametrize(("has_tables", "by_engine"), [(False, False), (True, False), (True, True)])
def test_9_2_the_switch_to_wal_warns_about_backups(empty_url, tmp_path, caplog, has_tables, by_engine):
    if has_tables:
        run_script(empty_url, "CREATE TABLE recipes (id integer)")
    migrate(plain_engine(empty_url) if by_engine else empty_url)
    with Queue.open(empty_url) as queue:
        queue.backup(tmp_path / "copy.db")
    restore(f"sqlite:///{tmp_path}/restored.db", tmp_path / "copy.db")
    migrate(empty_url)
    assert caplog.text.count("no longer a backup") == has_tables


@pytest.mark.slow
@only_postgresql
def test_doctor_mends_a_sequence_that_is_behind(open_queue, database_url):
    def findings():
        return [finding for finding in queue.doctor() if "sequence" in finding.sentence]

    queue = open_queue(principal="me")
    queue.send("default", {})
    run_script(database_url, "SELECT setval('inbox_number_seq', 2, false)")
    assert findings() == []
    run_script(database_url, "SELECT setval('inbox_number_seq', 1, false)")
    (finding,) = findings()
    run_script(database_url, finding.command)
    queue.send("default", {})
    assert findings() == []


def test_the_documented_query_has_readable_times(backend, open_queue, engine):
    queries = re.findall(r"```sql\n(SELECT task_id.*?);", (ROOT / "docs/reference/tables.md").read_text(), re.DOTALL)
    task_id = open_queue(principal="me").send("default", {}).task_id
    with engine.connect() as connection:
        row = connection.exec_driver_sql(queries[backend == "postgresql"]).one()
    assert (row.task_id, row.ended) == (task_id, None)
    assert re.match(r"19(69-12-31|70-01-01) \d\d:\d\d:40", str(row.received))
