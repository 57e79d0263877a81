"""What a user needs when a request goes wrong: stable keys, stubs, and commands that say what to do next."""

import pytest

from recovery import Message, Queue
from recovery.agents.command import CommandHandler
from recovery.handlers import Permanent, log
from recovery.testing import run_claimable, run_request
from tests.plugins.commands import on_sqlite
from tests.plugins.steps import app_of, started


@pytest.fixture
def firm(database_url):
    with Queue.open(database_url, principal="firm") as opened:
        yield opened


def pay_both(payload, task):
    return task.call_all([Message("pay", {"n": n}) for n in (1, 2)])


def decline(payload):
    log("asked the bank")
    raise Permanent("card declined")


@pytest.mark.slow
def test_3_5_the_idempotency_key_of_a_call_survives_retries(remote):
    claims = []
    app = app_of(
        default=lambda _, task: task.call("code", {}), code=lambda payload, claim: decline(claims.append(claim))
    )
    request = remote.send("default", {}).task_id
    for from_start in (False, False, True, False):
        run_claimable(remote, app)
        remote.retry(request, from_start=from_start)
    assert len({claim.task_id for claim in claims}) == 4
    assert [claim.idempotency_key for claim in claims] == [claims[0].task_id] * 3 + [claims[3].task_id]


@on_sqlite
def test_3_5_a_program_gets_the_idempotency_key(firm, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    first = firm.send("pay", {}).task_id
    firm.cancel(first)
    stubs = {"pay": CommandHandler(firm, ["printenv", "RECOVERY_IDEMPOTENCY_KEY"])}
    assert run_request(firm, app_of(), firm.retry(first).task_id, stubs=stubs).result == first


@on_sqlite
def test_a_stub_holds_for_one_run(firm):
    app = app_of(request=pay_both, pay=lambda _: "real")
    for stubs, result in (({"pay": lambda _: "stub"}, "stub"), (None, "real")):
        assert run_request(firm, app, firm.send("request", {}).task_id, stubs=stubs).result == [result] * 2


@pytest.mark.slow
@pytest.mark.parametrize("arguments", [["v2"], ["--queue", "request"]])
@on_sqlite
def test_cancel_warns_of_a_running_call(firm, command, arguments):
    request = started(firm, pay_both, message_id="v2")
    assert command.run("cancel", *arguments).err.count("Warning") == 0
    firm.retry(request)
    running = firm.claim("w", ["pay"])
    ran = command.run("cancel", *arguments)
    assert (ran.code, ran.out, ran.err.count("Warning")) == (0, "cancelled  'v2'\n", 1)
    assert f"'pay' (task {running.task_id[:12]}) had already started" in ran.err


@pytest.mark.slow
@pytest.mark.parametrize("end", ["failed", "cancelled"])
@on_sqlite
def test_11_8_a_warning_comes_before_an_only_attempt_is_repeated(firm, command, end):
    """Also for the call of a call, but not for one that is done, has not begun, or may be attempted again anyway."""
    calls = [*[Message("pay", {}, max_attempts=1)] * 3, Message("check", {})]
    app = app_of(request=lambda _, task: task.call("part", {}), part=lambda _, task: task.call_all(calls))
    request = firm.send("request", {}, message_id="v2").task_id
    run_claimable(firm, app)
    done, begun = firm.claim_batch("w", 2, ["pay"])
    firm.finish(done, "paid")
    firm.fail(firm.claim("w", ["check"]), "no", retryable=False)
    firm.cancel(firm.tasks(queue="pay", state="pending")[0].task_id)
    if end == "cancelled":
        firm.cancel(request)
    else:
        firm.fail(begun, "timed out")
        run_claimable(firm, app)
    story = firm.explain(request)
    assert [call.task_id for call in story.uncertain_calls] == [begun.task_id]
    assert begun.task_id[:12] in story.next
    for arguments in (["v2", "--dry-run"], ["--state", end, "--dry-run"], ["v2"]):
        ran = command.run("retry", *arguments)
        assert (ran.code, ran.err.count("Warning")) == (0, 1)
        assert begun.task_id[:12] in ran.err
    assert "Warning" not in command.run("retry", "v2").err
    begun = firm.claim("w", ["pay"])
    firm.cancel(request)  # No worker has claimed the retries of its callers.
    assert begun.task_id[:12] in command.run("retry", "--state", "cancelled", "--dry-run").err


@on_sqlite
def test_cancel_names_a_call_by_its_place(firm, command):
    started(firm, pay_both)
    assert command.run("cancel", firm.tasks()[0].task_id).out == """cancelled  'pay: step 1, item 2 {"n": 2}'\n"""


@on_sqlite
def test_the_method_name_tasks_leads_to_list(command):
    assert "Did you mean 'list'?" in command.run("tasks").err


@pytest.mark.slow
@on_sqlite
def test_lists_and_logs_tell_parts_and_retries_apart(firm, command):
    request = started(firm, pay_both, message_id="v2")
    run_claimable(firm, app_of(request=pay_both, pay=decline))
    listed = command.run("list", "--state", "failed", COLUMNS="80")
    assert all(f"step 1, item {n}" in listed.out for n in (1, 2))
    assert listed.out.count("card declined") == 3
    assert "among these: 2" in listed.err
    call = firm.tasks(queue="pay")[0].task_id[:12]
    retry = firm.retry(request).task_id
    assert f"{retry[:12]} (retry)" in command.run("show", request, "--chain").out
    assert f"recovery logs {call} --exact" in command.run("logs", call).err
    assert "asked the bank" in command.run("logs", call, "--exact").out


@on_sqlite
def test_a_refused_answer_says_who_can_answer_what(firm, command, api):
    with Queue.open(api.url.replace("//", f"//:{firm.create_token('tom', sends_to=['request'])}@")) as tom:
        tom.send("request", {}, message_id="v2", deadline=4e9)
    run_claimable(firm, lambda _, task: task.ask("maria", "Pay?"), queues=["request"])
    question = firm.questions()[0].task_id[:12]
    assert "Only 'maria'" in command.run("answer", question, "yes", "--as", "tom").err
    assert f"recovery answer {question} TEXT --as maria" in command.run("answer", "v2", "yes", "--as", "maria").err
    toms = {"RECOVERY_TOKEN": firm.create_token("tom", answers=True)}
    assert "belongs to 'tom'" in command.run("answer", question, "yes", "--as", "maria", "--url", api.url, **toms).err
    hidden = command.run("answer", "v2", "yes", "--url", api.url, **toms).err
    assert "not a question" in hidden
    assert "Pay?" not in hidden


@on_sqlite
def test_status_lists_no_person_as_a_queue(firm, command):
    for _ in range(2):
        started(firm, lambda _, task: task.ask("maria", "Pay?"))
    firm.answer(firm.questions()[0].task_id, "yes", "maria")
    assert ["maria" in part for part in command.run("status").out.split("Needs attention")] == [False, True]


@on_sqlite
def test_send_takes_a_payload_and_leaves_json_in_a_text_as_it_is(firm, command):
    send = ("send", "--as", "me")
    assert command.run(*send, '{"a": 1}').code == 0
    assert command.run(*send, "--payload", '{"a": 1}').err == ""
    for wrong in (["[1]"], ["{a"], ["{}", "text"], ['{"a": NaN}']):
        assert command.run(*send, "--payload", *wrong).code != 0
    assert [task.payload for task in firm.tasks()] == [{"a": 1}, {"prompt": '{"a": 1}'}]


@on_sqlite
def test_the_help_says_whom_then_is_for(command):
    assert "Not for Python handlers" in " ".join(command.run("work", "--help").out.split())
