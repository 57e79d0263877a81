"""The order in which requests and functions with a session lock keys and rows (clauses 4.33 and 12.2)."""

import asyncio
import contextvars
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import Session

from recovery import App, Busy
from recovery.repositories.sql.lookups import LookupSql
from recovery.repositories.sql.tasks.finishing import EndingSql
from recovery.testing import run_claimable, sent
from recovery.worker import Worker
from tests.plugins.commands import wait_for
from tests.plugins.databases import only_postgresql
from tests.plugins.queues import LEASE_SECONDS
from tests.worker.sessions.mail import WAITING, coroutines, mail_of, run
from tests.worker.sessions.shop import Point, plain
from tests.worker.sessions.shop import shop as shop

pytestmark = only_postgresql


@pytest.fixture
def request_session(shop):
    with Session(shop.engine) as session:
        session.add_all([Point(id=7, order_id=0), Point(id=8, order_id=0)])
        session.commit()
        yield session


def add_one(session, point_id=7):
    session.get_one(Point, point_id).order_id = Point.order_id + 1


@plain
def test_9_4_a_send_with_a_key_locks_none_of_the_callers_rows(shop, request_session):
    add_one(request_session)
    shop.queue.on(request_session).send("default", {}, key="7")
    with shop.engine.connect() as other:
        assert len(other.execute(sa.select(Point.id).with_for_update(skip_locked=True)).all()) == 2


@pytest.mark.parametrize("is_passed_on", [True, False])
def test_12_2_a_function_commits_although_a_request_has_its_key(shop, request_session, monkeypatch, is_passed_on):
    """The request locks the key and then the row, and the function does the opposite. Neither is aborted."""
    has_row = threading.Event()
    has_key = threading.Event()

    @shop.task(max_attempts=1)
    def recalculate(session):
        add_one(session)
        session.flush()
        has_row.set()
        assert has_key.wait(30)

    def request():
        assert has_row.wait(30)
        add_one(request_session)
        shop.queue.on(request_session).send("default", {"recovery:function": "unknown"}, key="7")
        has_key.set()
        request_session.commit()

    def refuse(*_):
        raise Busy

    first = shop.queue.send(recalculate.using(key="7").message()).task_id
    with ThreadPoolExecutor(1) as thread, monkeypatch.context() as patch:
        if not is_passed_on:
            patch.setattr(EndingSql, "pass_keys", refuse)
        finished = thread.submit(request)
        Worker(shop.queue, shop.app).run(once=True)
        finished.result()
    assert (shop.queue.task(first).state, shop.points()) == ("done", [2, 0])
    if not is_passed_on:
        assert sent(shop.queue)[1].state == "blocked"
        shop.queue.reconcile()
    assert sent(shop.queue)[1].state == "pending"


@pytest.mark.slow
@plain
def test_12_2_a_key_that_stays_locked_is_passed_on_when_it_is_free(shop, request_session):
    def request():
        shop.queue.on(request_session).send("default", {"recovery:function": "unknown"}, key="7")

    @shop.task()
    def recalculate(session):
        contextvars.Context().run(request)  # It is the request's transaction, and not the function's.

    shop.queue.send(recalculate.using(key="7").message())
    assert [outcome.state for outcome in run_claimable(shop.queue, shop.app)] == ["done"]
    request_session.commit()
    wait_for(lambda: sent(shop.queue)[1].state == "pending")


@pytest.mark.slow
@coroutines
def test_4_33_gathered_sends_with_keys_are_each_written_once(shop):
    mail = mail_of(shop.app)

    async def send(session, number):
        for _ in range(number * 5):
            await asyncio.sleep(0)  # Send while an earlier coroutine is in the middle of its write.
        keyed = mail.using(key=str(number // 3), message_id=str(number))
        ack = await (keyed.send_async(number) if number % 2 else keyed.on(session).send(number))
        return ack.duplicate

    @shop.app.task(session=True)
    async def confirm(session):
        await session.execute(sa.select(1))
        return await asyncio.gather(*(send(session, number) for number in range(60)))

    assert run(shop, confirm.message())[0].result == [False] * 60
    assert sorted(int(task.key) for task in shop.queue.tasks(queue="mail", state="pending")) == list(range(20))


@pytest.mark.slow
@pytest.mark.parametrize("change", ["at the commit", "flush", "update", "for update"])
def test_4_33_a_function_locks_a_key_before_a_row_that_it_changes_later(shop, request_session, change):
    mail = mail_of(shop.app).using(key="7")

    @shop.task(max_attempts=1)
    def confirm(session):
        mail.send("second")
        if change == "update":
            session.execute(sa.update(Point).where(Point.id == 7).values(order_id=Point.order_id + 1))
            return
        session.get_one(Point, 7, with_for_update=change == "for update").order_id = Point.order_id + 1
        if change == "flush":
            session.flush()

    def finish_request():
        wait_for(lambda: request_session.scalar(WAITING))
        add_one(request_session)
        request_session.commit()

    with ThreadPoolExecutor(1) as thread:
        shop.queue.on(request_session).send(mail.message("first"))
        finished = thread.submit(finish_request)
        (task,) = run(shop, confirm.message())
        finished.result()
    assert (task.state, shop.points()) == ("done", [2, 0]), task.reason
    assert [each.payload["to"] for each in sent(shop.queue, "mail")] == ["first", "second"]


@pytest.mark.slow
@pytest.mark.parametrize("statement", ["DELETE FROM points WHERE id = 8", "SELECT pg_advisory_xact_lock(8)"])
def test_4_33_a_key_that_a_savepoint_has_freed_is_locked_again(shop, open_queue, statement):
    mail = mail_of(shop.app).using(key="7")
    impatient = open_queue(principal="web", busy_seconds=0.1)

    @shop.task(max_attempts=1)
    def confirm(session):
        mail.send("function")
        with session.begin_nested() as savepoint:
            session.execute(sa.text(statement))
            savepoint.rollback()
        session.execute(sa.text(statement))
        with pytest.raises(Busy):
            impatient.send(mail.message("request"))

    assert run(shop, confirm.message())[0].state == "done"


@pytest.mark.slow
@plain
def test_4_33_a_function_and_a_request_may_send_to_two_keys_in_the_same_order(shop, request_session):
    mail = mail_of(shop.app)

    @shop.task(max_attempts=1)
    def confirm(session):
        for key in "ba":
            mail.using(key=key).send("function")

    def finish_request():
        wait_for(lambda: request_session.scalar(WAITING))
        shop.queue.on(request_session).send(mail.using(key="a").message("request"))
        request_session.commit()

    with ThreadPoolExecutor(1) as thread:
        shop.queue.on(request_session).send(mail.using(key="b").message("request"))
        finished = thread.submit(finish_request)
        (task,) = run(shop, confirm.message())
        finished.result()
    assert (task.state, len(sent(shop.queue, "mail"))) == ("done", 4)


@pytest.mark.slow
@plain
def test_4_26_a_claim_that_is_resumed_during_the_commit_is_not_lost(shop, request_session, clock, monkeypatch):
    """The session finds its task locked, and reads it. A renewal then gives the claim a higher fence than that."""
    read_rows = LookupSql.stored_batch

    @shop.task(claim=True)
    def reward(session, claim):
        def read_before_renewal(lookups, *arguments, **options):
            monkeypatch.setattr(LookupSql, "stored_batch", read_rows)
            rows = read_rows(lookups, *arguments, **options)
            request_session.rollback()
            clock.advance(LEASE_SECONDS)
            wait_for(lambda: claim.fence > 1)
            return rows

        session.add(Point(id=9, order_id=9))
        request_session.execute(sa.text("SELECT FROM tasks FOR UPDATE"))
        monkeypatch.setattr(LookupSql, "stored_batch", read_before_renewal)

    task = shop.run(reward.message())
    assert (task.state, task.fence > 1, shop.points()) == ("done", True, [0, 0, 9])


@pytest.mark.slow
@plain
def test_12_2_requests_and_the_tasks_of_their_key_never_deadlock(shop, request_session, open_queue):
    queue = open_queue(principal="shop", clock=None)
    app = App(session=shop.app.session)

    @app.task(session=True, max_attempts=1)
    def recalculate(session):
        add_one(session)
        session.flush()

    def requests():
        for _ in range(100):
            with Session(shop.engine) as own, own.begin():
                add_one(own)
                queue.on(own).send(recalculate.using(key="7").message())

    worker = Worker(queue, app)
    with ThreadPoolExecutor(3) as threads:
        working = threads.submit(worker.run)
        try:
            for sender in [threads.submit(requests), threads.submit(requests)]:
                sender.result()
            wait_for(lambda: not queue.has_open())
        finally:
            worker.stop()
        working.result()
    assert (queue.counts().ended["done"], shop.points()) == (200, [400, 0])
