"""Requests that 0.1.0 (schema 0011) has suspended go on, and its worker and its service run beside this release."""

from contextlib import ExitStack

import pytest

from recovery import App, InvalidEnvelope, Misconfigured, Queue, handlers, migrate
from recovery.remote.webhooks import WebhookReceiver
from recovery.testing import run_claimable, run_request
from recovery.worker import Worker
from recovery.worker.dispatcher import Dispatcher
from tests.plugins.commands import Command, unpack_release
from tests.plugins.service import Api
from tests.plugins.sites import SECRET, Site
from tests.plugins.steps import Bank, app_of, attention, payroll

pytestmark = pytest.mark.slow
beside_schema_0011 = pytest.mark.release(part="versions")
"""Marks the tests that run both releases side by side. CI runs only the other tests, which check stored data."""
OLD_FIRM = """
import recovery
assert not hasattr(recovery.Queue, "resolve")
app = recovery.App()
def plan(name):
    return name.upper()
@app.handler("request")
def request(payload, task):
    name = task.once(plan, "ann")
    return [name, task.call("echo", {"n": 1}), task.ask("boss", "Go?"), task.once(plan, "bob"), task.call("echo", {})]
app.handler("echo")(lambda payload: payload)
"""
RESULT = ["ANN", {"n": 1}, "yes", "BOB", {}]
WORK = ("work", "--as", "firm", "--app", "firm:app", "--once")


def plan(name):
    return name.upper()


def new_firm(*, has_names):
    def request(payload, task):
        steps = (task.named(name) if has_names else task for name in "abcde")
        name = next(steps).once(plan, "ann")
        first = [name, next(steps).call("echo", {"n": 1}), next(steps).ask("boss", "Go?")]
        return [*first, next(steps).once(plan, "bob"), next(steps).call("echo", {})]

    return app_of(request=request, echo=lambda payload: payload)


@pytest.fixture
def released(tmp_path, empty_url):
    """The command of 0.1.0 (schema 0011) on its own tables. Python prefers the package in the folder where it runs."""
    folder = tmp_path / "released"
    folder.mkdir()
    unpack_release("0.1.0-schema-0011", folder)
    (folder / "firm.py").write_text(OLD_FIRM)
    command = Command(folder, empty_url)
    command.run = lambda *arguments: command.end(command.start(*arguments))
    assert command.run("migrate").code == 0
    yield command
    command.close()


@pytest.mark.parametrize("has_names", [False, True])
def test_11_24_a_request_of_schema_0011_goes_on(released, has_names):
    """Its `once` has no stored arguments, so giving it a name counts as a difference."""
    released.run("send", "--as", "me", "--to", "request", "--id", "r", "go")
    for _ in range(3):
        released.run(*WORK)
    migrate(released.url)
    with Queue.open(released.url, principal="firm") as queue:
        task = queue.explain("r").task
        assert task.state == "suspended"
        assert run_request(queue, new_firm(has_names=has_names), task.task_id, answers={"boss": "yes"}).result == RESULT
        assert len(queue.tasks(queue="echo")) == 2
        assert attention(queue) == ({"steps_differ": 1} if has_names else {})


@beside_schema_0011
def test_9_2_workers_of_both_releases_take_turns(released):
    migrate(released.url)
    app = new_firm(has_names=False)
    with Queue.open(released.url, principal="firm") as queue:
        task_id = queue.send("request", {}).task_id
        run_claimable(queue, app, queues=["request"])
        for _ in range(2):
            assert released.run(*WORK).code == 0
        queue.answer(queue.questions()[0].task_id, "yes", by="boss")
        run_claimable(queue, app, queues=["request"])
        for _ in range(2):
            released.run(*WORK)
        assert (queue.task(task_id).result, attention(queue)) == (RESULT, {})


@beside_schema_0011
def test_11_21_a_worker_of_schema_0011_leaves_kept_steps_alone(released):
    """It fails the retry at its first step, and passes its key on."""
    migrate(released.url)
    bank = Bank("ann")
    app = app_of(request=payroll, pay=bank.pay)
    (released.folder / "firm.py").write_text(
        "def pay(payload, task): task.call('pay', {'to': 'ann'})\nholder = lambda _: 1"
    )
    with Queue.open(released.url, principal="firm") as queue:
        request = run_request(queue, app, queue.send("request", {}, key="k").task_id).task_id
        queue.send("request", {}, key="k")
        retry = queue.retry(request).task_id
        released.run("work", "--queue", "request", "--handler", "firm:holder", "--once")
        run_claimable(queue, app, queues=["pay"])
        released.run("work", "--as", "firm", "--queue", "request", "--handler", "firm:pay", "--once")
        assert queue.task(retry).state == "failed"
        bank.closed.clear()
        assert run_request(queue, app, queue.retry(request).task_id).state == "done"
    assert bank.paid == ["bob", "eve", "ann"]


@pytest.mark.parametrize("backend", ["sqlite"], indirect=True)
@beside_schema_0011
def test_6_11_a_new_worker_uses_the_service_of_schema_0011(released):
    """Unnamed steps work. For a name, it says what to do."""
    token = released.run(
        "token",
        "create",
        "firm",
        *(f"--{right}={name}" for name in ("request", "echo", "boss") for right in ("send", "work")),
    ).out
    with Queue.open(Api(released).url.replace("//", f"//:{token.strip()}@")) as queue:
        unnamed = queue.send("request", {}).task_id
        run_claimable(queue, new_firm(has_names=False))
        assert [step.state for step in queue.explain(unnamed).steps] == [None, "done", "asked"]
        named = queue.send("request", {}).task_id
        run_claimable(queue, new_firm(has_names=True))
        assert "Upgrade the service" in queue.task(named).reason
        assert queue.retry_warnings([named]) == {}
        assert not queue.retry_batch([named])[0].duplicate
        with pytest.raises(Misconfigured, match="too old for approvals"):
            Worker(queue, plan, approval="boss")


@beside_schema_0011
def test_11_30_a_task_that_waits_for_approval_meets_schema_0011(released):
    """Its worker is not bound, but gets no task that waits or was refused. A no that it has stored counts."""
    migrate(released.url)
    app, runs = App(), []
    app.handler("echo", approval="boss")(runs.append)
    with Queue.open(released.url, principal="firm") as queue:
        waiting, refused, refused_there, approved = (queue.send("echo", {"n": n}).task_id for n in range(4))
        run_claimable(queue, app)
        questions = {question.caller: question.task_id for question in queue.questions()}
        queue.answer(questions[refused], "no", "boss")
        assert released.run(*WORK).out == ""
        assert "May this task run" in released.run("questions").out
        assert [released.run("show", task_id).code for task_id in (waiting, refused)] == [0, 0]
        for task_id, answer in ((refused_there, "no"), (approved, "yes")):
            assert released.run("answer", questions[task_id], answer, "--as", "boss").code == 0
        assert [outcome.state for outcome in run_claimable(queue, app)] == ["cancelled", "done"]
    assert runs == [{"n": 3}]


def test_14_15_a_question_of_schema_0011_gets_its_notice_and_a_comment(released, monkeypatch):
    """Its worker asks after the migration, and goes on. Its service clearly refuses a comment, and a dispatcher."""
    migrate(released.url)
    released.run("send", "--as", "me", "--to", "request", "--id", "r", "go")
    for _ in range(3):
        released.run(*WORK)
    with ExitStack() as stack:
        queue, site = stack.enter_context(Queue.open(released.url)), Site(stack).listen()
        options = {"receiver": WebhookReceiver(site.url, SECRET), "recipients": ["boss"], "questions": True}
        Dispatcher(queue, **options).run(drain=True)
        (notice,) = site.verified()
        monkeypatch.setenv("RECOVERY_TOKEN", queue.create_token("boss", answers=True))
        remote = stack.enter_context(Queue.open(Api(released).url))
        with pytest.raises(Misconfigured, match="too old"):
            Dispatcher(remote, **options).step()
        with pytest.raises(InvalidEnvelope, match="comment"):
            remote.answer(notice["task_id"], "yes", comment="Gladly.")
        queue.answer(notice["task_id"], "yes", "boss", comment="Gladly.")
        assert released.run("show", notice["task_id"]).code == 0
        released.run(*WORK[:-1], "--drain")
        assert (notice["question"], queue.explain("r").task.result) == ("Go?", RESULT)


@beside_schema_0011
def test_16_4_a_worker_of_schema_0011_ignores_a_budget_which_still_covers_what_it_sends(released):
    migrate(released.url)
    with Queue.open(released.url, principal="firm") as queue:
        task_id = queue.send("request", {}, budget_usd=1).task_id

        def spend(payload):
            handlers.report_cost(1)
            raise handlers.Later(0)

        Worker(queue, spend, queues=["request"]).run(once=True)
        assert released.run(*WORK).code == 0
        assert queue.task(task_id).state == "suspended"
        assert queue.claim("w", ["echo"]) is queue.claim("w", ["request"]) is None
        assert [task.reason.partition(":")[0] for task in queue.tasks()] == ["budget spent"] * 2
