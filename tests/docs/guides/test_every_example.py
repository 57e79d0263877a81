"""Each example on tasks, workflows and databases has a run at real size, or a reason why it has none."""

import ast
import re
from pathlib import Path

from tests.docs.guides.examples import PAGES, blocks, example

PROGRAM_AS_HANDLER = re.compile(r"recovery work .* -- ", re.DOTALL)
IS_A_TEST = "is a test, with a manual clock and no worker process"
LEFT_OUT = {
    ("database/move", "# copy_tables.py"): "copies tables, and has no tasks",
    ("database/alembic", "def upgrade"): "is a migration",
    ("database/repositories", "# first_task.py"): "takes one task through its states, and has no loop",
    ("database/repositories", "# async_shop.py"): "takes one task through its states, and has no loop",
    ("database/receipts", "# refund.py"): "stores one receipt, and has no tasks",
    ("web/fastapi", "# test_ordering.py"): IS_A_TEST,
    ("tasks/arguments", "# reports.py"): "only shows the type of one argument",
    ("tasks/change", "# jobs.py"): "only shows that one old task still runs",
    ("tasks/handlers", "Queue.open"): "only sends one task; its handler has a run",
    ("tasks/job-table", "# exports.py"): "has its own run, in test_job_table_page.py",
    ("tasks/job-table", "adopt.send()"): "only adds three rows",
    ("tasks/keys", "queue.cancel("): "only cancels one task",
    ("tasks/limits", "--rate 1/hour"): "shows the message about one waiting task",
    ("tasks/limits", "backlog=100_000"): "only sends, and needs 100,000 tasks to reach its limit",
    ("tasks/progress", "# photos.py"): "only reports progress",
    ("tasks/progress", "# live.py"): "only reads tasks; test_live_progress_page.py runs it",
    ("tasks/schedules", "add_schedule"): "only stores a schedule",
    ("tasks/testing", "# test_orders.py"): IS_A_TEST,
    ("tasks/testing", "# test_shop.py"): IS_A_TEST,
    ("tasks/testing", "def refund"): IS_A_TEST,
    ("tasks/workers", "# jobs.py"): "is the function of web/embedded, which has a run",
    ("workflows/changes", "# shop.py"): "is the first step of the workflow in workflows/failures, which has a run",
    ("workflows/failures", "bank.CardDeclined"): "is a fragment of a function, which the tests of clause 11.36 run",
    ("reference/connections", "sslmode="): "only sets a URL",
    ("reference/workflows", "cat > merge"): "runs four programs for each request, which would take too long",
}


def examples_with_a_run():
    """Yield the arguments of each call of `example` in the tests of the guides."""
    for path in Path(__file__).parent.glob("test_*_guides.py"):
        for node in ast.walk(ast.parse(path.read_text("utf-8"))):
            if isinstance(node, ast.Call) and ast.unparse(node.func) == "example":
                yield tuple(map(ast.literal_eval, node.args))


def test_each_example_has_a_run_or_a_reason():
    covered = {example(page, words) for page, words in [*examples_with_a_run(), *LEFT_OUT]}
    missing = [
        f"{page}.md:\n{text}"
        for page in PAGES
        for language, text in blocks(page)
        if (language in ("py", "python") or PROGRAM_AS_HANDLER.search(text)) and text not in covered
    ]
    assert not missing, "Add a run to tests/docs/guides/, or a reason to LEFT_OUT, for:\n" + "\n".join(missing)
