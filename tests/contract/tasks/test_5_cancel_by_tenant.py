"""`cancel` finds the open tasks of a tenant (clause 5.16)."""

import pytest
from sqlalchemy.orm import sessionmaker

from recovery import App, InvalidEnvelope, Message, Permanent, Queue, TaskRepository
from recovery.testing import run_claimable
from tests.http.conftest import api  # noqa: F401 - a fixture
from tests.plugins.queues import AUTH, AUTH_B, also_async, envelope


def states(queue):
    return [task.state for task in queue.tasks(newest=False)]


def send(queue, name, auth=AUTH, /, **options):
    return queue.receive(envelope(name, sender=auth.principal, **{"tenant": 7, **options}), auth).task_id


@also_async
def test_5_16_it_cancels_only_that_tenants_open_tasks_in_that_queue(queue):
    send(queue, "done")
    queue.finish(queue.claim("w"), 1)
    running = send(queue, "running")
    queue.claim("w")
    send(queue, "holder", key="k")
    send(queue, "blocked", key="k")
    send(queue, "of another sender", AUTH_B)
    send(queue, "of another tenant", key="k", tenant=8)
    send(queue, "without a tenant", tenant=None)
    send(queue, "in another queue", queue="other")
    assert queue.cancel(queue="default", tenant=7, by="ann", why="deleted") is True
    assert states(queue) == ["done", *["cancelled"] * 4, *["pending"] * 3]
    change = queue.explain(running).timeline[-2]
    assert (change.to_state, change.owner, change.reason) == ("cancelled", "ann", "deleted")
    assert queue.cancel(queue="default", tenant="7") is False


def test_5_16_an_authenticated_sender_cancels_only_its_own(queue):
    send(queue, "own")
    send(queue, "of another sender", AUTH_B)
    assert queue.cancel(queue="default", tenant=7, by=AUTH)
    assert states(queue) == ["cancelled", "pending"]


@pytest.mark.parametrize(
    "arguments", [{"tenant": None}, {"tenant": ""}, {"queue": None}, {"key": "k"}, {"chain": True}, {"task_id": "a"}]
)
def test_5_16_an_unclear_call_is_refused(queue, arguments):
    send(queue, "with a tenant")
    send(queue, "without a tenant", tenant=None)
    with pytest.raises(InvalidEnvelope, match="tenant"):
        queue.cancel(**{"queue": "default", "tenant": 7} | arguments)
    assert states(queue) == ["pending"] * 2


def test_5_16_it_follows_the_callers_transaction(queue, plain_engine):
    send(queue, "first")
    with plain_engine.connect() as connection:
        connection.begin()
        assert queue.on(connection).cancel(queue="default", tenant=7)
        connection.rollback()
        assert states(queue) == ["pending"]
        connection.begin()
        assert TaskRepository(connection, queue.settings).cancel(queue="default", tenant=7)
        connection.commit()
    assert states(queue) == ["cancelled"]


def test_5_16_a_function_cancels_the_others_in_its_session_and_records_its_own_failure(open_queue, plain_engine):
    queue, app = open_queue(principal="shop"), App(session=sessionmaker(plain_engine))

    @app.task(session=True)
    def deliver(session):
        app.get_queue().cancel(queue="default", tenant=7)
        return Permanent("gone")

    queue.send_all([deliver.using(tenant=7, key=key).message() for key in ("k", "k", None)])
    run_claimable(queue, app)
    assert states(queue) == ["failed", "cancelled", "cancelled"]


def test_5_16_it_spares_the_callers_workflow_and_ends_the_calls_of_others(open_queue):
    queue, app = open_queue(principal="shop"), App()
    waits = app.task(name="waits", steps=True)(lambda task: task.call(Message("elsewhere", {})))
    cancels = app.task(name="cancels")(lambda: queue.cancel(queue="default", tenant=7))
    calls = app.task(name="calls", steps=True)(lambda task: task.call(cancels.message()))
    queue.send_all([function.using(tenant=7).message() for function in (waits, calls)])
    run_claimable(queue, app)
    assert states(queue) == ["cancelled", "done", "cancelled", "done"]


@pytest.mark.slow
@pytest.mark.parametrize(("operates", "state"), [(False, "done"), (True, "cancelled")])
def test_5_16_a_worker_with_a_token_spares_its_own_task(queue, api, monkeypatch, operates, state):  # noqa: F811
    """Only an operator cancels the tasks of other senders."""
    token = queue.create_token("shop", sends_to=["default"], works_on=["default"], operates=operates)
    monkeypatch.setenv("RECOVERY_TOKEN", token)
    with Queue.open(api.url) as remote:
        remote.send_all([Message("default", {}, tenant=7)] * 2)
        send(queue, "of another sender")
        run_claimable(remote, lambda payload: remote.cancel(queue="default", tenant=7))
    assert states(queue) == ["done", "cancelled", state]


def test_5_16_a_merged_call_is_spared_and_its_parts_send_a_cancelled_message_anew(open_queue):
    queue, app = open_queue(principal="shop"), App()

    @app.task(batch=10)
    def index(ids: list[int]):
        queue.send("mail", {}, tenant=7)
        if len(ids) > 1:
            queue.cancel(queue="default", tenant=7)
            queue.cancel(queue="mail", tenant=7)
            raise KeyError

    queue.send_all([index.using(tenant=7).message([number]) for number in (1, 2)])
    run_claimable(queue, app)
    assert states(queue) == ["done", "done", "cancelled", "pending", "pending"]
