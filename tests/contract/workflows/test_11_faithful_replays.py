"""A replay is the same as the first run, or fails with advice that works (clauses 11.21, 11.25 and 11.37)."""

import pytest

from recovery.model.failures import short_error
from recovery.testing import run_claimable
from tests.plugins.steps import app_of, run_to_end, started


@pytest.fixture
def queue(open_queue):
    return open_queue(principal="firm")


def test_11_2_a_list_has_the_safe_remedy_and_only_show_has_the_other(queue):
    mails = []

    def release(subject):
        return app_of(request=lambda _, task: task.call("mail", {"subject": subject}), mail=mails.append)

    task_id = started(queue, release("Welcome"))
    run_claimable(queue, release("Welcome!"))
    reason = queue.task(task_id).reason
    assert short_error(reason).endswith(f"If the code has changed, restore it, then run: recovery retry {task_id[:12]}")
    assert "--from-start" not in reason
    assert queue.explain(task_id).next.endswith(f"recovery retry {task_id[:12]} --from-start")
    assert (run_to_end(queue, release("Welcome"), task_id).state, mails) == ("done", [{"subject": "Welcome"}])
