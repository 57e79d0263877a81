"""Steps and questions by the service and by the commands (6.13, 6.14)."""

from contextlib import ExitStack

import pytest

from recovery import InvalidEnvelope, Message, NotFound, Queue, Unauthorized, WrongState
from recovery.handlers import Finish
from recovery.testing import run_claimable
from tests.plugins.commands import on_sqlite
from tests.plugins.service import Api
from tests.plugins.steps import Firm, started

DAY = 86_400
RIGHTS = {"works_on": ["release", "request", "code", "publish"], "sends_to": ["request", "code", "publish", "boss"]}


@pytest.fixture
def client(queue, api):
    """Opens the service with a new token."""
    with ExitStack() as stack:
        yield lambda name, **rights: stack.enter_context(
            Queue.open(api.url.replace("//", f"//:{queue.create_token(name, **rights)}@"))
        )


@pytest.fixture
def firm(database_url):
    """A queue with the real clock, as the commands have it."""
    with Queue.open(database_url, principal="firm") as opened:
        yield opened


def history(queue, task_id):
    changes = [change for change in queue.explain(task_id).timeline if change.subject == "task"]
    assert [change.from_state for change in changes[1:]] == [change.to_state for change in changes[:-1]]
    return " ".join(change.to_state for change in changes)


@pytest.mark.slow
def test_6_13_a_request_runs_by_tokens_alone_and_another_principal_goes_on(client):
    shop, worker, boss = client("shop", sends_to=["release"]), client("firm", **RIGHTS), client("boss", answers=True)
    example = Firm()
    example.broken.add("page")
    first = shop.send("release", {"name": "2.0"}).task_id
    run_claimable(worker, example.app)
    example.broken.clear()
    retry = shop.retry(first).task_id
    run_claimable(worker, example.app)
    assert worker.has_open(["release"])
    assert "an answer from 'boss'" in shop.explain(retry).next
    (question,) = boss.questions()
    boss.answer(question.task_id, "yes")
    other = client("other", **RIGHTS)
    run_claimable(other, example.app)
    assert shop.wait(first, 0).result == ["API", "PAGE"]
    assert example.effects == ["plan", "api", "page", "publish"]
    assert history(shop, retry) == "suspended pending running " * 3 + "done"
    assert history(boss, question.task_id) == "asked done"
    asked = [reader.explain(retry).steps[3] for reader in (other, shop)]
    assert [(step.question, step.answer, step.by) for step in asked] == [
        ("Publish 2.0?", "yes", "boss"),
        (None, None, "boss"),
    ]


@pytest.mark.slow
@on_sqlite
def test_6_13_times_and_large_values_are_as_with_a_database(client, clock, queue):
    def handler(payload, task):
        large = task.once(lambda: "é" * 5_000)
        task.sleep(DAY)
        task.call_all([Message("code", {}), Message("code", {}, expires_in=7 * DAY)])
        return [large, task.ask("boss", "Why?", expires_in=7 * DAY)]

    worker = client("firm", **RIGHTS)
    task_id = started(worker, handler, expires_in=30 * DAY)
    clock.advance(DAY)
    for name, function in (("request", handler), ("code", lambda _: 1), ("request", handler)):
        run_claimable(worker, function, queues=[name])
    assert [(task.deadline - 1000) / DAY for task in queue.tasks(newest=False)] == [30, 30, 8, 8]
    queue.answer(queue.questions()[0].task_id, "Because.", "boss")
    run_claimable(worker, handler, queues=["request"])
    assert queue.task(task_id).result == ["é" * 5_000, "Because."]


def test_6_13_a_worker_takes_only_the_steps_that_its_token_allows(client, api, queue, unchanged):
    worker = client("firm", **RIGHTS)
    for handler in (lambda _, task: task.call("bank", {}), lambda _, task: task.ask("bank", "May I?")):
        task = worker.task(started(worker, handler))
        assert (task.state, task.attempts) == ("failed", 1)
        assert "'bank'" in task.reason
    token, not_working = queue.create_token("firm", **RIGHTS), queue.create_token("firm", sends_to=["code"])
    worker.send("request", {})
    claim = {"claim": api.call("POST", "/v1/queues/request/claim", {}, token)[1]}
    once, ask = (
        claim | {"number": 1, "name": "f", "value": 1},
        {"number": 2, "kind": "ask", "to": "boss", "question": "?"},
    )
    call = {"number": 2, "kind": "call", "messages": [{"to": "boss", "payload": {}, "max_attempts": 0}]}
    assert api.call("POST", "/v1/claims/once", once, token)[0] == 204
    with unchanged():
        for change, status in [({}, 204), ({"value": 2}, 422), ({"number": 3}, 422), ({"number": 2**70}, 422)]:
            assert api.call("POST", "/v1/claims/once", once | change, token)[0] == status
        wrong = (None, {"kind": []}, ask | {"value": "yes"}, ask | {"kind": "once"}, ask | {"choices": 7}, call)
        for step in (*wrong, call | {"messages": [7]}, {"number": 2, "kind": "sleep"}):
            body = {"updates": [claim | {"action": "suspend", "step": step}]}
            assert api.call("POST", "/v1/exchanges", body, token)[0] == 422, step
        assert api.call("POST", "/v1/claims/steps", claim, not_working)[0] == 403
    api.call("POST", "/v1/claims/release", claim, token)
    assert {api.call("POST", f"/v1/claims/{verb}", once, token)[0] for verb in ("steps", "once")} == {409}


def test_6_14_who_may_answer(client, queue):
    worker, boss = client("firm", **RIGHTS), client("boss", answers=True)
    request = started(worker, lambda _, task: task.ask("boss", "Publish?", ["yes", "no"]))
    question = boss.questions()[0].task_id
    assert boss.task(request) is None
    without_right = [worker, client("boss", sends_to=["code"]), client("admin", operates=True)]
    for refused in (*without_right, client("firm", answers=True, operates=True)):
        with pytest.raises(Unauthorized):
            refused.answer(question, "yes")
    stranger, operator = client("eve", answers=True), client("admin", operates=True, answers=True)
    assert stranger.questions() == stranger.questions("boss") == operator.questions("eve") == []
    for who, answer, error in [(stranger, "yes", NotFound), (boss, "maybe", WrongState), (boss, True, InvalidEnvelope)]:
        with pytest.raises(error):
            who.answer(question, answer)
    with pytest.raises(InvalidEnvelope, match="two tokens"):
        client("boss", answers=True, works_on=["code"])
    assert operator.questions() == queue.questions() != []
    operator.answer(question, "no")
    with pytest.raises(WrongState, match="'admin' has already"):
        boss.answer(question, "yes")


@pytest.mark.slow
@on_sqlite
def test_a_person_finds_and_answers_a_question_by_commands(firm, command):
    forged = "Publish?\x1b[2J\n" + "x" * 76 + "abc  'admin' asks 'boss'\r"
    started(firm, lambda _, task: task.ask("boss", forged, ["yes", "not yet"]), message_id="v2")
    question = firm.questions()[0].task_id[:12]
    assert [concern.command for concern in firm.overview().attention] == ["recovery questions --to boss"]
    assert "1 question waits for 'boss'" in command.run("status").out
    head, *quoted, _, suggestion = command.run("questions", "--to", "boss", COLUMNS="80").out.splitlines()
    assert head.startswith(f"{question}  'firm' asks 'boss', for request ")
    assert all(line.startswith("  | ") and line.isprintable() and len(line) <= 80 for line in quoted)
    assert suggestion == f"  recovery answer {question} CHOICE --as boss"
    assert suggestion in command.run("show", question).out
    assert command.run("answer", question, "yes").code == 2
    assert command.run("answer", question, "yes", "--as", "boss", RECOVERY_RUN="/run").code == 1
    for task, text, name in [(question, "yes", "firm"), (question, "maybe", "boss"), ("v2", "yes", "boss")]:
        assert command.run("answer", task, text, "--as", name).code == 1
    assert command.run("answer", question, "not yet", "--as", "boss").code == 0
    assert "'boss' answered 'not yet' at 20" in command.run("show", "v2").out
    assert command.run("questions", "--json").out == ""


def test_8_4_the_history_has_each_wait(open_queue, clock):
    queue = open_queue(principal="firm")

    def handler(payload, task):
        return [task.ask("boss", text) for text in ("One?", "Two?")]

    woken, unanswered = started(queue, handler), started(queue, handler)
    queue.cancel(unanswered)
    for run in (lambda: run_claimable(queue, handler, queues=["request"]), lambda: queue.cancel(woken)):
        clock.advance(10)
        queue.answer(queue.questions()[0].task_id, "yes", "boss")
        clock.advance(1)
        run()
    assert history(queue, unanswered) == "pending running suspended cancelled"
    assert history(queue, woken) == "pending running suspended " * 2 + "pending cancelled"
    assert [change.at for change in queue.explain(woken).timeline if change.from_state == "suspended"] == [1010, 1021]


@pytest.mark.slow
@on_sqlite
def test_bulk_commands_leave_calls_to_their_callers(firm, command):
    example = Firm()
    example.broken.add("page")
    request = firm.send("release", {"name": "2.0"}).task_id
    run_claimable(firm, example.app)
    (call,) = firm.tasks(state="failed", queue="code")
    assert [concern.task_ids for concern in firm.overview().attention] == [(request,)]
    assert firm.explain(call.task_id).next.endswith(f"recovery show {request[:12]}")
    assert "Retry their callers" in command.run("retry", "--state", "failed", "--queue", "code").err
    for arguments in (("retry", "--state", "failed"), ("cancel", "--from", "firm")):
        ran = command.run(*arguments)
        assert (ran.code, len(ran.out.splitlines())) == (0, 1)
    assert history(firm, firm.task(request).retried_as) == "suspended cancelled"
    assert not firm.has_open(["release", "code"])


@pytest.mark.slow
@on_sqlite
def test_chain_and_from_start_reach_the_service(client, api, token, command):
    worker = client("firm", **RIGHTS)
    done = started(worker, lambda _: Finish(1, [Message("code", {})]))
    assert [command.run("cancel", done, "--url", api.url, *more).code for more in ([], ["--chain"])] == [1, 0]
    assert not worker.has_open(["code"])
    asking = started(worker, lambda _, task: task.ask("boss", "Why?"))
    worker.cancel(asking)
    (ack,) = command.run("retry", asking, "--from-start", "--json", "--url", api.url).json_lines()
    assert worker.explain(ack["task_id"]).steps == ()


@pytest.mark.slow
def test_doctor_finds_what_the_sweep_will_mend(firm, engine):
    firm.send("request", {})
    with engine.begin() as connection:
        connection.exec_driver_sql("UPDATE tasks SET state = 'suspended'")
    assert any("Suspended" in finding.sentence for finding in firm.doctor())
    firm.reconcile()
    assert not any("Suspended" in finding.sentence for finding in firm.doctor())


@pytest.mark.slow
@on_sqlite
@pytest.mark.parametrize("option", ["--max-hops", "--chain-tasks-max"])
def test_work_and_serve_take_the_limits_of_a_chain(firm, command, token, option):
    (command.folder / "calling.py").write_text("def call(payload, task): task.call('code', {})")
    work = ("work", "--handler", "calling:call", "--once", "--as", "shop")
    for arguments in ((option, 1), ("--url", Api(command, "serve", option, 1).url)):
        task_id = firm.send("default", {}).task_id
        command.run(*work, *arguments)
        assert option in firm.task(task_id).reason
