"""Clauses 17.12 and 17.13: one tenant can be paused, and the overview lists the tenants."""

import pickle
import uuid

import pytest
import sqlalchemy as sa

import recovery
from recovery import InvalidEnvelope, Later, Misconfigured, Postponed, Queue, TaskRepository, TenantPause
from recovery.model.messages import WorkerSlots
from recovery.storage.migrate import downgrade
from recovery.worker import Worker
from tests.contract.tasks.turns import claim_all, is_ready, letters, pause_tenants, run_one_by_one, send
from tests.http.conftest import api, remote, token  # noqa: F401 - fixtures
from tests.plugins.commands import on_sqlite
from tests.plugins.databases import only_postgresql
from tests.plugins.earlier_warnings import _no_earlier_warnings  # noqa: F401
from tests.plugins.queues import LEASE_SECONDS


@pytest.fixture
def queue(open_queue):
    queue = open_queue(principal="shop")
    queue.limit("default", per_tenant=2)
    return queue


def pauses(queue):
    (status,) = queue.queues()
    return {pause.tenant: pause.until for pause in status.limit.paused_tenants} if status.limit else {}


def run_raising(queue, error):
    def handler(payload):
        raise error

    assert Worker(queue, handler).step()


def test_17_12_claims_pass_over_a_paused_tenant(queue, clock):
    send(queue, "aaab-")
    send(queue, "a", delay=1, priority=9)
    queue.pause("default", tenant="a")
    clock.advance(1)
    assert (run_one_by_one(queue), is_ready(queue)) == ("-b", False)
    assert (queue.unpause("default"), claim_all(queue)) == (False, [])
    assert [queue.unpause("default", tenant="a") for _ in range(2)] == [True, False]
    assert (is_ready(queue), run_one_by_one(queue)) == (True, "aaaa")


def test_17_12_a_pause_applies_to_one_queue_and_takes_any_kind_of_tenant(queue):
    queue.limit("sms", per_tenant=2)
    for name in ("default", "sms"):
        send(queue, "7", name)
    queue.pause("default", "ada", "revoked key", tenant=7)
    assert [claim.queue for claim in claim_all(queue, "default", "sms")] == ["sms"]
    assert queue.queues()[0].limit.paused_tenants == (TenantPause("7", None, "ada", "revoked key"),)


def test_17_12_running_tasks_go_on_and_can_be_resumed(queue, clock):
    send(queue, "aa")
    first, second = claim_all(queue)
    queue.pause("default", tenant="a")
    queue.finish(queue.renew(first), None)
    clock.advance(LEASE_SECONDS)
    queue.reconcile()
    queue.finish(queue.resume(second), None)
    assert queue.count_tasks(state="done") == 2


def test_17_12_a_pause_belongs_to_the_callers_transaction(queue, plain_engine):
    with plain_engine.connect() as connection, connection.begin() as transaction:
        queue.on(connection).pause("default", tenant="a")
        transaction.rollback()
    assert pauses(queue) == {}


@on_sqlite
@pytest.mark.parametrize("method", ["pause", "unpause"])
@pytest.mark.parametrize("tenant", [None, "", 1.5])
def test_17_12_only_leaving_out_the_tenant_means_the_whole_queue(queue, unchanged, method, tenant):
    with unchanged(), pytest.raises(InvalidEnvelope) as refusal:
        getattr(queue, method)("default", tenant=tenant)
    assert refusal.value.field == "tenant"


def test_17_12_a_pause_needs_no_limit_and_leaves_none(queue, unchanged):
    with unchanged():
        assert not queue.unpause("default", tenant="a")
    queue.limit("default")
    send(queue, "abc")
    for tenant in "ab":
        queue.pause("default", tenant=tenant)
    queue.limit("default", running=9)
    assert (queue.queues()[0].limit.per_tenant, run_one_by_one(queue)) == (10_000, "c")
    queue.unpause("default", tenant="a")
    assert run_one_by_one(queue) == "a"
    queue.unpause("default", tenant="b")
    assert (str(queue.queues()[0].limit), run_one_by_one(queue)) == ("9 at a time", "b")


@pytest.mark.parametrize("limits", [{}, {"rate": "9/s"}, {"per_tenant": None}, {"per_tenant": 10_000}], ids=str)
def test_17_12_only_unpause_ends_an_operators_pause(queue, limits):
    send(queue, "a")
    queue.pause("default", tenant="a")
    queue.limit("default", **limits)
    assert (pauses(queue), claim_all(queue)) == ({"a": None}, [])
    queue.unpause("default", tenant="a")
    limit = queue.queues()[0].limit
    assert (limit and limit.per_tenant) == limits.get("per_tenant", 2 if limits else None)


def test_17_12_a_handlers_pause_lasts_as_long_as_the_limit(queue, engine):
    send(queue, "a")
    run_raising(queue, Later(30, whole_tenant=True))
    queue.limit("default", per_tenant=3, running=9)
    assert list(pauses(queue)) == ["a"]
    queue.limit("default", per_tenant=None)
    with engine.begin() as connection:
        assert connection.scalar(sa.text("SELECT count(*) FROM task_tenant_pauses")) == 0
        connection.execute(sa.text("INSERT INTO task_tenant_pauses (queue, tenant) VALUES ('default', 'left')"))
    queue.send("default", {}, tenant="left")
    assert (pauses(queue), queue.claim("w").tenant) == ({}, "left")
    queue.limit("default", per_tenant=3)
    assert pauses(queue) == {}


def test_17_11_a_pause_starves_no_task_that_missed_the_turns(queue, engine):
    send(queue, "a--")
    with engine.begin() as connection:
        connection.execute(sa.text("UPDATE tasks SET seen_available_at = NULL WHERE tenant IS NULL"))
    queue.pause("default", tenant="a")
    assert run_one_by_one(queue) == "--"


def test_17_12_a_handler_pauses_its_own_tenant(queue, clock, way):
    @way.task()
    def sync():
        raise Later(30, "429", whole_tenant=True)

    first = queue.send(sync.using(tenant="a").message()).task_id
    waiting = queue.send(sync.using(tenant="a").message()).task_id
    Worker(queue, way.app).run(once=True)
    queue.note_worker("w", ["default"])
    send(queue, "b-")
    assert (queue.task(first).attempts, run_one_by_one(queue)) == (0, "b-")
    assert queue.explain(waiting).next.endswith("but its tenant is paused by a handler for 30 s more: 429")
    assert queue.queues()[0].limit.reason == "their tenants are paused"
    assert queue.overview().attention == ()
    clock.advance(30)
    assert (pauses(queue), run_one_by_one(queue)) == ({}, "aa")


@pytest.mark.slow
def test_17_12_so_does_a_worker_with_a_token(queue, clock, remote):  # noqa: F811
    queue.limit("code", per_tenant=2)
    send(queue, "aa", "code")

    def handler(payload):
        raise Later(30, whole_tenant=True)

    Worker(remote, handler, queues=["code"]).step()
    (limit,) = [status.limit for status in remote.queues() if status.queue == "code"]
    assert [(pause.tenant, pause.until) for pause in limit.paused_tenants] == [("a", clock.now + 30)]


@pytest.mark.parametrize(
    ("error", "seconds"),
    [
        (Later(30), None),
        (Later(0, whole_tenant=True), None),
        (Later("2h", whole_tenant=True), 3600),
        (pickle.loads(pickle.dumps(Later(30, whole_tenant=True))), 30),
        (ExceptionGroup("both", [Later(90), Later(30, whole_tenant=True), Later(5, whole_tenant=True)]), 30),
        (ExceptionGroup("both", [Postponed(), Later(30, whole_tenant=True)]), 30),
        (ExceptionGroup("both", [KeyError(), ExceptionGroup("inner", [Later(30, whole_tenant=True)])]), 30),
    ],
)
def test_17_12_how_long_a_handler_pauses_its_tenant(queue, clock, error, seconds):
    send(queue, "a")
    run_raising(queue, error)
    assert pauses(queue) == ({} if seconds is None else {"a": clock.now + seconds})


def test_17_12_no_pause_is_shortened(queue, clock):
    def handler(payload):
        payload_of[payload["n"]]()
        raise Later(10, whole_tenant=True)

    payload_of = {
        1: lambda: run_raising(queue, Later(60, whole_tenant=True)),
        2: lambda: queue.pause("default", tenant="a"),
    }
    queue.send("default", {"n": 1}, tenant="a", priority=1)
    send(queue, "a")
    Worker(queue, handler).step()
    assert pauses(queue) == {"a": clock.now + 60}
    assert queue.unpause("default", tenant="a")
    queue.send("default", {"n": 2}, tenant="a")
    Worker(queue, handler).step()
    assert pauses(queue) == {"a": None}


def test_17_12_without_a_tenant_or_the_limit_only_the_task_waits(queue, caplog):
    send(queue, "--")
    run_raising(queue, Later(30, whole_tenant=True))
    assert (run_one_by_one(queue), "whole_tenant" in caplog.text) == ("-", False)
    queue.limit("default")
    send(queue, "aaa")
    for _ in range(2):
        run_raising(queue, Later(30, whole_tenant=True))
    assert (run_one_by_one(queue), caplog.text.count("whole_tenant=True delays only its own task")) == ("a", 1)


@pytest.mark.slow
@only_postgresql
def test_17_12_a_role_that_cannot_read_the_pauses_goes_on_without_them(queue, plain_engine, caplog):
    role = f"worker_{uuid.uuid4().hex}"
    send(queue, "aab")
    send(queue, "a", "sms")
    queue.limit("sms", running=1)
    queue.pause("default", tenant="a")
    with plain_engine.connect() as connection, connection.begin() as transaction:
        connection.exec_driver_sql(
            f"CREATE ROLE {role}; GRANT ALL ON ALL TABLES IN SCHEMA public TO {role};"
            f"REVOKE ALL ON task_tenant_pauses FROM {role}; SET LOCAL ROLE {role}"
        )
        tasks = TaskRepository(connection, queue.settings)
        assert (tasks.claim("w", ["sms"]).tenant, caplog.text) == ("a", "")
        assert letters(tasks.claim("w") for _ in range(3)) == "aba"
        assert queue.on(connection).overview().tenants[0].paused is None
        queue.on(connection).limit("default")
        transaction.rollback()
    assert caplog.text.count("GRANT SELECT, INSERT, UPDATE, DELETE ON task_tenant_pauses") == 1


@only_postgresql
def test_17_12_a_role_that_can_only_read_the_pauses_can_set_the_limit(queue, plain_engine):
    role = f"worker_{uuid.uuid4().hex}"
    with plain_engine.connect() as connection, connection.begin() as transaction:
        connection.exec_driver_sql(
            f"CREATE ROLE {role}; GRANT ALL ON ALL TABLES IN SCHEMA public TO {role};"
            f"REVOKE INSERT, UPDATE, DELETE ON task_tenant_pauses FROM {role}; SET LOCAL ROLE {role}"
        )
        queue.on(connection).limit("sms", per_tenant=3)
        assert {status.queue: status.limit.per_tenant for status in queue.on(connection).queues()}["sms"] == 3
        transaction.rollback()


@pytest.mark.slow
def test_17_12_a_move_keeps_the_pauses_and_a_downgrade_asks(queue, database_url, tmp_path, request, backend):
    send(queue, "a")
    queue.pause("default", tenant="a")
    with pytest.raises(Misconfigured, match="task_tenant_pauses"):
        downgrade(database_url, "0027")
    if backend == "sqlite":
        target = f"sqlite:///{tmp_path}/backup.db"
        queue.backup(tmp_path / "backup.db")
    else:
        target = f"sqlite:///{tmp_path}/target.db"
        recovery.move(database_url, target)
    with Queue.open(target) as copy:
        assert pauses(copy) == {"a": None}


def test_17_12_an_operators_pause_needs_attention(queue, clock):
    (waiting, *_) = send(queue, "aab")
    send(queue, "a", delay=1)
    send(queue, "a", delay=9)
    for tenant in "az":
        queue.pause("default", "ada", "revoked key", tenant=tenant)
    clock.advance(1)
    queue.note_worker("w", ["default"])
    (concern,) = queue.overview().attention
    assert (concern.kind, concern.count, concern.tenant) == ("tenant_paused", 3, "a")
    assert concern.command == "recovery unpause default --tenant a"
    assert concern.sentence == "3 waiting in 'default', but their tenant 'a' is paused by ada: revoked key"
    assert queue.explain(waiting).next.endswith("but its tenant is paused by ada: revoked key")


def test_17_12_many_paused_tenants_share_an_entry(queue):
    send(queue, "aabcdefgh")
    for tenant in "abcdefgh":
        queue.pause("default", tenant=tenant)
    queue.note_worker("w", ["default"])
    attention = queue.overview().attention
    assert [concern.count for concern in attention] == [3, 2, 1, 1, 1, 1]
    assert attention[0].command == "recovery limit default"


@pytest.mark.parametrize("burst", ["", "b" * 8])
def test_17_12_a_paused_backlog_is_neither_forecast_nor_falling_behind(queue, clock, burst):
    queue.pause("default", tenant="a")
    for _ in range(10):
        send(queue, "a" * 30 + "bb")
        queue.finish_batch([(claim, None) for claim in claim_all(queue)])
        clock.advance(60)
    send(queue, burst)
    claim_all(queue)
    queue.note_worker("w", ["default"], slots=[WorkerSlots(("default",), 3, 0)])
    overview = queue.overview()
    assert ([concern.kind for concern in overview.attention], overview.backlogs) == (["tenant_paused"], ())


@pytest.mark.slow
@pytest.mark.parametrize("flood", [0, 2_000])
def test_17_12_a_paused_flood_does_not_change_what_is_said_of_the_others(queue, clock, flood):
    queue.pause("default", tenant="z")
    send(queue, "z" * flood)
    for _ in range(30):
        send(queue, "abcdefghij", expires_in=3_600)
        for _ in range(2):
            queue.finish(queue.claim("w"), None)
            clock.advance(10)
    queue.note_worker("w", ["default"], slots=[WorkerSlots(("default",), 1, 1)])
    overview = queue.overview()
    (concern,) = [concern for concern in overview.attention if concern.kind != "tenant_paused"]
    assert (concern.kind, concern.count) == ("falling_behind", 240)
    assert [(each.count, each.seconds) for each in overview.backlogs] == [(240, pytest.approx(2_400, rel=0.25))]


@pytest.mark.slow
def test_17_12_tasks_behind_keys_count_for_their_tenant(queue, clock):
    """The paused tenant's are reported with its pause, and do not hide the other's."""
    queue.pause("default", tenant="a")
    for _ in range(10):
        for tenant, count in (("a", 30), ("b", 20)):
            queue.send_all([recovery.Message("default", {}, tenant=tenant, key=tenant)] * count)
        queue.finish_batch([(claim, None) for claim in claim_all(queue)])
        clock.advance(60)
    queue.note_worker("w", ["default"], slots=[WorkerSlots(("default",), 3, 0)])
    overview = queue.overview()
    assert [(concern.kind, concern.count) for concern in overview.attention] == [
        ("tenant_paused", 300),
        ("falling_behind", 189),
    ]
    assert [(status.tenant, status.waiting) for status in overview.tenants] == [("a", 300), ("b", 190)]


@pytest.mark.slow
def test_17_12_the_overview_works_with_more_paused_tenants_than_a_statement_has_parameters(queue, clock):
    pause_tenants(queue, ["a", *(f"tenant {number}" for number in range(70_000))])
    send(queue, "aa" + "b" * 30)
    send(queue, "aaabb", key="k")
    clock.advance(600)
    queue.note_worker("w", ["default"], slots=[WorkerSlots(("default",), 3, 0)])
    overview = queue.overview()
    assert [concern.count for concern in overview.attention if concern.kind == "tenant_paused"] == [5]
    assert len(overview.queues[0].limit.paused_tenants) == 70_001


@pytest.mark.release(part="soaks")
def test_17_12_the_overview_works_with_a_backlog_of_that_many_tenants_that_handlers_have_paused(queue, clock):
    tenants = [f"tenant {number}" for number in range(70_000)]
    pause_tenants(queue, tenants, until=clock.now + 3_600)
    for first in range(0, len(tenants), 10_000):
        send(queue, tenants[first : first + 10_000])
    clock.advance(1_200)
    queue.note_worker("w", ["default"], slots=[WorkerSlots(("default",), 3, 0)])
    (status,) = queue.overview().queues
    assert (status.waiting, status.limit.reason) == (70_000, "their tenants are paused")


def test_17_13_the_overview_lists_the_tenants_with_the_most_waiting_tasks(queue, clock):
    send(queue, "aa")
    claim_all(queue)
    send(queue, "a" * 9)
    clock.advance(3)
    send(queue, "b" * 8 + "c" * 7 + "d" * 6 + "e" * 5 + "f" * 4 + "-")
    send(queue, "f" * 20, delay=60)
    send(queue, "x" * 20, "plain")
    for tenant in "bfz":
        queue.pause("default", "ada", tenant=tenant)
    overview = queue.overview()
    assert [(status.tenant, status.waiting) for status in overview.tenants] == [
        *zip("abcde", (9, 8, 7, 6, 5), strict=True),
        (None, 1),
        ("x", 20),
    ]
    first, second, *_ = overview.tenants
    assert (first.running, first.oldest_at, first.is_at_limit, first.paused) == (2, clock.now - 3, True, None)
    assert (second.running, second.oldest_at, second.is_at_limit, second.paused) == (
        0,
        clock.now,
        False,
        "paused by ada",
    )
    assert overview.count_other_paused(overview.queues[0]) == 2
    assert queue.overview(sender="shop").tenants == ()


def test_17_13_a_queue_without_a_limit_lists_its_tenants_if_it_has_any(queue):
    send(queue, "abb-", "mixed")
    send(queue, "--", "plain")
    for _ in range(2):
        queue.send("keyed", {}, key="k")
    listed = [(status.queue, status.tenant, status.waiting, status.is_at_limit) for status in queue.overview().tenants]
    assert listed == [("mixed", "b", 2, False), ("mixed", "a", 1, False), ("mixed", None, 1, False)]


def test_17_1_patch_adds_limits_and_put_replaces_them_but_neither_ends_a_pause(queue, api):  # noqa: F811
    operator = queue.create_token("root", operates=True)

    def after(method, **limits):
        assert api.call(method, "/v1/limits/default", limits, operator)[0] == 204
        return str(queue.queues()[0].limit)

    queue.pause("default", tenant="a")
    assert after("PATCH", rate="9/hour") == after("PATCH") == "9/hour, 2 at a time for each tenant"
    assert after("PATCH", rate=None, running=5) == "5 at a time, 2 at a time for each tenant"
    assert after("PUT", backlog=7) == "5 at a time, 2 at a time for each tenant, a backlog of 7"
    assert after("PUT", rate="9/hour") == "9/hour, 10000 at a time for each tenant, a backlog of 7"
    assert pauses(queue) == {"a": None}
