"""In a function with a session, `app.get_async_queue()` uses the function's transaction (clause 4.33)."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest
import sqlalchemy as sa

from recovery import Message, Misconfigured, PayloadCollision, Permanent
from recovery.testing import sent
from tests.worker.sessions.mail import coroutines, mails, run
from tests.worker.sessions.shop import Point, plain
from tests.worker.sessions.shop import shop as shop


@coroutines
@pytest.mark.parametrize("fails", [False, True])
def test_4_33_awaited_sends_cancels_and_retries_are_part_of_the_transaction(shop, caplog, fails):
    reminder = shop.queue.send("later", {}).task_id
    ended = shop.queue.send("later", {}).task_id
    shop.queue.cancel(ended)
    states = []

    @shop.app.task(session=True)
    async def pay(session):
        queue = shop.app.get_async_queue()
        session.add(Point(order_id=7))
        await session.flush()
        await queue.send("mail", {"to": "ada"})
        await queue.send_all([Message("mail", {"to": "bob"}, message_id="bob")])
        await asyncio.gather(queue.cancel(reminder), queue.retry(ended), queue.emit("paid", to="orders"))
        states.append((await queue.task(reminder)).state)
        states.append((await shop.app.get_async_queue(own_transaction=True).task(reminder)).state)
        if fails:
            raise Permanent("declined")

    run(shop, pay.message())
    assert states == ["cancelled", "pending"]
    assert (mails(shop.queue), shop.points()) == (([], []) if fails else (["ada", "bob"], [7]))
    assert shop.queue.task(reminder).state == ("pending" if fails else "cancelled")
    assert (shop.queue.task(ended).retried_as is None) == fails
    assert "Warning" not in caplog.text


@coroutines
def test_4_33_gathered_sends_keep_their_order_and_report_duplicates(shop):
    shop.queue.send("mail", {"to": 0}, message_id="0")

    @shop.app.task(session=True)
    async def invite(session):
        queue = shop.app.get_async_queue()
        await session.scalars(sa.select(Point))
        sends = [queue.send("mail", {"to": n}, message_id=None if n % 2 else str(n)) for n in range(20)]
        acks = await asyncio.gather(*sends)
        with pytest.raises(PayloadCollision):
            await queue.send("mail", {"to": "other"}, message_id="2")
        return [ack.duplicate for ack in acks]

    assert run(shop, invite.message())[0].result == [True] + [False] * 19
    assert [task.payload["to"] for task in sent(shop.queue, "mail")] == list(range(20))


@coroutines
def test_4_33_an_awaited_call_with_its_own_transaction_outlasts_the_rollback(shop):
    reminder = shop.queue.send("later", {}).task_id

    @shop.app.task(session=True)
    async def pay(session):
        queue = shop.app.get_async_queue(own_transaction=True)
        await queue.cancel(reminder)
        await queue.send("mail", {"to": "ada"})
        raise Permanent("declined")

    run(shop, pay.message())
    assert (shop.queue.task(reminder).state, mails(shop.queue)) == ("cancelled", ["ada"])


@coroutines
def test_4_33_a_savepoint_drops_an_awaited_send(shop):
    @shop.app.task(session=True)
    async def invite(session):
        queue = shop.app.get_async_queue()
        await queue.send("mail", {"to": "ada"})
        savepoint = await session.begin_nested()
        await queue.send("mail", {"to": "bob"})
        await savepoint.rollback()

    run(shop, invite.message())
    assert mails(shop.queue) == ["ada"]


@coroutines
def test_4_33_an_awaited_wait_for_an_uncommitted_send_is_refused(shop):
    @shop.app.task(session=True)
    async def invite(session):
        queue = shop.app.get_async_queue()
        await queue.result((await queue.send("mail", {"to": "ada"})).task_id, 60)

    (task,) = run(shop, invite.message())
    assert (task.state, "own_transaction=True" in task.reason) == ("failed", True)


@plain
@pytest.mark.parametrize("fails", [False, True])
def test_4_33_a_plain_function_may_run_an_event_loop_of_its_own(shop, fails):
    reminder = shop.queue.send("later", {}).task_id

    async def replace_reminder():
        await shop.app.get_async_queue().cancel(reminder)
        await shop.app.get_async_queue().send("mail", {"to": "ada"})

    @shop.task()
    def pay(session):
        asyncio.run(replace_reminder())
        if fails:
            raise Permanent("declined")

    run(shop, pay.message())
    assert (shop.queue.task(reminder).state, mails(shop.queue)) == (
        ("pending", []) if fails else ("cancelled", ["ada"])
    )


@plain
def test_4_33_a_pool_job_cannot_send_through_the_async_queue_either(shop):
    @shop.task()
    def invite(session):
        with ThreadPoolExecutor(1) as pool, pytest.raises(Misconfigured, match="thread pool"):
            pool.submit(asyncio.run, shop.app.get_async_queue().send("mail", {"to": "ada"})).result()

    assert (run(shop, invite.message())[0].state, mails(shop.queue)) == ("failed", [])
