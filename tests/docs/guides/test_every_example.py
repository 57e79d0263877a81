"""Each example in the guides on tasks and databases has a run at real size, or a reason why it has none."""

import ast
import re
from pathlib import Path

from tests.docs.guides.examples import PAGES, blocks, example

PROGRAM_AS_HANDLER = re.compile(r"recovery work .* -- ", re.DOTALL)
LEFT_OUT = {
    ("choose", "# copy_tables.py"): "copies tables, and has no tasks",
    ("migrate", "def upgrade"): "is a migration",
    ("repositories", "# async_shop.py"): "takes one task through its states, and has no loop",
    ("repositories", "# refund.py"): "stores one receipt, and has no tasks",
    ("sqlalchemy", "ChargeAttempt"): "needs a bank; test_customer_webhooks_page.py runs the same pattern under kills",
    ("sqlalchemy", "# test_ordering.py"): "is a test, with a manual clock and no worker process",
    ("sqlalchemy", "sslmode="): "only sets a URL",
    ("handlers", "from jobs import export"): "only sends two tasks; their function has a run",
    ("job-table", "# exports.py"): "has its own run, in test_job_table_page.py",
    ("job-table", "adopt.send()"): "only adds three rows",
    ("live-progress", "# live.py"): "only reads tasks; test_live_progress_page.py runs it",
    ("limits", "--rate 1/hour"): "shows the message about one waiting task",
    ("limits", "backlog=100_000"): "only sends, and needs 100,000 tasks to reach its limit",
    ("send", "queue.claim("): "takes one task through its states, and has no loop",
    ("send", "queue.cancel("): "only cancels one task",
    ("testing", "# test_orders.py"): "is a test, with a manual clock and no worker process",
    ("testing", "# test_shop.py"): "is a test, with a manual clock and no worker process",
    ("testing", "def refund"): "is a test, with a manual clock and no worker process",
    ("workflows", "bank.CardDeclined"): "is a fragment of a function, which the tests of clause 11.36 run",
    ("workflows", "cat > merge"): "runs four programs for each request, which would take too long",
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
