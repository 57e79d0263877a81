"""Costs and budgets (section 16), on the database and through the service."""

import json
import math
import threading
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal

import pytest
import sqlalchemy as sa

from recovery import (
    AuthContext,
    CallFailed,
    InvalidEnvelope,
    Message,
    Queue,
    Unauthorized,
    WrongState,
    handlers,
    restore,
)
from recovery.model.exchange import Exchange
from recovery.model.inputs.costs import RunCost
from recovery.worker import Worker
from tests.http.webhooks import github, post
from tests.plugins.commands import SHORT_LEASE_SECONDS, on_sqlite, wait_for
from tests.plugins.queues import AUTH, envelope
from tests.plugins.service import Visitor

SPENT = "budget spent: the request has cost $1.00, and its budget is $1.00"


@pytest.fixture
def shop(open_queue):
    return open_queue(principal="shop")


@pytest.fixture(params=["database", "service"])
def either(request, shop):
    return shop if request.param == "database" else request.getfixturevalue("remote")


def work(queue, handler, **options):
    Worker(queue, handler, **options).run(once=True)


def spend(queue, claim, usd, run="run"):
    queue.runtime.exchange(Exchange(claim.owner, costs=[RunCost(claim, run, usd)]))


def test_16_1_each_run_has_its_cost_however_it_ends(either, shop, clock):
    task_id = either.send("default", {}).task_id

    def fails(payload):
        handlers.report_cost(0.25)
        handlers.report_cost(Decimal("0.25"))
        raise handlers.Failed("no")

    def waits(payload, task):
        task.once(handlers.report_cost, 1)
        assert shop.task(task_id).cost_usd == 1.5, "it is stored with the step"
        task.sleep(5)
        handlers.report_cost(2)
        shop.cancel(task_id)

    for handler in (fails, waits, waits):
        work(either, handler)
        clock.advance(600)
    task = either.task(task_id)
    assert (task.state, task.cost_usd, task.unknown_cost_runs, task.budget_usd) == ("cancelled", 3.5, 0, None)
    assert str(either.explain(task_id).cost) == "$3.50 for the request"


@pytest.mark.slow
@on_sqlite
def test_16_1_a_handler_that_is_killed_or_loses_its_claim_has_its_cost(command):
    (command.folder / "costly.py").write_text(
        "import os, time, recovery\n"
        "from recovery.handlers import report_cost\n"
        "def dies(payload):\n"
        "    report_cost(0.5)\n"
        "    os.kill(os.getpid(), 9)\n"
        "def loses(payload, claim):\n"
        "    try:\n"
        f"        recovery.Queue.open({command.url!r}).cancel(claim.task_id)\n"
        "        time.sleep(60)\n"
        "    finally:\n"
        "        report_cost(2)\n"
    )
    with Queue.open(command.url, principal="me") as queue:
        for name, usd in (("dies", 0.5), ("loses", 2)):
            task_id = queue.send(name, {}).task_id
            options = ("--queue", name, "--once", "--lease-seconds", SHORT_LEASE_SECONDS)
            command.run("work", "--handler", f"costly:{name}", *options)
            assert queue.task(task_id).cost_usd == usd


@on_sqlite
def test_16_1_a_cost_is_stored_while_its_handler_runs(database_url):
    with Queue.open(database_url, principal="me") as queue:
        task_id = queue.send("default", {}).task_id

        def handler(payload):
            handlers.report_cost(0.5)
            wait_for(lambda: queue.task(task_id).cost_usd)
            handlers.report_cost(0.25)

        work(queue, handler)
        assert (queue.task(task_id).state, queue.task(task_id).cost_usd) == ("done", 0.75)


@pytest.mark.parametrize(
    "usd", [-0.01, math.nan, math.inf, 10**400, "1", None, True, Decimal("sNaN")], ids=lambda usd: repr(usd)[:20]
)
def test_16_1_a_cost_is_a_finite_amount_that_is_not_negative(usd):
    with pytest.raises(InvalidEnvelope, match="usd must be a number of US dollars from 0 to"):
        handlers.report_cost(usd)


def test_16_1_a_cost_never_falls_and_needs_a_claim(remote, shop, api):
    task_id = remote.send("default", {}).task_id
    claim = remote.claim("w")
    for usd in (None, 2, 2, 1, None):
        spend(remote, claim, usd)
    stranger = shop.create_token("stranger", works_on=["default"])
    guess = {"claim": {"task_id": task_id, "owner": "http:stranger/w", "fence": claim.fence}, "run": "other", "usd": 9}
    assert api.call("POST", "/v1/exchanges", {"costs": [guess]}, stranger)[0] == 200
    assert api.call("POST", "/v1/exchanges", {"costs": [guess | {"usd": -1}]}, stranger)[0] == 422
    assert (shop.task(task_id).cost_usd, shop.task(task_id).unknown_cost_runs) == (2, 0)


@pytest.mark.every_case
def test_16_4_once_the_budget_is_spent_no_task_of_the_request_begins(either, shop):
    root = either.send("default", {}, budget_usd=1).task_id
    claim = either.claim("w")
    waiting, blocked = (either.send("code", {}, parent=claim, key="k").task_id for _ in range(2))
    other = either.send("code", {}, key="k").task_id
    for number in range(10):
        spend(either, claim, 0.1, f"run-{number}")
    late = either.send("code", {}, parent=claim).task_id
    either.finish(claim, "what is under way ends")
    continued = either.continue_task(root, {}).task_id
    assert [either.task(task_id).reason for task_id in (late, continued)] == [SPENT] * 2
    assert either.claim("w", ["code"]).task_id == other
    tasks = [either.task(task_id) for task_id in (waiting, blocked)]
    assert [(task.state, task.reason, task.attempts, task.budget_usd) for task in tasks] == [
        ("failed", SPENT, 0, 1)
    ] * 2
    assert [(concern.kind, concern.count) for concern in shop.overview().attention] == [("failed", 4)]
    assert "--budget-usd" in either.explain(waiting).next
    assert (either.explain(late).timeline[0].from_state, either.explain(late).timeline[0].to_state) == ("new", "failed")


def spent_request(queue):
    """Return the id of a pending task whose request has spent its budget."""
    task_id = queue.send("default", {}, budget_usd=1, title="Fix the cart").task_id
    claim = queue.claim("w")
    spend(queue, claim, 1)
    queue.release(claim)
    return task_id


def test_16_4_a_worker_reports_a_task_that_fails_in_place_of_its_claim(either):
    spent, other, outcomes = spent_request(either), either.send("default", {}, priority=0).task_id, []
    Worker(either, lambda payload: 1, report=outcomes.append).run(drain=True)
    assert {one.task_id: (one.state, one.attempt, one.error, one.title) for one in outcomes} == {
        spent: ("failed", 0, SPENT, "Fix the cart"),
        other: ("done", 1, None, None),
    }
    assert len(outcomes) == 2


@pytest.mark.slow
@on_sqlite
def test_16_4_work_prints_that_the_budget_is_spent(command):
    with Queue.open(command.url, principal="me") as queue:
        short = spent_request(queue)[:12]
    ran = command.run("work", "--drain", "--", "true")
    failure, hint = ran.out.splitlines()
    assert (ran.code, failure) == (1, f"failed   {short} 'Fix the cart'  {SPENT}")
    assert f"recovery show {short}" in hint


@pytest.mark.slow
def test_16_7_a_cleanup_does_not_begin_and_a_larger_budget_goes_on(either, shop):
    ran = []

    def request(payload, task):
        try:
            return task.call_all([Message("code", {"n": 1}), Message("code", {"n": 2})])
        except CallFailed:
            ran.append("cleanup")
            raise

    def code(payload):
        ran.append(payload["n"])
        handlers.report_cost(1)

    def work_all():
        for queues, handler in ((["default"], request), (["code"], code), (["code"], code), (["default"], request)):
            work(either, handler, queues=queues)

    root = either.send("default", {}, budget_usd=1).task_id
    work_all()
    assert (ran, either.task(root).reason) == ([1], SPENT)
    for budget_usd in (None, 0.5):
        with pytest.raises(WrongState, match=r"has cost \$1.00.* --budget-usd"):
            either.retry(root, budget_usd=budget_usd)
    assert isinstance(either.retry_batch([root])[0], WrongState)
    retry = either.retry(root, budget_usd=10).task_id
    work_all()
    story = either.explain(retry)
    assert (ran, story.task.state, story.cost.usd, story.cost.budget_usd) == ([1, 2], "done", 2, 10)
    assert "with a budget of $10.00" in str(either.explain(root))


def test_16_3_the_page_has_the_cost_and_says_what_is_unknown(shop, api):
    task_id = shop.send("default", {}, budget_usd=5).task_id
    claim = shop.claim("w")
    spend(shop, claim, 0.004)
    shop.finish(claim, None, then=[Message("default", {})])
    spend(shop, shop.claim("w"), None, "another")
    text = Visitor(api, "root", operates=True).get(f"/tasks/{task_id}").text
    assert "Cost $0.004 + unknown for the request, of a budget of $5.00; 1 run has reported no cost" in text
    assert "· $0.004 + unknown" in text


@pytest.mark.slow
def test_16_7_the_page_asks_an_operator_for_a_larger_budget(shop, api):
    task_id = shop.send("default", {}, budget_usd=1).task_id
    claim = shop.claim("w")
    spend(shop, claim, 1)
    shop.fail(claim, "no", retryable=False)
    sender, operator = Visitor(api, "shop", sends_to=["default"]), Visitor(api, "root", operates=True)
    assert 'id="do-retry"' not in sender.get(f"/tasks/{task_id}").html
    assert "A new budget" in operator.get(f"/tasks/{task_id}").text
    for visitor, amount, status in ((sender, "3", 403), (operator, "much", 422), (operator, "2.5", 200)):
        assert visitor.post(f"/tasks/{task_id}", do="retry", budget_usd=amount).status == status
    assert shop.claim("w").budget_usd == 2.5


def test_16_7_only_an_operator_changes_a_budget(shop, api):
    token = shop.create_token("agent", sends_to=["default"])
    task_id = api.call("POST", "/v1/tasks", {"to": "default", "payload": {}, "budget_usd": 1}, token)[1]["task"]
    assert api.call("POST", f"/v1/tasks/{task_id}/retry", {"budget_usd": 9}, token)[0] == 403
    with pytest.raises(Unauthorized):
        shop.retry(task_id, AuthContext("agent"), budget_usd=9)
    assert shop.retry(task_id, budget_usd=2).duplicate
    shop.cancel(task_id, by="agent")
    retry = api.call("POST", f"/v1/tasks/{task_id}/retry", {}, token)[1]["task"]
    assert shop.task(retry).budget_usd == shop.claim("w").budget_usd == 2


def test_16_4_nothing_below_has_a_budget_of_its_own(either):
    either.send("default", {}, budget_usd=1)
    claim = either.claim("w")
    with pytest.raises(InvalidEnvelope, match="only its first message"):
        either.send("code", {}, parent=claim, budget_usd=100)
    with pytest.raises(InvalidEnvelope, match="only its first message"):
        either.finish(claim, None, then=[Message("code", {}, budget_usd=100)])
    for usd in (0, -1, math.nan, "5"):
        with pytest.raises(InvalidEnvelope, match=r"budget_usd must be a number of US dollars from 0\.000001 to"):
            either.send("default", {}, budget_usd=usd)
    either.release(claim)
    work(either, lambda payload, task: task.call_all([Message("code", {}, budget_usd=100)]))
    (task,) = either.tasks()
    assert task.state == "failed" and "only its first message" in task.reason


@pytest.mark.slow
def test_16_4_webhooks_and_schedules_give_each_request_a_budget(shop, api, command, clock):
    options = ("--kind", "github", "--to", "code", "--budget-usd", "5", "--expires-in", "30d", "--json")
    secret = json.loads(command.run("webhook", "create", "issues", *options).out)["secret"]
    (hook,) = shop.webhooks()
    task = shop.task(post(api, type(hook)(hook.name, hook.kind, hook.to, secret=secret))[1]["task"])
    assert (task.budget_usd, task.deadline - task.received_at) == (5, 30 * 86_400)
    with pytest.raises(InvalidEnvelope, match="budget_usd"):
        github(shop, budget_usd=-1)
    ran = command.run("schedule", "add", "daily", "--as", "me", "--cron", "@daily", "--budget-usd", "2")
    assert "$2.00 for each request" in ran.out
    clock.advance(shop.schedules()[0].next_at - clock.now)
    shop.runtime.fire_schedules()
    assert shop.claim("w").budget_usd == 2


def test_16_8_costs_are_purged_and_a_later_task_does_not_inherit_them(shop, clock, engine):
    for is_earlier_release in (False, True):
        task_id = shop.send("default", {}, budget_usd=1).task_id
        spend(shop, shop.claim("w"), 5)
        shop.cancel(task_id)
        costs = sa.Table("task_costs", sa.MetaData(), autoload_with=engine)
        clock.advance(shop.settings.retention_seconds + 1)
        with engine.connect() as connection:
            rows = [row._asdict() for row in connection.execute(costs.select())]
        shop.purge()
        with engine.begin() as connection:
            assert len(rows) == 1 and connection.execute(costs.select()).all() == []
            if is_earlier_release:  # Its purge leaves them.
                connection.execute(costs.insert(), rows)
    task_id = shop.send("default", {}, budget_usd=1).task_id
    assert shop.claim("w") and shop.task(task_id).cost_usd is shop.explain(task_id).cost.usd is None


@on_sqlite
def test_16_8_a_restore_brings_back_the_costs_and_the_budget_of_its_backup(open_queue, database_url, tmp_path):
    with open_queue(principal="shop") as queue:
        task_id = queue.send("default", {}, budget_usd=1).task_id
        spend(queue, claim := queue.claim("w"), 0.75)
        queue.backup(tmp_path / "copy.db")
        spend(queue, claim, 3)
        queue.retry(task_id, budget_usd=10)
    restore(database_url, tmp_path / "copy.db")
    with open_queue(principal="shop") as queue:
        assert str(queue.explain(task_id).cost) == "$0.75 for the request, of a budget of $1.00"


def test_16_8_after_a_restore_new_costs_add_to_the_earlier_ones(shop, clock):
    def fails(payload):
        handlers.report_cost(0.5)
        raise handlers.Failed("no")

    task_id = shop.send("default", {}, budget_usd=1, max_attempts=5).task_id
    for _ in range(3):
        work(shop, fails)
        shop.restored()
        clock.advance(600)
    assert (shop.task(task_id).reason, shop.task(task_id).cost_usd) == (SPENT, 1)


def test_a_task_without_a_budget_needs_no_statement_for_costs(own_queue, engine):
    statements = []
    sa.event.listen(engine, "before_cursor_execute", lambda *call: statements.append(call[2]))
    own_queue.receive(envelope(), AUTH)
    work(own_queue, lambda payload: 1)
    assert statements and not [text for text in statements if "task_costs" in text]


@pytest.mark.parametrize("rounds", [3, pytest.param(100, marks=pytest.mark.release(part="soaks"))])
def test_16_1_reports_that_race_are_counted_once(shop, rounds):
    for _ in range(rounds):
        task_id, barrier = shop.send("default", {}).task_id, threading.Barrier(2)
        claim = shop.claim("w")

        def report(usd, runs, claim=claim, barrier=barrier):
            barrier.wait()
            shop.runtime.exchange(Exchange("w", costs=[RunCost(claim, run, usd) for run in runs]))

        with ThreadPoolExecutor(2) as pool:
            list(pool.map(report, (1, 2), ("ab", "ba")))
        assert shop.task(task_id).cost_usd == 4
