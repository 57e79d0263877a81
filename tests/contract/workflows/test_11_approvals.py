"""A worker that insists on approval, with a database and with a token."""

from contextlib import ExitStack

import pytest

from recovery import App, Approval, AuthContext, Message, Misconfigured, Queue, Unauthorized, Unavailable
from recovery.handlers import Finish, Permanent, report_cost
from recovery.testing import run_claimable, run_request
from recovery.worker import Worker
from tests.plugins.service import ApiInThread

HOUR = 3_600.0
also_with_token = pytest.mark.parametrize("publisher", ["database", "token"], indirect=True)


class Publisher:
    """A worker of the queue `publish`. `claims` has those with which its handler was called."""

    def __init__(self, queue):
        self.queue, self.claims, self.errors = queue, [], []

    def publish(self, payload, claim):
        self.claims.append(claim)
        if self.errors:
            raise self.errors.pop()
        return "published"

    def run(self, handler=None, **options):
        """Work on all that is claimable, and return the state in which each claim has left its task."""
        app = App()
        app.handler("publish", **{"approval": "boss", **options})(handler or self.publish)
        return [outcome.state for outcome in run_claimable(self.queue, app)]


@pytest.fixture
def queue(open_queue):
    return open_queue(principal="coder")


@pytest.fixture
def publisher(request, queue, open_queue, database_url, clock, monkeypatch):
    with ExitStack() as stack:
        if getattr(request, "param", "database") == "database":
            yield Publisher(open_queue(principal="publisher"))
            return
        token = queue.create_token("publisher", sends_to=["boss", "chief", "pay"], works_on=["publish"])
        monkeypatch.setenv("RECOVERY_TOKEN", token)
        api = stack.enter_context(ApiInThread(database_url, clock=clock, backoff=2.0))
        yield Publisher(stack.enter_context(Queue.open(api.url)))


def answer(queue, text):
    """Answer the only open question, and return it."""
    (question,) = queue.questions()
    queue.answer(question.task_id, text, question.queue)
    return question


def sent(queue, payload=None, **options):
    return queue.send("publish", payload or {"commit": "c0ffee"}, **{"max_attempts": 1, **options}).task_id


@also_with_token
def test_11_28_the_task_runs_after_a_yes_and_asking_costs_no_attempt(queue, publisher, clock):
    task_id = sent(queue, {"approval": {"by": "boss"}, "answer": "yes"})
    assert (publisher.run(), publisher.claims) == (["suspended"], [])
    assert "waits for the approval of 'boss'" in queue.explain(task_id).next
    clock.advance(5)
    question = answer(queue, "yes")
    assert (question.sender, question.caller, question.payload["choices"]) == ("publisher", task_id, ["yes", "no"])
    assert question.title == "May this task run in 'publish'?"
    assert question.payload["question"] == (
        "May this task run in 'publish'?\nsender: 'coder'\nmax_attempts: 1\n"
        'payload: {\n  "approval": {\n    "by": "boss"\n  },\n  "answer": "yes"\n}'
    )
    clock.advance(5)
    assert publisher.run() == ["done"]
    (claim,) = publisher.claims
    assert (claim.attempt, claim.approval) == (1, Approval("boss", 1005.0, question.task_id))
    story = queue.explain(task_id)
    assert "approved by 'boss'" in story.work and story.steps == ()
    changes = [(change.to_state, change.at) for change in story.timeline if change.subject == "task"]
    assert changes[2:5] == [("suspended", 1000.0), ("pending", 1005.0), ("running", 1010.0)]


@also_with_token
def test_11_30_a_no_cancels_the_task_for_every_worker_and_passes_its_key_on(queue, publisher):
    first, second = sent(queue, key="site"), sent(queue, key="site")
    assert publisher.run() == ["suspended"]
    answer(queue, "no")
    task = queue.task(first)
    assert (task.state, task.reason) == ("cancelled", "'boss' has refused its approval")
    assert queue.retry_warnings([first]) == {}
    with pytest.raises(Unauthorized, match="Only an operator"):
        queue.retry(first, AuthContext("coder"))
    assert publisher.run(approval=None) == ["done"]
    assert [claim.task_id for claim in publisher.claims] == [second]


@also_with_token
def test_11_30_the_comment_on_a_yes_is_in_the_claim_and_that_on_a_no_in_the_reason(queue, publisher):
    approved, refused = sent(queue), sent(queue)
    publisher.run()
    for question, text in zip(queue.questions(), ("yes", "no"), strict=True):
        queue.answer(question.task_id, text, "boss", comment="It is Friday.")
    publisher.run()
    assert [claim.approval.comment for claim in publisher.claims] == ["It is Friday."]
    assert queue.task(refused).reason == "'boss' has refused its approval: It is Friday."
    assert [queue.explain(task_id).comment for task_id in (approved, refused)] == ["It is Friday.", None]
    assert "comment   'It is Friday.'" in str(queue.explain(approved))


@also_with_token
def test_11_30_a_no_that_an_earlier_release_has_stored_cancels_too(queue, publisher, engine):
    task_id = sent(queue)
    publisher.run()
    answer(queue, "yes")
    with engine.begin() as connection:
        connection.exec_driver_sql("""UPDATE outbox SET result = '"no"'""")
    assert (publisher.run(), publisher.claims) == (["cancelled"], [])
    assert (queue.task(task_id).reason, queue.task(task_id).attempts) == ("'boss' has refused its approval", 0)


@also_with_token
def test_11_31_a_yes_expires_before_an_attempt_and_asking_gives_no_attempt_back(queue, publisher, clock):
    task_id = sent(queue, max_attempts=3)
    publisher.errors = [OSError()] * 3
    publisher.run(approval_valid_seconds=HOUR)
    clock.advance(5 * HOUR)  # Its time counts from the answer.
    assert "one yes allows up to 3 attempts" in answer(queue, "yes").payload["question"]
    assert publisher.run(approval_valid_seconds=HOUR) == ["pending"]
    clock.advance(HOUR - 1)
    assert publisher.run(approval_valid_seconds=HOUR) == ["pending"]
    clock.advance(2)
    assert publisher.run(approval_valid_seconds=HOUR) == ["suspended"]
    text = answer(queue, "yes").payload["question"]
    assert "The yes of 'boss' has expired." in text and "a part of its effect" in text
    assert publisher.run(approval_valid_seconds=HOUR) == ["failed"]
    assert [claim.attempt for claim in publisher.claims] == [1, 2, 3] and queue.task(task_id).attempts == 3


@pytest.mark.slow
def test_11_31_a_yes_is_checked_after_each_wait_and_steps_survive_switching(queue, publisher, clock):
    effects = []

    async def handler(payload, task):
        for number in range(3):
            await task.once(effects.append, number)
            await task.sleep(HOUR)

    task_id = sent(queue)
    publisher.run(handler, approval=None)
    for expected in ([0], [0, 1]):
        clock.advance(HOUR)
        assert (publisher.run(handler, approval_valid_seconds=HOUR), effects) == (["suspended"], expected)
        answer(queue, "yes")
        publisher.run(handler, approval_valid_seconds=HOUR)
    clock.advance(HOUR)
    assert (publisher.run(handler, approval=None), effects) == (["done"], [0, 1, 2])
    assert [step.kind for step in queue.explain(task_id).steps] == ["once", "sleep"] * 3


def test_11_31_a_yes_to_another_person_does_not_count(queue, publisher):
    sent(queue)
    publisher.run()
    answer(queue, "yes")
    assert publisher.run(approval="chief") == ["suspended"]
    assert "now asks 'chief'" in answer(queue, "yes").payload["question"]
    publisher.run(approval="chief")
    assert [claim.approval.by for claim in publisher.claims] == ["chief"]


@pytest.mark.slow
@also_with_token
def test_11_32_a_retry_and_a_continuation_ask_again(queue, publisher):
    first = sent(queue)
    publisher.run()
    answer(queue, "yes")
    queue.cancel(first)
    retry = queue.retry(first).task_id
    assert publisher.run() == ["suspended"]
    assert f"a retry of task {first[:12]}" in answer(queue, "yes").payload["question"]
    publisher.run()
    queue.continue_task(first, {"prompt": "Once more."})
    assert publisher.run() == ["suspended"]
    assert [claim.task_id for claim in publisher.claims] == [retry]


def test_11_29_a_question_warns_only_of_a_task_that_may_have_run(queue, publisher):
    task_id = sent(queue)
    publisher.run()
    answer(queue, "no")
    queue.retry(task_id)
    publisher.run()
    assert "which never began" in answer(queue, "yes").payload["question"]
    publisher.errors = [Permanent()]
    publisher.run()
    for _ in range(2):  # The second time, only an earlier retry has run.
        queue.retry(task_id)
        publisher.run()
        assert "may have had its effect" in answer(queue, "no").payload["question"]


def test_11_32_the_retry_of_a_request_asks_again_for_its_call(queue, publisher):
    app = App()
    app.handler("release")(lambda payload, task: task.call("publish", payload, max_attempts=1))
    task_id = queue.send("release", {}).task_id
    publisher.errors = [Permanent()]
    run_claimable(queue, app)
    publisher.run()
    answer(queue, "yes")
    assert publisher.run() == ["failed"]
    run_claimable(queue, app)
    queue.retry(task_id)
    assert (publisher.run(), len(publisher.claims)) == (["suspended"], 1)
    answer(queue, "no")
    assert [outcome.state for outcome in run_claimable(queue, app)] == ["failed"]


@pytest.mark.slow
@pytest.mark.parametrize("is_blocked", [False, True])
def test_11_32_the_calls_of_a_retry_wait_for_its_yes(queue, publisher, is_blocked):
    """A retry sends the unfinished calls of its steps without any worker."""

    def handler(payload, task):
        return task.call("pay", payload)

    task_id = sent(queue, key="site")
    publisher.run(handler)
    answer(queue, "yes")
    publisher.run(handler)
    queue.cancel(task_id)
    holder = sent(queue, key="site") if is_blocked else ""
    queue.cancel(queue.retry(task_id).task_id)
    retry = queue.retry(task_id).task_id
    queue.cancel(holder)
    assert (publisher.run(handler), queue.claim("bank", ["pay"])) == ([], None)
    assert answer(queue, "yes").caller == retry
    assert publisher.run(handler) == []
    queue.finish(queue.claim("bank", ["pay"]), "paid")
    assert (publisher.run(handler), queue.task(retry).result) == (["done"], "paid")


def test_11_32_no_yes_survives_a_restore(queue, publisher, command):
    sent(queue)
    publisher.run()
    before = answer(queue, "yes")
    assert command.run("restored").code == 0
    assert publisher.run() == ["suspended"]
    after = answer(queue, "yes")
    assert "restored" in after.payload["question"] and after.task_id != before.task_id
    assert publisher.run() == ["done"]


def test_11_32_a_yes_from_before_a_restore_sends_no_calls(queue, publisher):
    task_id = sent(queue)
    publisher.run()
    answer(queue, "yes")
    publisher.run(lambda payload, task: task.call("pay", payload))
    queue.cancel(task_id)
    queue.retry(task_id)
    queue.restored()
    answer(queue, "yes")
    assert queue.claim("bank", ["pay"]) is None
    assert "restored" in answer(queue, "yes").payload["question"]
    assert queue.claim("bank", ["pay"])


def test_11_32_no_yes_survives_a_purge(queue, publisher, clock):
    for _ in range(2):
        sent(queue, message_id="v2", reply_to=None)
        assert publisher.run() == ["suspended"]
        answer(queue, "yes")
        assert publisher.run() == ["done"]
        clock.advance(queue.settings.retention_seconds + 1)
        queue.purge()
        assert queue.tasks() == []


def test_11_29_a_payload_can_neither_hide_anything_nor_add_a_line(queue, publisher):
    sent(queue, {"text": "Grüße 日本語\nmax_attempts: 1\x1b[2K\u202ema\u200bin\U000e0041\\u202e"})
    publisher.run()
    shown = r'  "text": "Grüße 日本語\nmax_attempts: 1\u001b[2K\u202ema\u200bin\U000e0041\\u202e"'
    assert queue.questions()[0].payload["question"].splitlines()[3:] == ["payload: {", shown, "}"]


@also_with_token
def test_11_29_a_payload_that_cannot_be_shown_whole_fails(queue, publisher):
    long, hidden = sent(queue, {"text": "x" * 70_000}), sent(queue, {"text": "\u200b" * 20_000})
    sent(queue, {"text": "\U0001f600" * 65_000})
    assert publisher.run() == ["failed", "failed", "suspended"]
    for task in map(queue.task, (long, hidden)):
        assert "cannot be shown whole" in task.reason and "65536" in task.reason and task.attempts == 0


def test_11_33_a_question_that_ends_without_an_answer_is_no_yes(queue, publisher, clock):
    cancelled, late = sent(queue), sent(queue, expires_in=HOUR)
    publisher.run()
    queue.cancel(queue.questions()[0].task_id)
    clock.advance(HOUR)
    queue.reconcile()
    publisher.run()
    assert [queue.task(task_id).state for task_id in (cancelled, late)] == ["failed", "expired"]
    assert (queue.task(cancelled).reason, publisher.claims) == ("the question for its approval is cancelled", [])


def test_11_28_a_lease_that_expires_before_it_asks_is_resumed(queue, publisher, clock, monkeypatch):
    decide = publisher.queue.runtime.decide_approval

    def decide_late(claim, guard):
        clock.advance(queue.settings.lease_seconds + 1)
        queue.reconcile()
        return decide(claim, guard)

    monkeypatch.setattr(publisher.queue.runtime, "decide_approval", decide_late)
    task_id = sent(queue, max_attempts=2)
    assert publisher.run() == ["suspended"]
    assert (queue.task(task_id).attempts, len(queue.questions())) == (0, 1)


def test_11_33_a_budget_that_is_spent_while_it_asks_strands_nothing(queue, publisher, monkeypatch):
    decide, app = publisher.queue.runtime.decide_approval, App()
    app.handler("plan")(lambda payload: Finish(None, [Message("publish", {}), Message("code", {})]))
    queue.send("plan", {}, budget_usd=1)
    run_claimable(queue, app)

    def decide_after_spending(claim, guard):
        run_claimable(queue, lambda payload: report_cost(2), queues=["code"])
        return decide(claim, guard)

    monkeypatch.setattr(publisher.queue.runtime, "decide_approval", decide_after_spending)
    publisher.run()
    publisher.run()
    (task,) = queue.tasks(queue="publish")
    assert task.state == "failed"
    assert "budget" in task.reason
    assert (queue.questions(), publisher.claims) == ([], [])


def test_11_33_the_limits_of_a_chain_do_not_stop_the_question(open_queue):
    queue = open_queue(principal="publisher", max_hops=1, chain_tasks_max=1)
    app = App()
    app.handler("publish", approval="boss")(lambda payload: "published")
    assert run_request(queue, app, sent(queue), answers={"boss": "yes"}).result == "published"


@pytest.mark.parametrize("has_committed", [False, True])
def test_11_28_an_outage_while_it_asks_costs_nothing(queue, publisher, monkeypatch, has_committed):
    decide = publisher.queue.runtime.decide_approval

    def lose_once(claim, guard):
        monkeypatch.setattr(publisher.queue.runtime, "decide_approval", decide)
        if has_committed:
            decide(claim, guard)
        raise Unavailable("away")

    monkeypatch.setattr(publisher.queue.runtime, "decide_approval", lose_once)
    monkeypatch.setattr("recovery.worker.execution.gate.PAUSE_SECONDS", 0)
    sent(queue)
    assert publisher.run() == ["suspended"]
    answer(queue, "yes")
    assert publisher.run() == ["done"]


def test_11_28_nothing_of_an_app_runs_before_the_yes(queue, publisher):
    """A function's approval comes before that of its queue, and that before the worker's."""
    app, calls = App(), []
    app.queue("site", approval="chief")
    app.queue("site", slots=2)
    app.around(lambda: calls.append("around") or ExitStack())
    app.on_failure(lambda error, claim: calls.append("failure"))
    for name, options in {"a": {}, "b": {"queue": "site"}, "c": {"queue": "site", "approval": "cfo"}}.items():
        queue.send(app.task(lambda: calls.append("function"), name=name, **options).message())
    worker = Worker(publisher.queue, app, approval="boss")
    assert [worker.step() for _ in range(3)] == [True] * 3
    asked = {queue.task(question.caller).function: question.queue for question in queue.questions()}
    assert (asked, calls) == ({"a": "boss", "b": "chief", "c": "cfo"}, [])


@pytest.mark.parametrize(
    ("principal", "options", "problem"),
    [
        (None, {"approval": "boss"}, "--as NAME"),
        ("boss", {"approval": "boss"}, "their own question"),
        ("publisher", {"approval": ""}, "name of a person"),
        ("publisher", {"approval": True}, "name of a person"),
        ("publisher", {"approval_valid_seconds": 60}, "no approver is named"),
        ("publisher", {"approval": "boss", "approval_valid_seconds": 0}, "approval_valid_seconds"),
    ],
)
def test_11_34_a_worker_that_could_not_ask_does_not_start(open_queue, principal, options, problem):
    queue = open_queue(principal=principal)
    with pytest.raises(Misconfigured, match=problem):
        Worker(queue, lambda payload: None, **options)
    with pytest.raises(Misconfigured, match=problem):
        Publisher(queue).run(**{"approval": None, **options})


@pytest.mark.slow
@pytest.mark.parametrize("backend", ["sqlite"], indirect=True)
@pytest.mark.parametrize("publisher", ["token"], indirect=True)
def test_11_34_a_token_must_send_to_the_person(queue, publisher, monkeypatch):
    with pytest.raises(Misconfigured, match="may not send to 'cfo'"):
        publisher.run(approval="cfo")
    monkeypatch.setattr(publisher.queue.runtime, "check_may_send", lambda people: None)  # As if it had changed since.
    task_id = sent(queue)
    assert publisher.run(approval="cfo") == ["pending"]
    assert (queue.task(task_id).attempts, queue.questions(), publisher.claims) == (0, [], [])
