"""Steps survive a deploy (11.22 to 11.25), and `doctor --app` says so beforehand."""

import itertools
import sys
import types

import pytest

from recovery import App, Message, restore
from recovery.handlers import Permanent
from recovery.testing import run_claimable, run_request, sent
from tests.plugins.commands import on_sqlite
from tests.plugins.steps import Bank, app_of, attention, run_to_end, started


@pytest.fixture
def queue(open_queue):
    return open_queue(principal="firm")


def echo(payload):
    return payload


def deployed(queue, before, after):
    """Run one handler up to its question, and let another one go on with the answer."""
    task_id = queue.send("request", {}).task_id
    run_request(queue, app_of(request=before, echo=echo, other=echo), task_id)
    return run_request(queue, app_of(request=after, echo=echo, other=echo), task_id, answers={"boss": "yes"})


def ask(task):
    return task.named("ask").ask("boss", "Go?", ["yes", "no"])


@pytest.mark.parametrize("is_async", [False, True])
def test_11_22_a_loop_over_a_list_that_changes(queue, is_async):
    bank, people = Bank(), ["ann", "bob", "eve"]

    def unpaid():
        people.insert(0, "joe") if len(bank.paid) == 1 and "joe" not in people else None
        return [person for person in people if person not in bank.paid]

    def handler(payload, task):
        for person in unpaid():
            task.named(f"pay {person}").call("pay", {"to": person})

    async def async_handler(payload, task):
        for person in unpaid():
            await task.named(f"pay {person}").call(Message("pay", {"to": person}), max_attempts=1)

    task = run_to_end(queue, app_of(request=async_handler if is_async else handler, pay=bank.pay))
    assert (task.state, bank.paid, attention(queue)) == ("done", ["ann", "joe", "bob", "eve"], {})
    assert [step.name for step in queue.explain(task.task_id).steps] == [f"pay {name}" for name in bank.paid]


def test_11_22_the_stored_payload_and_arguments_count_also_in_a_retry(queue):
    numbers, is_broken = itertools.count(), [True]

    def handler(payload, task):
        return [task.named("a").once(str, next(numbers)), task.named("b").call("work", {"n": next(numbers)})]

    def work(payload):
        if is_broken:
            raise Permanent
        return payload

    task = run_to_end(queue, app := app_of(request=handler, work=work))
    is_broken.clear()
    task = run_to_end(queue, app, task.task_id)
    assert (task.result, attention(queue)) == (["0", {"n": 1}], {})
    assert str(queue.explain(task.task_id)).count("have changed since; the stored step counts") == 2


@on_sqlite
@pytest.mark.parametrize(
    ("before", "after", "words"),
    [
        (lambda step: step.call("echo", {}), lambda step: step.sleep(1), "was call(echo), and is now sleep()"),
        (lambda step: step.call("echo", {}), lambda step: step.call("other", {}), "is now call(other)"),
        (lambda step: step.once(int), lambda step: step.once(str), "is now once(str)"),
        (
            lambda step: step.call("echo", {"recovery:function": "refund"}),
            lambda step: step.call("echo", {"recovery:function": "charge"}),
            "differs",
        ),
        (
            lambda step: step.call_all([Message("echo", {"n": 1})]),
            lambda step: step.call_all([Message("echo", {"n": 2})]),
            "other arguments",
        ),
        (lambda step: step.ask("boss", "Pay 1?"), lambda step: step.ask("boss", "Pay 2?"), "ask(boss) has other"),
        (
            lambda step: step.ask("boss", "?", ["yes"]),
            lambda step: step.ask("boss", "?", ["yes", "no"]),
            "Step 1 differs",
        ),
        (lambda step: step.once(int), lambda step: [step.once(int), step.once(int)], "used twice"),
    ],
)
def test_11_22_what_may_not_change_under_a_name(queue, before, after, words):
    task = deployed(
        queue, lambda _, task: [before(task.named("x")), ask(task)], lambda _, task: [after(task.named("x")), ask(task)]
    )
    assert task.state == "failed"
    assert words in task.reason
    assert "'x'" in task.reason


@pytest.mark.slow
def test_11_23_a_named_call_keeps_its_key_until_it_is_taken_from_the_start(queue):
    """Wherever it stands, and whichever task of the request first reaches it."""
    bank, first_steps = Bank("ann"), []

    def handler(payload, task):
        for name in first_steps:
            task.named(name).once(int)
        task.named("pay").call("pay", {"to": "ann"})

    app = app_of(request=handler, pay=bank.pay)
    queue.cancel(request := queue.send("request", {}).task_id)
    for from_start, keys in ((False, 1), (False, 1), (True, 2), (False, 2), (True, 3)):
        first_steps.append(f"new {len(first_steps)}")
        run_to_end(queue, app, request, from_start=from_start)
        assert len(bank.keys["ann"]) == keys
    assert sent(queue, "pay")[0].message_id.startswith(f"recovery:call:{request}:named-")


@on_sqlite
def test_11_23_after_a_restore_a_call_has_its_id_and_a_question_a_new_one(open_queue, database_url, tmp_path):
    def ids(first_steps):
        def handler(payload, task):
            return [
                *(task.named(name).once(int) for name in first_steps),
                task.named("pay").call("echo", {}),
                ask(task),
            ]

        with open_queue(principal="firm") as queue:
            run_claimable(queue, app_of(request=handler, echo=echo))
            return [task.task_id for task in sent(queue)[1:]]

    with open_queue(principal="firm") as queue:
        queue.send("request", {})
        queue.backup(tmp_path / "copy.db")
    call, question = ids([])
    restore(database_url, tmp_path / "copy.db")
    same_call, new_question = ids(["added"])
    assert same_call == call
    assert new_question != question


@pytest.mark.slow
def test_11_24_names_can_be_added_and_taken_away_again(queue):
    """After the deploy with names, the next one may change the steps."""
    effects = []

    def version(name_of, prompt="a"):
        def handler(payload, task):
            name_of(task, "plan").once(effects.append, "plan")
            draft = name_of(task, "draft").call("echo", {"prompt": prompt})
            return [draft, name_of(task, "first").ask("ann", "Go?"), name_of(task, "second").ask("boss", "Go?")]

        return app_of(request=handler, echo=echo)

    unnamed, named = (lambda task, name: task), (lambda task, name: task.named(name))
    for last_version, expected in ((version(named, "b"), {}), (version(unnamed), {"steps_differ": 1})):
        task_id = queue.send("request", {}).task_id
        run_request(queue, version(unnamed), task_id)
        run_request(queue, version(named), task_id, answers={"ann": "ok"})
        task = run_request(queue, last_version, task_id, answers={"boss": "yes"})
        assert (task.result, attention(queue)) == ([{"prompt": "a"}, "ok", "yes"], expected)
    assert (effects, len(sent(queue, "echo"))) == (["plan"] * 2, 2)


@on_sqlite
def test_11_24_a_new_step_before_an_unnamed_one_fails(queue):
    effects = []
    task = deployed(
        queue,
        lambda _, task: task.ask("boss", "Go?"),
        lambda _, task: [task.named("new").once(effects.append, 1), task.ask("boss", "Go?")],
    )
    assert (task.reason.startswith("A new step comes before the unnamed step 1"), effects) == (True, [])


def test_11_25_an_unnamed_step_that_is_not_reached_needs_attention(queue, clock, caplog):
    remark = "returned without reaching it"
    task = deployed(queue, lambda _, task: [task.once(str, "ann"), task.ask("boss", "Go?")], lambda _, task: None)
    assert (task.state, attention(queue)) == ("done", {"steps_differ": 1})
    assert remark in str(queue.explain(task.task_id))
    assert remark in caplog.text
    assert "ann" not in caplog.text
    clock.advance(86_401)
    assert attention(queue) == {}


@pytest.mark.parametrize("has_name", [False, True])
def test_11_25_a_fan_out_whose_list_has_become_empty_needs_attention(queue, caplog, has_name):
    def fan_out(messages):
        return lambda _, task: [(task.named("parts") if has_name else task).call_all(messages), ask(task)]

    def after(_, task):
        return (task.named("parts") if has_name else task).call_all([])

    task = deployed(queue, fan_out([Message("echo", {})]), after)
    assert (task.state, attention(queue)) == ("done", {"steps_differ": 1})
    assert "step 1: the handler returned without reaching it; if a query chooses the steps" in caplog.text


@pytest.mark.slow
@on_sqlite
def test_11_25_a_renamed_step_is_predicted_and_needs_attention(queue, command, monkeypatch):
    def named(name):
        return lambda _, task: [task.named(name).call("echo", {"to": "ann"}), ask(task)]

    task_id = queue.send("request", {}, deadline=4e9).task_id
    run_request(queue, app_of(request=named("pay ann"), echo=echo), task_id)
    monkeypatch.setitem(sys.modules, "firm", types.SimpleNamespace(handler=named("pay-ann")))
    monkeypatch.setattr(sys, "path", list(sys.path))
    ran = command.run("doctor", "--handler", "firm:handler", "--queue", "request")
    assert ran.code == 1
    assert "step 1 would be taken again" in " ".join(ran.out.split())
    run_request(queue, app_of(request=named("pay-ann"), echo=echo), task_id, answers={"boss": "yes"})
    assert attention(queue) == {"steps_differ": 1}


@on_sqlite
def test_11_25_only_arguments_that_are_json_are_compared(queue):
    def handler(payload, task, claim):
        return [task.once(lambda *_: 1, object(), claim, "ann"), task.ask("boss", "Go?")]

    assert (deployed(queue, handler, handler).state, attention(queue)) == ("done", {})


@on_sqlite
def test_11_2_a_stored_step_is_not_validated_again(queue, clock):
    def handler(payload, task):
        left = 2_000 - clock.now
        task.call("echo", {}, delay=left / 2, expires_in=left)
        task.sleep(left)
        task.sleep(5)

    assert run_to_end(queue, app_of(request=handler, echo=echo)).state == "done"


@on_sqlite
def test_11_2_a_changed_question_can_be_asked_again_without_repeating_other_steps(queue):
    charges = []

    def asking(name, question):
        def handler(payload, task):
            task.named("charge").once(charges.append, 1)
            return task.named(name).ask("boss", question)

        return handler

    task_id = started(queue, asking("ship", "Ship?"))
    queue.answer(queue.questions()[0].task_id, "yes", "boss")
    run_claimable(queue, asking("ship", "Ship today?"), queues=["request"])
    assert "give the step 'ship' a new name, and retry" in queue.task(task_id).reason
    queue.retry(task_id)
    run_claimable(queue, asking("ship today", "Ship today?"), queues=["request"])
    assert [question.payload["question"] for question in queue.questions()] == ["Ship today?"]
    assert charges == [1]


@on_sqlite
def test_11_4_a_step_that_asks_for_more_time_than_its_request_has(queue, caplog):
    for days, is_warned in ((6, False), (7, True), (14, True)):
        task_id = started(
            queue, lambda _, task, days=days: task.ask("boss", "Go?", expires_in=days * 86_400), expires_in="7d"
        )
        assert ("more time" in str(queue.explain(task_id))) == is_warned
        assert ("more time" in caplog.text) == is_warned


def release(*, has_names, is_changed, effects):
    """The change has other words in a prompt, one step more and one less."""
    app = App()
    app.handler("echo")(echo)

    @app.handler("request")
    def handler(payload, task):
        def step(name):
            return task.named(name) if has_names else task

        if payload["n"] < 8:
            step("draft").call("echo", {"prompt": "Write well." if is_changed else "Write."})
        if not is_changed and payload["n"] != 8:
            step("log").once(effects.append, "log")
        if payload["n"] != 9 or not is_changed:
            step("approve").ask("boss", "Publish?")
        if is_changed and payload["n"] != 9:
            step("check").once(effects.append, "check")
        effects.append("published")

    return app


@pytest.mark.slow
@pytest.mark.parametrize("has_names", [True, False])
def test_11_27_ten_open_requests_meet_a_deploy_as_doctor_predicts(queue, command, monkeypatch, unchanged, has_names):
    """The rehearsal stores nothing, takes no step, and stops at the last stored one."""
    effects = []
    old, new = (release(has_names=has_names, is_changed=is_changed, effects=effects) for is_changed in (False, True))
    requests = [queue.send("request", {"n": n}, message_id=f"r{n}", deadline=4e9).task_id for n in range(10)]
    run_claimable(queue, old)
    for question in queue.questions()[::2]:
        queue.answer(question.task_id, "yes", by="boss")
    monkeypatch.setitem(sys.modules, "firm", types.SimpleNamespace(old=old, new=new))
    monkeypatch.setattr(sys, "path", list(sys.path))
    effects.clear()
    with unchanged():
        assert command.run("doctor", "--app", "firm:old").code == 0
        assert effects == []
        ran = command.run("doctor", "--app", "firm:new", "--json")
    assert effects == []  # Not even of the last request, which now returns before its stored steps.
    of_requests = [finding for finding in ran.json_lines() if finding["sentence"].startswith("'r")]
    findings = {finding["sentence"][1:3]: finding["severity"] for finding in of_requests}
    assert ran.code == (1 if has_names else 2)
    assert [line["sentence"][1:3] for line in ran.json_lines() if "cannot tell" in line["sentence"]] == ["r9"]
    tasks = [run_request(queue, new, task_id, answers={"boss": "yes"}) for task_id in requests]
    differed = {task_id for concern in queue.overview().attention for task_id in concern.task_ids}
    outcomes = {task.message_id: "error" if task.reason else "warning" for task in tasks if task.task_id in differed}
    expected = {} if has_names else {f"r{n}": "error" for n in range(8)} | {"r9": "warning"}
    assert (findings, outcomes) == (expected | {"r9": "warning"}, expected)
    assert sum(task.state == "done" for task in tasks) == (10 if has_names else 2)
