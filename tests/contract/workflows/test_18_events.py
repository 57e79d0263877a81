"""Section 18 of the contract: a task waits for an event."""

import json
import random
from contextlib import suppress

import pytest

from recovery import CallFailed, InvalidEnvelope, Misconfigured, PayloadCollision, Queue, Unauthorized, WrongState
from recovery.agents.command import CommandHandler
from recovery.testing import run_claimable, run_request
from recovery.worker.workflows.rehearsal import rehearse
from tests.plugins.commands import on_sqlite
from tests.plugins.service import ApiInThread
from tests.plugins.steps import app_of, attention, started


@pytest.fixture
def queue(open_queue):
    return open_queue(principal="firm", operators={"root"})


@pytest.fixture
def shop(open_queue):
    return open_queue(principal="shop")


def waits(payload, task):
    return task.wait_for("paid:7", sender="shop", expires_in=60)


def go_on(queue, task_id, handler=waits):
    run_claimable(queue, handler, queues=["request"])
    return queue.task(task_id)


def test_18_1_an_event_is_stored_once(queue, shop, open_queue, unchanged):
    first = shop.emit("paid:7", {"cents": 500}, to="request")
    with unchanged():
        again = shop.emit("paid:7", {"cents": 500}, to="request")
        with pytest.raises(PayloadCollision, match=r"'paid:7'.*each occurrence its own name"):
            shop.emit("paid:7", {"cents": 1}, to="request")
        with pytest.raises(Misconfigured, match="principal"):
            open_queue().emit("paid:7", to="request")
    assert (first.duplicate, again.duplicate, again.task_id) == (False, True, first.task_id)
    event = queue.task(first.task_id)
    assert (event.is_event, event.state, event.title, event.payload) == (True, "done", "paid:7", {"cents": 500})
    assert (queue.claim("w", ["request"]), queue.replies()) == (None, [])
    assert "the event 'paid:7' from 'shop' to 'request'" in str(queue.explain(first.task_id))


def test_18_2_all_who_wait_get_the_event_whenever_it_comes(queue, shop):
    early = [started(queue, waits), started(queue, waits)]
    assert [queue.task(task_id).state for task_id in early] == ["suspended"] * 2
    shop.emit("paid:7", {"cents": 500}, to="request")
    late = started(queue, waits)
    assert [queue.task(task_id).result for task_id in (*early, late)] == [{"cents": 500}] * 3


def test_18_2_only_the_named_sender_and_the_own_queue_count(queue, shop):
    queue.emit("paid:7", to="request")
    task_id = started(queue, waits)
    shop.emit("paid:7", to="other")
    shop.emit("paid:70", to="request")
    assert go_on(queue, task_id).state == "suspended"


def test_18_2_a_step_with_several_names_returns_the_first_that_came(queue, shop):
    async def either(payload, task):
        return await task.named("outcome").wait_for(["paid", "refused"], sender="shop")

    task_id = started(queue, either)
    shop.emit("refused", {"code": 51}, to="request")
    shop.emit("paid", to="request")
    assert go_on(queue, task_id, either).result == ["refused", {"code": 51}]
    assert queue.task(started(queue, either)).result == ["refused", {"code": 51}]


def test_18_2_an_event_belongs_to_the_transaction_of_its_sender(queue, shop, engine):
    task_id = started(queue, waits)
    with engine.connect() as connection, connection.begin() as transaction:
        shop.on(connection).emit("paid:7", {"cents": 1}, to="request")
        transaction.rollback()
    assert queue.task(task_id).state == "suspended"
    with engine.begin() as connection:
        shop.on(connection).emit("paid:7", {"cents": 2}, to="request")
    assert go_on(queue, task_id).result == {"cents": 2}


def test_18_3_a_late_event_counts_only_for_a_retry(queue, shop, clock):
    task_id = started(queue, waits, key="order-7")
    clock.advance(60)
    shop.emit("paid:7", {"cents": 500}, to="request")
    task = go_on(queue, task_id)
    assert (task.state, task.reason) == ("failed", "Wait for 'paid:7' expired in step 1: deadline reached")
    (wait,) = [task for task in queue.tasks() if task.awaited_events]
    with pytest.raises(WrongState, match="only an event"):
        queue.resolve(wait.task_id, {"cents": 1})
    assert go_on(queue, queue.retry(task_id).task_id).result == {"cents": 500}


def test_18_3_a_replay_sees_the_same_expiry(queue, shop, clock):
    def gives_up(payload, task):
        try:
            return waits(payload, task)
        except CallFailed as error:
            task.sleep(10)
            return error.state

    task_id = started(queue, gives_up)
    clock.advance(60)
    go_on(queue, task_id, gives_up)
    shop.emit("paid:7", to="request")
    clock.advance(10)
    assert go_on(queue, task_id, gives_up).result == "expired"


def test_18_3_a_late_event_needs_attention(queue, shop, clock):
    def gives_up(payload, task):
        with suppress(CallFailed):
            return waits(payload, task)

    task_id = started(queue, gives_up)
    clock.advance(60)
    assert go_on(queue, task_id, gives_up).state == "done"
    assert attention(queue) == {}
    for _ in range(2):
        shop.emit("paid:7", to="request")
    (concern,) = queue.overview().attention
    assert (concern.kind, concern.task_ids) == ("event_late", (task_id,))
    assert "arrived after the wait had expired" in str(queue.explain(task_id))
    assert concern.sentence not in [finding.sentence for finding in queue.doctor()]


@pytest.mark.parametrize("ending", ["retried", "cancelled"])
def test_18_3_an_event_is_not_late_for_a_retry_or_after_a_cancel(queue, shop, clock, ending):
    task_id = started(queue, waits)
    if ending == "retried":
        clock.advance(60)
        go_on(queue, task_id)
        queue.retry(task_id)
    else:
        queue.cancel(task_id)
        clock.advance(60)
    shop.emit("paid:7", to="request")
    assert attention(queue) == {}


def test_18_4_a_retry_of_a_cancelled_request_waits_again(queue, shop):
    task_id = started(queue, waits)
    assert queue.cancel(task_id)
    assert queue.tasks(state="open") == []
    retry_id = queue.retry(task_id).task_id
    assert queue.task(retry_id).state == "suspended"
    shop.emit("paid:7", {"cents": 500}, to="request")
    assert go_on(queue, retry_id).result == {"cents": 500}


def test_18_4_a_wait_is_no_question(queue):
    task_id = started(queue, waits)
    (wait,) = queue.tasks(state="blocked")
    assert (wait.awaited_events, wait.is_question, wait.caller) == (("paid:7",), False, task_id)
    assert (queue.questions(), attention(queue)) == ([], {})
    with pytest.raises(WrongState, match="not a question"):
        queue.answer(wait.task_id, "yes", by="root")
    assert "it waits for the event 'paid:7' from shop" in queue.explain(task_id).next
    assert queue.explain(wait.task_id).next == "'shop' emits 'paid:7' to 'request', or the wait expires in 60 s"


def test_18_4_another_name_or_sender_is_another_step(queue, shop):
    def changed(payload, task):
        return task.wait_for("paid:7", sender="bank")

    task_id = started(queue, waits)
    outcomes = [[found.outcome for found in rehearse(queue, code, ["request"])] for code in (waits, changed)]
    assert outcomes == [["goes on"], ["fails"]]
    shop.emit("paid:7", to="request")
    assert "differs from the stored one" in go_on(queue, task_id, changed).reason


def test_18_1_an_event_is_purged_after_the_retention(queue, shop, clock, engine):
    queue.cancel(started(queue, lambda payload, task: task.wait_for("never", sender="shop")))
    shop.emit("paid:7", {"cents": 1}, to="request")
    clock.advance(queue.settings.retention_seconds)
    queue.purge()
    with engine.connect() as connection:
        assert connection.exec_driver_sql("SELECT count(*) FROM task_event_waits").scalar() == 0
    assert not shop.emit("paid:7", {"cents": 2}, to="request").duplicate


@on_sqlite
@pytest.mark.parametrize("name", ["", "x" * 1_000_000, "a\nb", 7, None, [], ["a", 7]], ids=lambda name: repr(name)[:9])
def test_18_1_a_bad_name_is_refused(queue, shop, name, unchanged):
    with unchanged(), pytest.raises(InvalidEnvelope) as refusal:
        shop.emit(name, to="request")
    assert refusal.value.field == "name"
    assert len(str(refusal.value)) < 300
    task = queue.task(started(queue, lambda payload, task: task.wait_for(name, sender="shop")))
    assert (task.state, task.attempts) == ("failed", 1)
    assert "a step was refused: name must" in task.reason


@pytest.mark.slow
@on_sqlite
def test_18_5_a_test_can_supply_events(queue):
    app = app_of(request=waits)
    assert run_request(queue, app, queue.send("request", {}).task_id).state == "suspended"
    assert run_request(queue, app, queue.send("request", {}).task_id, events={}).state == "failed"
    task = run_request(queue, app, queue.send("request", {}).task_id, events={"paid:7": {"cents": 5}})
    assert task.result == {"cents": 5}


@pytest.mark.slow
@on_sqlite
def test_18_5_a_script_waits_for_what_the_command_emits(queue, command, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "data"))
    script = "recovery wait-for paid --sender shop --expires 1h; recovery wait-for lost paid --sender shop"
    emit = ("emit", "paid", "--as", "shop", "--to", "request", "--payload")
    assert command.run(*emit, '{"cents": 5}').out.startswith("emitted  'paid' to 'request'")
    assert [command.run(*emit, payload).code for payload in ('{"cents": 5}', "{}", "[]")] == [0, 1, 2]
    task_id = started(queue, CommandHandler(queue, ["sh", "-ec", script], cwd=tmp_path))
    printed = list(map(json.loads, queue.task(task_id).result.splitlines()))
    assert printed == [{"cents": 5}, {"name": "paid", "payload": {"cents": 5}}]


def test_18_5_a_token_emits_where_it_may_send(queue, database_url, clock, monkeypatch):
    def opened(name, **rights):
        monkeypatch.setenv("RECOVERY_TOKEN", queue.create_token(name, **rights))
        return Queue.open(api.url)

    with (
        ApiInThread(database_url, clock=clock) as api,
        opened("worker", works_on=["request"]) as worker,
        opened("shop", sends_to=["request"]) as shop,
    ):
        task_id = queue.send("request", {}).task_id
        assert go_on(worker, task_id).state == "suspended"
        with pytest.raises(Unauthorized):
            worker.emit("paid:7", to="request")
        assert [shop.emit("paid:7", {"cents": 5}, to="request").duplicate for _ in range(2)] == [False, True]
        with pytest.raises(PayloadCollision):
            shop.emit("paid:7", to="request")
        assert go_on(worker, task_id).result == {"cents": 5}


@pytest.mark.slow
@pytest.mark.parametrize("count", [30, pytest.param(1_000, marks=pytest.mark.release(part="soaks"))])
def test_18_3_each_request_ends_once_and_rightly(queue, shop, clock, count):
    """Events come early, in time, twice, at the moment of expiry, or never."""

    def order(payload, task):
        try:
            return task.wait_for(f"paid:{payload['n']}", sender="shop", expires_in=60)
        except CallFailed:
            return "unpaid"

    def emit(*wanted):
        for n in (n for n, fate in enumerate(fates) if fate in wanted):
            shop.emit(f"paid:{n}", {"n": n}, to="request")

    fates = random.Random(count).choices(["early", "in time", "twice", "at expiry", "never"], k=count)
    app = app_of(request=order)
    emit("early")
    task_ids = [queue.send("request", {"n": n}).task_id for n in range(count)]
    outcomes = run_claimable(queue, app)
    clock.advance(59)
    emit("in time", "twice")
    emit("twice")
    clock.advance(1)
    emit("at expiry")
    outcomes += run_claimable(queue, app)
    assert sorted(outcome.task_id for outcome in outcomes if outcome.state == "done") == sorted(task_ids)
    expected = ["unpaid" if fate in ("at expiry", "never") else {"n": n} for n, fate in enumerate(fates)]
    assert [queue.task(task_id).result for task_id in task_ids] == expected
