"""Clauses 17.10 and 17.11: tenants take turns, and each runs at most `per_tenant` tasks."""

import math
import random
import uuid
from collections import Counter
from dataclasses import dataclass

import pytest
import sqlalchemy as sa

from recovery import Busy, InboxRepository, InvalidEnvelope, Message, QueueLimit, TaskRepository
from recovery.model.exchange import Action, Demand, Exchange, Update
from recovery.model.messages import WorkerSlots
from recovery.repositories.sql.tasks import turns
from recovery.repositories.sql.tasks.exchanging import ExchangeSql
from recovery.repositories.sql.unit import Unit
from recovery.testing import run_claimable
from tests.contract.tasks.turns import claim_all, is_ready, letters, run_one_by_one, send
from tests.plugins.commands import on_sqlite
from tests.plugins.databases import only_postgresql
from tests.plugins.queues import BACKOFF_SECONDS, LEASE_SECONDS
from tests.plugins.seeds import new_seeds


@pytest.fixture
def queue(open_queue):
    queue = open_queue(principal="shop")
    queue.limit("default", per_tenant=2)
    return queue


def test_17_10_tenants_take_turns_and_each_has_its_limit(queue):
    send(queue, "aaaaabbbc----")
    claims = claim_all(queue)
    assert letters(claims) == "-abc-ab--"
    assert (claim_all(queue), is_ready(queue)) == ([], False)
    queue.finish(claims[1], None)
    assert (is_ready(queue), letters(claim_all(queue))) == (True, "a")


def test_17_10_single_claims_continue_the_round(queue):
    send(queue, "aaaabbc--")
    assert run_one_by_one(queue) == "-abc-abaa"


def test_17_10_priorities_go_first_and_each_has_its_own_round(queue):
    send(queue, "aabbcc")
    order = ""
    for _ in range(3):
        send(queue, "a", priority=9)
        claims = queue.claim_batch("w", 2)
        queue.finish_batch([(claim, None) for claim in claims])
        order += letters(claims)
    assert order == "aaabac"


def test_17_10_a_task_that_waits_takes_no_place_and_holds_up_nobody(queue, clock):
    queue.limit("default", per_tenant=1)
    send(queue, "a", delay=60)
    send(queue, "aaa")
    queue.fail(queue.claim("w"), "no")
    assert run_one_by_one(queue) == "aa"
    clock.advance(BACKOFF_SECONDS)
    assert run_one_by_one(queue) == "a"
    clock.advance(60)
    assert (is_ready(queue), run_one_by_one(queue)) == (True, "a")


def test_17_10_a_workflow_that_waits_takes_no_place(queue):
    queue.limit("default", per_tenant=1)
    (task_id,) = send(queue, "a")
    run_claimable(queue, lambda payload, task: payload.get("n") or task.call("default", {"n": 7}))
    assert (queue.task(task_id).result, [task.tenant for task in queue.tasks()]) == (7, ["a", "a"])


def test_17_10_a_crash_leaks_no_place_and_a_resume_needs_one(queue, clock):
    queue.limit("default", per_tenant=1)
    send(queue, "aa")
    late = queue.claim("dies")
    clock.advance(LEASE_SECONDS)
    (other,) = claim_all(queue)
    assert other.task_id != late.task_id
    with pytest.raises(Busy, match="tenant"):
        queue.resume(late)
    queue.finish(other, None)
    assert (queue.resume(late).attempt, claim_all(queue)) == (1, [])


def test_17_10_a_task_that_must_run_alone_obeys_the_limit_and_stops_no_other_tenant(queue, clock):
    def exchange(**options):
        return queue.runtime.exchange(Exchange("w", [], [Demand(("default",), 9)], ["default"], **options))

    queue.limit("default", per_tenant=1)
    (alone,) = send(queue, "a", max_attempts=2)
    queue.claim("dies")
    clock.advance(LEASE_SECONDS)
    queue.reconcile()
    send(queue, "a", priority=9)
    long_run = queue.claim("w")
    for _ in range(8):
        clock.advance(LEASE_SECONDS / 2)
        long_run = queue.renew(long_run)
    send(queue, "b")
    assert letters(exchange(is_idle=True).claims) == "b"
    queue.finish(long_run, None)
    assert [claim.task_id for claim in exchange(is_idle=True).claims] == [alone]


@pytest.mark.parametrize("obstacle", ["limit", "pause"])
def test_17_10_after_a_crash_no_tenant_waits_for_anothers_task_that_must_run_alone(queue, clock, obstacle):
    def exchange(isolated_from, **options):
        return queue.runtime.exchange(Exchange("w", [], [Demand(("default",), 9)], isolated_from, **options))

    queue.limit("default", per_tenant=1)
    _, of_b = send(queue, "ab", max_attempts=2)
    queue.claim_batch("dies", 2)
    clock.advance(LEASE_SECONDS)
    queue.reconcile()
    clock.advance(60)
    if obstacle == "pause":
        queue.pause("default", tenant="a")
    else:
        send(queue, "a", priority=9)
        assert queue.claim("other").tenant == "a"
    send(queue, "c")
    assert exchange([]).claims == ()  # The next start is reserved for the task of b.
    assert [claim.task_id for claim in exchange(["default"], is_idle=True).claims] == [of_b]
    assert letters(exchange(["default"], is_idle=True).claims) == "c"


def test_17_10_the_other_limits_keys_and_pauses_still_hold(queue):
    queue.limit("default", per_tenant=2, running=4)
    send(queue, "aaa", key="k")
    send(queue, "bbbccc")
    queue.pause("default")
    assert claim_all(queue) == []
    queue.unpause("default")
    assert letters(claim_all(queue)) == "abcb"


def test_17_10_a_claim_from_several_queues_counts_each_by_itself(queue):
    queue.limit("sms", per_tenant=1)
    for name in ("default", "sms", "plain"):
        send(queue, "aaa", name)
    assert Counter(claim.queue for claim in claim_all(queue, "default", "sms", "plain")) == {
        "default": 2,
        "sms": 1,
        "plain": 3,
    }


@only_postgresql
def test_17_10_an_idle_worker_locks_the_limits_only_if_a_task_may_start(queue, engine):
    def is_locked_by_a_poll():
        with engine.begin() as polling, engine.begin() as other:
            ExchangeSql(Unit(polling, queue.settings)).exchange(Exchange("idle", demands=[Demand(("default",), 1)]))
            return (
                other.execute(queue.settings.tables.limits.select().with_for_update(skip_locked=True)).first() is None
            )

    send(queue, "aaa")
    claim_all(queue)
    assert not is_locked_by_a_poll()
    send(queue, "b")
    assert is_locked_by_a_poll()


def test_17_10_the_repositories_take_turns_too(queue, plain_engine):
    with plain_engine.begin() as connection:
        inbox = InboxRepository(connection, queue.settings)
        for tenant in ("a", "a", "a", "b", None):
            inbox.send("default", {}, tenant=tenant)
        assert letters(TaskRepository(connection, queue.settings).claim_batch("w", 9)) == "-aba"


def test_17_10_the_limit_stays_until_it_is_removed_and_implies_fair(queue):
    assert queue.queues()[0].limit == QueueLimit(fair=True, per_tenant=2)
    assert str(queue.queues()[0].limit) == "2 at a time for each tenant"
    send(queue, "aaaab")
    queue.limit("default", backlog=9)
    assert queue.queues()[0].limit.per_tenant == 2
    queue.limit("default", running=4, per_tenant=None)
    assert letters(claim_all(queue)) == "aaaa"


def test_17_10_tasks_from_before_the_limit_count_and_take_turns(queue):
    queue.limit("default")
    send(queue, "aaaaab-")
    queue.claim("w")
    queue.limit("default", per_tenant=2)
    assert letters(claim_all(queue)) == "-ab"


def test_17_11_tasks_that_ran_or_waited_when_the_limit_was_set_take_turns(queue, clock):
    queue.limit("default")
    queue.send("default", {}, key="k")
    blocked = queue.send("default", {}, key="k")
    send(queue, "--")
    holder, retried, released = claim_all(queue)
    queue.limit("default", per_tenant=2)
    send(queue, "a" * 10)
    assert letters(claim_all(queue)) == "aa"
    clock.advance(1)
    queue.finish(holder, None)
    queue.fail(retried, "down")
    queue.release(released)
    clock.advance(BACKOFF_SECONDS)
    assert {claim.task_id for claim in claim_all(queue)} == {blocked.task_id, retried.task_id, released.task_id}


@on_sqlite
@pytest.mark.parametrize("value", [0, -1, 10_001, True, "4"])
def test_17_10_a_bad_limit_is_refused(queue, unchanged, value):
    with unchanged(), pytest.raises(InvalidEnvelope) as refusal:
        queue.limit("default", per_tenant=value)
    assert refusal.value.field == "per_tenant"


def test_17_10_a_delayed_flood_holds_up_no_other_tenants_delayed_task(queue, clock):
    send(queue, "a" * 450 + "b", delay=5)
    clock.advance(5)
    assert letters(claim_all(queue)) == "aba"


def test_17_10_more_delays_end_at_once_than_one_claim_handles(queue, clock, monkeypatch):
    monkeypatch.setattr("recovery.repositories.sql.tasks.turns.ENDED_DELAYS_MAX", 200)
    monkeypatch.setattr("recovery.repositories.sql.tasks.turns._end_delays", turns._end_delays.__wrapped__)
    send(queue, "a" * 450 + "b", delay=5)
    clock.advance(5)
    assert letters(claim for _ in range(3) for claim in claim_all(queue)) == "aab"


@only_postgresql
def test_17_10_a_locked_task_holds_up_nobody(queue, engine):
    send(queue, "abcc")
    with engine.begin() as connection:
        connection.exec_driver_sql("SELECT 1 FROM tasks WHERE tenant < 'c' FOR UPDATE")
        assert letters([queue.claim("w")]) == "c"


@only_postgresql
def test_17_11_a_role_that_cannot_read_the_limits_goes_on_sending(queue, plain_engine, caplog):
    role = f"sender_{uuid.uuid4().hex}"
    send(queue, "aaa")
    with plain_engine.begin() as connection:
        connection.exec_driver_sql(
            f"CREATE ROLE {role}; GRANT ALL ON ALL TABLES IN SCHEMA public TO {role};"
            f"GRANT ALL ON ALL SEQUENCES IN SCHEMA public TO {role};"
            f"REVOKE ALL ON task_limits FROM {role}; SET LOCAL ROLE {role}"
        )
        send(InboxRepository(connection, queue.settings), "-b")
        connection.exec_driver_sql(f"RESET ROLE; DROP OWNED BY {role}; DROP ROLE {role}")
    assert (run_one_by_one(queue), caplog.text) == ("abaa-", "")


def test_17_11_tasks_of_an_earlier_release_run_once_they_are_the_oldest(queue, engine):
    send(queue, "-" * 250 + "aa")
    with engine.begin() as connection:
        connection.execute(sa.text("UPDATE tasks SET seen_available_at = NULL WHERE tenant IS NULL"))
    assert is_ready(queue)
    claims = [claim for _ in range(4) for claim in claim_all(queue)]
    assert (letters(claims[:5]), len(claims)) == ("-a-a-", 252)
    assert {task.tenant for task in queue.tasks(limit=1_000)} == {"a", None}


def test_17_8_a_tenants_limit_is_named_as_the_reason(queue, clock):
    queue.note_worker("w", ["default"], slots=[WorkerSlots(("default",), 2, 0)])
    waiting = send(queue, "aaa")[-1]
    assert queue.queues()[0].limit.reason is None
    claims = claim_all(queue)
    (other,) = send(queue, "b")
    assert queue.queues()[0].limit.reason == "their tenants are limited to 2 at a time"
    assert queue.explain(waiting).next.endswith("but its tenant is limited to 2 at a time")
    assert queue.explain(other).next.endswith("but 2 of 2 slots are busy")
    for _ in range(3):
        clock.advance(5)
        claims = [queue.renew(claim) for claim in claims]
    assert queue.queues()[0].limit.reason is None  # A higher limit would only take slots from the other tenant.


@pytest.mark.slow
def test_17_8_a_flood_is_forecast_by_its_own_tenants_starts(queue, clock):
    """The flood starts 24 tasks a minute, and small tenants ten times as many."""
    send(queue, "a" * 300, expires_in=400, reply_to=None)
    for _ in range(24):
        send(queue, "bcdefghijk" * 2, reply_to=None)
        claims = claim_all(queue)
        clock.advance(5)
        queue.finish_batch([(claim, None) for claim in claims])
    send(queue, "bb", reply_to=None)
    claim_all(queue)
    send(queue, "c", reply_to=None)  # Neither a tenant that is at its limit nor one that has just sent has a backlog.
    queue.note_worker("w", ["default"], slots=[WorkerSlots(("default",), 30, 0)])
    overview = queue.overview()
    (concern,) = overview.attention
    assert (concern.kind, concern.count) == ("will_expire", pytest.approx(250 - 112, rel=0.2))
    assert overview.backlogs[0].seconds == pytest.approx(625, rel=0.2)


@pytest.mark.slow
def test_17_8_the_forecast_holds_between_two_tasks_of_a_capped_tenant(queue, clock):
    send(queue, "a" * 300, reply_to=None)
    for _ in range(24):
        send(queue, "bcdefghijk" * 2, reply_to=None)
        claims = claim_all(queue)
        clock.advance(5)
        queue.finish_batch([(claim, None) for claim in claims])
    queue.note_worker("w", ["default"], slots=[WorkerSlots(("default",), 30, 0)])
    between = queue.overview()
    assert between.backlogs[0].seconds == pytest.approx(625, rel=0.2)
    assert between.queues[0].limit.reason == "their tenants are limited to 2 at a time"


@pytest.mark.slow
def test_17_8_several_floods_that_have_time_enough_need_no_attention(queue, clock):
    for tenant in "abc":
        send(queue, tenant * 150, expires_in=450, reply_to=None)
    for _ in range(24):
        claims = claim_all(queue)
        clock.advance(5)
        queue.finish_batch([(claim, None) for claim in claims])
    claim_all(queue)
    queue.note_worker("w", ["default"], slots=[WorkerSlots(("default",), 30, 0)])
    assert queue.overview().attention == ()


@pytest.mark.slow
def test_17_8_a_tenants_backlog_gets_no_advice_to_add_workers(queue, clock):
    for _ in range(10):
        send(queue, "a" * 20)
        claims = claim_all(queue)
        for _ in range(12):
            clock.advance(5)
            claims = [queue.renew(claim) for claim in claims]
        queue.finish_batch([(claim, None) for claim in claims])
    claim_all(queue)
    queue.note_worker("w", ["default"], slots=[WorkerSlots(("default",), 3, 0)])
    (concern,) = queue.overview().attention
    assert (concern.kind, concern.command) == ("falling_behind", "recovery limit default")
    assert concern.sentence.endswith("Their tenants are limited to 2 at a time")


@dataclass
class Modelled:
    task_id: str
    tenant: str
    priority: int
    available_at: float
    is_running: bool = False


def next_in_model(tasks, last_tenants, limit, paused_until, now):
    """Return the task whose turn it is. The empty text stands for no tenant."""
    running = Counter(task.tenant for task in tasks if task.is_running and task.tenant)
    ready = [
        task for task in tasks if not task.is_running and task.available_at <= now and running[task.tenant] < limit
    ]

    ready = [task for task in ready if paused_until.get(task.tenant, 0) <= now]

    def order(task):
        has_had_turn = task.priority in last_tenants and task.tenant <= last_tenants[task.priority]
        return -task.priority, has_had_turn, task.tenant, task.available_at

    return min(ready, key=order, default=None)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2, *new_seeds(30)])
def test_17_10_the_order_of_claims_matches_a_model(open_queue, clock, seed):
    chance = random.Random(seed)
    queue = open_queue(principal="shop", lease_seconds=3_600, attempts_max=999)
    limit = chance.choice([1, 2, 5])
    queue.limit("default", per_tenant=limit)
    tasks = {}
    last_tenants = {}
    paused_until = {}
    claims = []
    for _ in range(140):
        action = chance.choice([*["send", "claim", "finish"] * 2, "fail", "cancel", "wait", "later", "pause"])
        tenant = chance.choice(["", "a", "a", "b", "B", "é", "/", "10"])
        if action == "send":
            options = {"priority": chance.choice([0, 0, 5]), "delay": chance.choice([0, 0, 3]), "max_attempts": 999}
            for ack in queue.send_all([Message("default", {}, tenant=tenant, **options)] * chance.randint(1, 5)):
                tasks[ack.task_id] = Modelled(ack.task_id, tenant, options["priority"], clock.now + options["delay"])
        elif action == "claim":
            count = chance.choice([1, 1, 3, 20])
            expected = []
            model = (tasks.values(), last_tenants, limit, paused_until, clock.now)
            while len(expected) < count and (task := next_in_model(*model)):
                task.is_running = True
                last_tenants[task.priority] = task.tenant
                expected.append(task.task_id)
            claimed = queue.claim_batch("w", count)
            assert [claim.task_id for claim in claimed] == expected
            claims += claimed
        elif action == "wait":
            clock.advance(1)
        elif action == "pause":
            toggle_pause(queue, tenant or "a", paused_until, clock.now)
        elif claims:
            end_attempt(queue, claims.pop(chance.randrange(len(claims))), action, tasks, paused_until)


def toggle_pause(queue, tenant, paused_until, now):
    if paused_until.pop(tenant, 0) > now:
        assert queue.unpause("default", tenant=tenant)
    else:
        queue.pause("default", tenant=tenant)
        paused_until[tenant] = math.inf


def end_attempt(queue, claim, action, tasks, paused_until):
    task = tasks[claim.task_id]
    task.is_running = False
    task.available_at = queue.settings.clock.now + 2
    if action == "fail":
        queue.fail(claim, "no", delay=2)
    elif action == "later":
        queue.runtime.exchange(Exchange("w", [Update(claim, Action.RELEASE, began=False, delay=2, tenant_hold=2)]))
        if task.tenant:
            paused_until[task.tenant] = max(paused_until.get(task.tenant, 0), task.available_at)
    elif action == "finish":
        queue.finish(claim, None)
        del tasks[claim.task_id]
    else:
        queue.cancel(claim.task_id)
        del tasks[claim.task_id]
