"""The program of docs/tasks/job-table.md."""

import runpy

import pytest
import sqlalchemy as sa

from recovery.testing import run_claimable
from tests.docs.guides.examples import example

pytestmark = pytest.mark.slow


def test_each_open_row_gets_one_task_and_follows_its_outcome(open_queue, database_url, tmp_path):
    source = tmp_path / "exports.py"
    source.write_text(example("tasks/job-table", "# exports.py").replace("sqlite:///shop.db", database_url))
    names = runpy.run_path(str(source), run_name="exports")
    app, job, sessions = names["app"], names["Job"], names["Session"]
    queue = open_queue(principal="shop", clock=None)
    names["Base"].metadata.create_all(names["engine"])
    run_claimable(queue, app)
    with sessions.begin() as session:
        session.add_all(job(status=status) for status in ("done", "failed", *["running", "queued"] * 300))
        names["start"](session, cancelled := job())
        queue.on(session).cancel(cancelled.task_id)
        names["start"](session, restarted := job())
        queue.on(session).cancel(restarted.task_id)
        queue.on(session).cancel(queue.on(session).retry(cancelled.task_id).task_id)
        restarted.task_id = "of a later run, which is still open"
        names["start"](session, replaced := job())
        replaced.task_id = "of another later run"
    queue.send_all([names["adopt"].message()] * 2)
    run_claimable(queue, app)
    with sessions() as session:
        counts = sa.select(job.status, sa.func.count(), sa.func.count(job.task_id)).group_by(job.status)
        counted = sorted(session.execute(counts))
    assert counted == [("cancelled", 1, 1), ("done", 601, 600), ("failed", 1, 0), ("queued", 2, 2)]
    assert queue.count_tasks(function="export") == 604
    assert queue.count_tasks(function="export", state="failed") == 1  # The replaced one has done nothing.
    names["engine"].dispose()
