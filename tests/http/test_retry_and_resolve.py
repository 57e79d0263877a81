"""Retry's warnings, `resolve` and named steps through the command, the API and the page."""

import html
import io
import json

import pytest

from recovery import Message, Queue, Unauthorized, WrongState
from recovery.queue.selection import BulkCancel
from recovery.testing import run_claimable, sent
from tests.plugins.commands import on_sqlite
from tests.plugins.queues import AUTH, envelope
from tests.plugins.service import Visitor
from tests.plugins.steps import Bank, app_of, attention, payroll, started


@pytest.fixture
def firm(open_queue):
    return open_queue(principal="firm", lease_seconds=600)


@pytest.fixture
def client(api, firm):
    """Opens the service with a new token."""
    opened = []

    def open_client(name, **rights):
        opened.append(Queue.open(api.url.replace("//", f"//:{firm.create_token(name, **rights)}@")))
        return opened[-1]

    yield open_client
    for queue in opened:
        queue.close()


def failed_payroll(queue, bank):
    request = queue.send("request", {}, message_id="may", deadline=4e9).task_id
    run_claimable(queue, app_of(request=payroll, pay=bank.pay))
    return request


@pytest.mark.slow
@on_sqlite
def test_11_8_every_way_to_retry_has_the_same_warnings(api, firm, client, command):
    request, boss = failed_payroll(firm, Bank("ann")), client("boss", operates=True)
    warnings = firm.retry_warnings([request])[request]
    assert len(warnings) == 2
    assert boss.retry_warnings([request, "unknown"]) == {request: warnings}
    page = Visitor(api, "boss", operates=True)
    texts = [page.get(path).text for path in (f"/tasks/{request}", "/all/retry?state=failed")]
    for arguments in (["retry", "may", "--dry-run"], ["retry", "--state", "failed", "--dry-run"], ["show", "may"]):
        ran = command.run(*arguments)
        texts.append(" ".join((ran.out + ran.err).split()))
    assert all(warning[1:] in text for warning in warnings for text in texts)
    assert boss.retry(request).warnings == warnings


def test_11_8_the_page_shows_a_warning_that_many_tasks_share_once(api, firm):
    task_ids = [ack.task_id for ack in firm.send_all([Message("pay", {}, max_attempts=1) for _ in range(3)])]
    for claim in firm.claim_batch("w", 3, ["pay"]):
        firm.fail(claim, "broke")
    (warning,) = firm.retry_warnings(task_ids)[task_ids[0]]
    text = Visitor(api, "boss", operates=True).get("/all/retry?state=failed").text
    assert text.count(warning[1:]) == 1
    assert "and 2 more" in text


@pytest.mark.slow
@on_sqlite
def test_6_13_a_worker_with_a_token_takes_named_and_kept_steps(firm, client):
    """A kept call that is not done needs the right to send it."""
    bank, mails, words = Bank("ann", "eve"), [], ["a"]

    def handler(payload, task):
        task.named("mail").once(mails.append, words[0])
        return payroll(payload, task)

    def work(**rights):
        run_claimable(client("firm", works_on=["request", "pay"], **rights), app_of(request=handler, pay=bank.pay))
        return firm.tasks(queue="request")[0]

    request = firm.send("request", {}).task_id
    work(sends_to=["pay"])
    bank.closed.clear()
    words[0] = "b"
    firm.retry(request)
    assert "may not call 'pay'" in work().reason
    firm.retry(request)
    task = work(sends_to=["pay"])
    assert (task.state, mails, bank.paid) == ("done", ["a"], ["bob", "ann", "eve"])
    assert "have changed since" in firm.explain(task.task_id).steps[0].remarks[0]


@pytest.mark.slow
@on_sqlite
def test_6_15_a_sender_cannot_overrule_a_cancel_or_resolve(api, firm, client):
    """On the page, such a task does not keep the others from their retry."""
    agent = client("agent", sends_to=["q"])
    overruled, own = (agent.send("q", {}).task_id for _ in range(2))
    firm.cancel(overruled, "boss")
    agent.cancel(own)
    for action in (agent.retry, agent.resolve):
        with pytest.raises(Unauthorized, match="operator"):
            action(overruled)
    page = Visitor(api, "agent", sends_to=["q"])
    assert page.get("/all/close?state=cancelled").status == 404
    page.get("/all/retry?state=cancelled").post("/all/retry?state=cancelled")
    assert "1 task retried 1 could not be retried. For example: Somebody else has cancelled" in page.text
    assert [firm.task(task_id).retried_as is None for task_id in (overruled, own)] == [True, False]


@on_sqlite
def test_6_9_the_worker_of_a_call_does_not_see_its_request(firm, client):
    def handler(payload, task):
        return [task.call("translate", {}), "secret"]

    request, translator = started(firm, handler), client("translator", works_on=["translate"])
    translator.finish(translator.claim("w", ["translate"]), "Willkommen")
    run_claimable(firm, handler, queues=["request"])
    assert (firm.task(request).state, translator.task(request)) == ("done", None)


@on_sqlite
def test_5_10_resolve_through_the_api(api, firm, client, unchanged):
    first, second = (firm.send("q", {}, deadline=1.0).task_id for _ in range(2))
    boss = client("boss", operates=True)
    token = firm.create_token("boss", operates=True)
    with unchanged():
        assert api.call("POST", f"/v1/tasks/{first}/resolve", {"reslut": 1}, token)[0] == 422
    assert firm.task(boss.resolve(first, None, why="Seen.").task_id).state == "done"
    assert boss.resolve(second).task_id == second
    assert isinstance(boss.retry_batch([second])[0], WrongState)
    assert "closed by 'boss'" in str(boss.explain(second))


@pytest.mark.slow
@on_sqlite
def test_5_10_resolve_with_the_command(firm, command, clock):
    bank = Bank("ann", "eve")
    failed_payroll(firm, bank)
    ann, _, eve = (task.task_id[:12] for task in sent(firm, "pay"))
    assert f"recovery resolve {ann} --result JSON" in " ".join(command.run("show", ann).out.split())
    assert "ends the whole request" in command.run("resolve", "may", "--result", "1", "--dry-run").err
    assert "double quotes" in command.run("resolve", ann, "--result", "receipt 77").err
    assert command.run("resolve", "--state", "failed", "--result", "1").code == 2
    ran = command.run("resolve", ann, "--result", '"receipt 77"', "--why", "The bank has it.", "--as", "boss")
    assert ran.out.endswith(f"The next one: recovery show {eve}\n")
    ran = command.run("resolve", eve, "--result", "null", "--json")
    assert "keeps these later steps" in ran.err
    retry = json.loads(ran.out)["request"]
    clock.advance(firm.task(retry).available_at + 1 - clock.now)  # The command has the real time.
    run_claimable(firm, app_of(request=payroll, pay=bank.pay))
    assert firm.task(retry).result == ["receipt 77", "receipt of bob", None]


@pytest.mark.parametrize("arguments", [["retry", "may"], ["resolve", "may", "--result", "1"]], ids=["retry", "resolve"])
@on_sqlite
def test_11_8_on_a_terminal_a_warning_is_followed_by_a_question(firm, command, unchanged, monkeypatch, arguments):
    failed_payroll(firm, Bank("ann"))
    monkeypatch.setattr("io.TextIOWrapper", type("Terminal", (io.TextIOWrapper,), {"isatty": lambda _: True}))
    with unchanged():
        assert "Continue?" in command.run(*arguments, stdin="n\n").err
    assert command.run(*arguments, "--yes").out.startswith(("retried", "resolved"))


@on_sqlite
def test_cancel_warns_of_a_running_call_that_it_names(firm, command):
    started(firm, payroll, deadline=4e9)
    with Queue.open(command.url) as real:
        real.claim("w", ["pay"])
    assert "had already started" in command.run("cancel", "--queue", "pay").err


@on_sqlite
def test_5_10_a_bulk_retry_leaves_closed_tasks_alone(firm, command):
    for name in ("a", "b"):
        firm.send("q", {}, message_id=name, deadline=1.0)
    assert command.run("resolve", "a").out.startswith("closed")
    assert "(closed)" in command.run("list").out
    ran = command.run("retry", "--state", "expired", "--expires-in", "30d")
    (retry,) = firm.tasks(state="pending")
    assert (ran.code, retry.message_id, round(retry.deadline - retry.received_at)) == (0, "b", 30 * 86_400)


@pytest.mark.slow
@on_sqlite
def test_5_10_resolve_on_the_page(api, firm):
    request, page = failed_payroll(firm, Bank("ann")), Visitor(api, "boss", operates=True)
    path = f"/tasks/{sent(firm, 'pay')[0].task_id}"
    assert f'href="{path}">call to' in page.get(f"/tasks/{request}").html
    assert "ends the whole request" in page.text
    assert "keeps these later steps" in page.get(path).text
    assert "only attempt may" not in page.text
    assert page.post(path, do="resolve", result="receipt <evil>").status == 422
    page.get(path).post(path, do="resolve", result='"receipt <evil>"', why="The bank has it.")
    assert firm.task(request).retried_as in html.unescape(page.html)
    firm.send_all([Message("q", {}, deadline=1.0)] * 3)
    assert "3 tasks resolved" in page.get("/all/close?state=expired").post("/all/close?state=expired").text
    assert attention(firm) == {}


def test_8_17_a_bulk_cancel_touches_only_what_was_confirmed(api, firm, monkeypatch):
    """Not the tasks that get their keys by it."""
    monkeypatch.setattr("recovery.http.views.bulk.RETRY_BATCH", 2)
    firm.send_all([Message("q", {}, key=str(key)) for _ in range(3) for key in range(5)])
    page, path = Visitor(api, "boss", operates=True), "/all/cancel?state=pending"
    assert "Cancel 5 tasks?" in page.get(path).text
    while "total" in page.hidden:
        page.post(path)
    assert (firm.counts().ended["cancelled"], firm.counts().open["pending"]) == (5, 5)


def test_8_17_a_bulk_cancel_of_pending_tasks_spares_those_that_start_meanwhile(api, firm, monkeypatch):
    """One starts and goes to sleep before the confirmation. Another is claimed just before the batch."""
    firm.send_all([Message(name, {}) for name in ("sleeps", "runs", "waits")])
    page = Visitor(api, "boss", operates=True)
    assert "Cancel 3 tasks?" in page.get("/all/cancel?state=pending").text
    run_claimable(firm, app_of(sleeps=lambda _, task: task.sleep(60)))
    cancel = BulkCancel.cancel_batches

    def claim_and_cancel(*arguments):
        firm.claim("w", ["runs"])
        return cancel(*arguments)

    monkeypatch.setattr(BulkCancel, "cancel_batches", claim_and_cancel)
    page.post("/all/cancel?state=pending")
    assert [task.state for task in sent(firm)] == ["pending", "running", "cancelled"]


@on_sqlite
def test_8_10_a_restore_lists_the_tokens_that_are_valid(open_queue, command):
    with open_queue() as queue:
        queue.create_token("leaked", operates=True)
        queue.create_webhook("pulls", kind="github", to="review")
        queue.receive(envelope(), AUTH)
        queue.backup(command.folder / "copy.db")
        queue.revoke_tokens("leaked")
    for ran in (command.run("restore", "copy.db"), command.run("restored")):
        assert all(words in ran.out for words in ("even if you revoked them", "leaked", "recovery token revoke"))
        assert "Open tasks: 1." in ran.err
        assert "'pulls'" in ran.err
