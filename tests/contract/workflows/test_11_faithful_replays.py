"""A replay is the same as the first run, or fails with advice that works (clauses 11.21, 11.25 and 11.37)."""

import pytest

from recovery import CallFailed, Permanent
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


@pytest.mark.parametrize("ships", [True, False], ids=["ships", "returns"])
@pytest.mark.parametrize("kind", ["once", "call"])
@pytest.mark.parametrize("is_named", [True, False], ids=["named", "unnamed"])
def test_11_21_only_a_retry_goes_on_after_a_cleanup(queue, is_named, kind, ships):
    effects = []

    def fulfil(_, task):
        def do(what):
            steps = task.named(what) if is_named else task
            steps.once(effects.append, what) if kind == "once" else steps.call("do", {"what": what})

        do("charge")
        try:
            if "refund" not in effects:
                raise ConnectionError
        except ConnectionError:
            do("refund")
            raise
        if ships:
            do("ship")
            task.sleep(1)

    app = app_of(request=fulfil, do=lambda payload: effects.append(payload["what"]))
    task = run_to_end(queue, app)
    assert (task.state, effects) == ("failed", ["charge", "refund"])
    assert short_error(task.reason).endswith(f"To go on all the same, run: recovery retry {task.task_id[:12]}")
    assert "keeps these cleanups" in str(queue.retry_warnings([task.task_id]))
    assert (run_to_end(queue, app, task.task_id).state, effects) == ("done", ["charge", "refund", *["ship"] * ships])


def test_11_21_a_sleep_after_an_error_is_no_such_cleanup(queue):
    errors = [ConnectionError()]
    effects = []

    def fulfil(_, task):
        try:
            if errors:
                raise errors.pop()
        except ConnectionError:
            task.named("pause").sleep(60)
        task.once(effects.append, "ship")

    assert (run_to_end(queue, app_of(request=fulfil)).state, effects) == ("done", ["ship"])


@pytest.mark.parametrize("added", [None, "before", "inside"])
def test_11_21_a_fallback_goes_on_even_if_a_deploy_adds_a_step(queue, added):
    effects = []

    def refuses(_):
        raise Permanent

    def fulfil(_, task, added=None):
        if added == "before":
            task.named("log").once(effects.append, "log")
        try:
            task.named("express").call("express", {})
        except CallFailed:
            if added == "inside":
                task.named("log").once(effects.append, "log")
            task.named("post").call("post", {})
        task.named("mail").once(effects.append, "mail")

    task_id = started(queue, app_of(request=fulfil))
    run_claimable(queue, app_of(request=fulfil, express=refuses))
    run_claimable(queue, app_of(request=lambda _, task: fulfil(_, task, added), post=lambda _: effects.append("post")))
    assert (queue.task(task_id).state, effects) == ("done", ["post", *["log"] * bool(added), "mail"])
