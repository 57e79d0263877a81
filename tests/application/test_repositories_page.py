"""The programs of docs/database/repositories.md, as the page has them."""

import shlex
import sys
from unittest.mock import Mock

import pytest

from recovery import Busy
from tests.plugins.commands import ROOT
from tests.proof.doc_blocks import BLOCK, FILE_NAME, run

BLOCKS = BLOCK.findall((ROOT / "docs/database/repositories.md").read_text())
ORDERS = range(1, 41)


@pytest.mark.slow
def test_several_processes_give_the_same_report_on_both_databases(empty_url, tmp_path):
    for _, text in BLOCKS:
        if name := FILE_NAME.match(text):
            (tmp_path / name[1]).write_text(text)
    migration, session, _ = (text for language, text in BLOCKS if language == "console")
    url = empty_url.replace("postgresql:", "postgresql+psycopg:")
    export = f"export DATABASE_URL={shlex.quote(url)}\n"
    run("console", export + migration, tmp_path)
    commands = "\n".join(line[2:] for line in session.splitlines() if line.startswith("$ "))
    report = run("console", export + commands.replace("1 2 3", " ".join(map(str, ORDERS))), tmp_path)
    assert report.splitlines() == [
        f"{order} {100 * order} pending running done pending sending sent" for order in ORDERS
    ]


def test_the_worker_goes_on_after_a_failure_and_a_cancel(open_queue, engine, monkeypatch):
    queue = open_queue(principal="shop")
    payloads = [{"order": 1}, {}, {"order": 3}, {"order": 4}]
    task_ids = [queue.send("pricing", payload).task_id for payload in payloads]

    def transact(work):
        if queue.task(task_ids[2]).state == "running":
            queue.cancel(task_ids[2])
        with engine.begin() as connection:
            return work(connection)

    monkeypatch.setitem(sys.modules, "database", Mock(settings=queue.settings, transact=transact))
    exec(next(text for _, text in BLOCKS if text.startswith("# worker.py")), {})
    assert [queue.task(task_id).state for task_id in task_ids] == ["done", "pending", "cancelled", "done"]


def test_the_program_repeats_a_transaction_after_busy(monkeypatch):
    monkeypatch.setenv("DATABASE_URL", "sqlite://")
    program = {}
    exec(BLOCKS[0][1], program)
    assert program["transact"](Mock(side_effect=[Busy, "stored"])) == "stored"
    program["engine"].dispose()
