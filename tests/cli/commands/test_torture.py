"""The options of `recovery torture`. `make torture` has the long runs."""

import json
import os
import subprocess
import sys

import pytest
import sqlalchemy as sa

from benchmarks.harness.databases import IMAGE, Tables
from recovery import Queue
from tests.plugins.databases import only_postgresql

pytestmark = pytest.mark.release(part="tortures")


def torture(*options, program=("-m", "recovery")):
    command = [sys.executable, *program, "torture", "--minutes=0.1", "--seed=1", "--json", *options]
    return subprocess.run(command, capture_output=True, text=True, timeout=400, check=False)


def report_of(*options):
    ran = torture(*options)
    assert ran.returncode == 0, ran.stdout + ran.stderr
    report = json.loads(ran.stdout)
    assert min(report["kills"], report["tenant_pauses"], report["done_by_recovery_work"]) > 0
    return report


@pytest.mark.torture
@only_postgresql
def test_your_database_stays_as_it_was(database_url, tmp_path):
    """Its tables, tasks and sessions are untouched. `--out` keeps the report, and is never overwritten."""
    with Queue.open(database_url, principal="me") as queue, Tables(database_url).begin() as connection:
        ack, names = queue.send("default", {}), set(sa.inspect(connection).get_table_names())
        report = report_of("--url", database_url, "--out", tmp_path)
        assert (queue.task(ack.task_id).state, set(sa.inspect(connection).get_table_names())) == ("pending", names)
    assert "is from an earlier run" in " ".join(torture("--out", tmp_path).stderr.split())
    assert json.loads((tmp_path / "report.json").read_text()) == report
    assert (tmp_path / "timeline.png").exists()


LOSES_A_TASK = """
from benchmarks.torture import deletions
from recovery.cli.app import main

restore_deleted = deletions.restore_deleted


def lose_a_task_first(tables):
    prefix = tables.prefix
    sent = f"SELECT number FROM {prefix}tasks JOIN {prefix}inbox USING (number) WHERE root IS NULL"
    with tables.begin() as connection:
        for (number,) in connection.exec_driver_sql(f"{sent} AND state = 'done' AND keep IS NULL LIMIT 5").all():
            for name in reversed(deletions.COPIED):
                connection.exec_driver_sql(f"DELETE FROM {prefix}{name} WHERE number = {number}")
    return restore_deleted(tables)


deletions.restore_deleted = lose_a_task_first
main()
"""


@pytest.mark.torture
def test_a_task_that_was_deleted_without_keep_is_reported_as_lost():
    ran = torture(program=("-c", LOSES_A_TASK))
    assert ran.returncode == 1, ran.stderr
    assert json.loads(ran.stdout)["lost"] > 0


IGNORES_PAUSES = """
from recovery import Queue
from recovery.cli.app import main

Queue.pause = lambda *_, **__: None
main()
"""


@pytest.mark.torture
def test_a_start_during_a_tenants_pause_is_reported():
    ran = torture("--minutes=0.5", program=("-c", IGNORES_PAUSES))
    assert ran.returncode == 1, ran.stderr
    assert "started during its pause" in json.loads(ran.stdout)["findings"][0]


@pytest.mark.torture
def test_a_container_is_killed():
    """Nothing is lost by that."""
    assert report_of("--container", IMAGE)["crashes"] > 0


@pytest.mark.torture
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can mount a small disk")
def test_the_disk_is_filled():
    """Nothing is lost by that."""
    assert report_of("--full-disk")["full_disks"] > 0


@pytest.mark.parametrize(
    ("options", "sentence"),
    [
        (["--minutes=0"], "above 0 and at most 1440"),
        (["--embedded", "--container=postgres"], "only one of"),
        (["--embedded", "--full-disk"], "is for SQLite"),
        (["--url=sqlite:///missing/folder/queue.db"], "Name a file elsewhere"),
    ],
)
def test_unusable_options_are_refused(options, sentence):
    """The exit code is 2, and a sentence says what to do."""
    ran = torture(*options)
    assert ran.returncode == 2, ran.stderr
    assert sentence in " ".join(ran.stderr.split()), ran.stderr


STOPPED_DURING_A_FORK = """
import os, signal, sys, time
from benchmarks.torture.faults import fork

signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
os.register_at_fork(after_in_parent=lambda: signal.raise_signal(signal.SIGTERM))
fork(lambda: time.sleep(600))
"""


def test_a_stop_during_a_fork_ends_the_run_and_the_new_process():
    command = [sys.executable, "-c", STOPPED_DURING_A_FORK]
    ran = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert (ran.returncode, ran.stderr) == (143, "")
