"""A send in a function with `session=True` is noted at once, and written later (clause 4.33)."""

import asyncio
import contextvars
import threading
from contextlib import suppress

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import sessionmaker

from recovery import Ack, App, Busy, Fenced, Misconfigured, PayloadCollision, RecoveryError, TaskRepository
from recovery.testing import run_claimable, sent
from recovery.worker import Worker
from tests.plugins.databases import only_postgresql, only_sqlite
from tests.plugins.earlier_warnings import _no_earlier_warnings as _no_earlier_warnings
from tests.worker.sessions.mail import coroutines, mail_of, mails, run
from tests.worker.sessions.shop import Point, plain
from tests.worker.sessions.shop import shop as shop


def test_4_33_a_send_holds_no_lock_while_the_function_works(shop, open_queue):
    mail = mail_of(shop.app).using(key="ada")
    web = open_queue(principal="web", busy_seconds=0.1)

    @shop.task(claim=True)
    def confirm(session, claim):
        mail.send("second")
        mail.using(message_id="third").send("third")
        shop.app.get_queue().send(mail.message("fourth"), parent=claim)
        shop.app.get_queue().emit("paid", {"to": "fifth"}, to="mail")
        mail.send("sixth")
        web.send(mail.message("first"))

    (task,) = run(shop, confirm.message())
    tasks = sent(shop.queue, "mail")
    assert [each.payload["to"] for each in tasks] == ["first", "second", "third", "fourth", "fifth", "sixth"]
    assert (task.state, tasks[3].hops) == ("done", 1)


@plain
def test_4_33_noted_messages_are_written_in_one_batch(shop):
    mail = mail_of(shop.app)
    statements = []
    sa.event.listen(shop.engine, "before_execute", lambda _, statement, *__: statements.append(statement))
    run(shop, shop.task(name="confirm")(lambda session: len([mail.send(to) for to in range(300)])).message())
    assert mails(shop.queue) == list(range(300))
    assert len(statements) < 20


@pytest.mark.parametrize("first", ["committed", "noted", "written"])
def test_4_33_a_repeated_id_is_recognized_at_once(shop, first):
    mail = mail_of(shop.app).using(message_id="welcome")
    if first == "committed":
        shop.queue.send(mail.message("ada"))

    @shop.task()
    def confirm(session):
        if first != "committed":
            ack = (mail if first == "noted" else mail.on(session)).send("ada")
            assert Ack("stored", ack.task_id, False) == ack
        with pytest.raises(PayloadCollision):
            shop.app.get_queue().send_all([mail.using(message_id=None).message("cy"), mail.message("bob")])
        return mail.send("ada").duplicate

    assert run(shop, confirm.message())[0].result is True
    assert mails(shop.queue) == ["ada"]


@pytest.mark.parametrize(
    ("other", "looks", "error"), [("ada", False, None), ("ada", True, None), ("bob", False, "PayloadCollision")]
)
def test_4_33_an_id_that_is_taken_later_fails_the_attempt_only_if_that_matters(shop, other, looks, error):
    mail = mail_of(shop.app).using(message_id="welcome")

    @shop.task()
    def confirm(session):
        ack = mail.send("ada")
        assert repr(ack).startswith("Ack(")
        shop.queue.send(mail.message(other))
        if not (looks and ack.duplicate):
            session.add(Point(order_id=7))

    (task,) = run(shop, confirm.message())
    assert (task.state, shop.points()) == (("pending", []) if error else ("done", [] if looks else [7]))
    assert not error or task.last_error.startswith(error)
    assert mails(shop.queue) == [other]


@pytest.mark.slow
@pytest.mark.parametrize("is_async", [False, True])
@plain
def test_4_33_only_one_of_several_functions_is_told_that_a_message_is_new(shop, database_url, is_async):
    url = shop.engine.url.set(drivername="sqlite+aiosqlite") if database_url.startswith("sqlite") else shop.engine.url
    sessions = async_sessionmaker(create_async_engine(url, poolclass=sa.NullPool)) if is_async else shop.app.session
    app = App(session=sessions)
    app.queue("default", slots=3)
    mail = mail_of(app)

    def item(session, order: int):
        is_new = not mail.using(message_id=str(order)).send(order).duplicate
        threading.Event().wait(0.05)  # Let the other slots send before this one commits.
        return is_new

    async def async_item(session, order: int):
        ack = await mail.using(message_id=str(order)).send_async(order)
        await asyncio.sleep(0.05)  # Let the other slots send before this one commits.
        return not ack.duplicate

    function = app.task(async_item if is_async else item, session=True, max_attempts=1)
    shop.queue.send_all(function.message(order) for order in (1, 1, 1, 2, 2, 2))
    Worker(shop.queue, app, queues=["default"]).run(drain=True)
    assert sorted(task.result for task in sent(shop.queue, "default")) == [False] * 4 + [True] * 2
    assert mails(shop.queue) == [1, 2]


def test_4_33_a_lost_parent_is_refused_at_once(shop):
    refusals = []

    @shop.task(claim=True)
    def confirm(session, claim):
        shop.queue.cancel(claim.task_id)
        with pytest.raises(Fenced) as refusal:
            shop.app.get_queue().send("mail", {"to": "ada"}, parent=claim)
        refusals.append(refusal.value.reason)

    run(shop, confirm.message())
    assert (refusals, mails(shop.queue)) == (["the task is cancelled"], [])


@pytest.mark.slow
@pytest.mark.parametrize("is_written", [False, True])
@pytest.mark.parametrize("failure", ["exception", "flush", "flush at the end"])
def test_4_33_a_savepoint_drops_only_its_own_messages(shop, failure, is_written):
    mail = mail_of(shop.app)

    @shop.task()
    def confirm(session):
        session.add(Point(id=1, order_id=7))
        mail.send("before")
        with session.begin_nested():
            mail.send("released")
        session.expunge_all()
        with suppress(KeyError, sa.exc.IntegrityError), session.begin_nested():
            with session.begin_nested():
                mail.using(message_id="again").send("undone")
            if is_written:
                assert TaskRepository(session).count_tasks(queue="mail") == 3
            if failure == "exception":
                raise KeyError
            session.add(Point(id=1, order_id=8))
            if failure == "flush":
                session.flush()
        return mail.using(message_id="again").send("after").duplicate

    assert run(shop, confirm.message())[0].result is False
    assert mails(shop.queue) == ["after", "before", "released"]


@pytest.mark.parametrize("is_raw", [False, True])
def test_4_33_a_savepoint_of_the_connection_counts_too(shop, is_raw):
    mail = mail_of(shop.app)

    @shop.task()
    def confirm(session):
        connection = session.connection()
        mail.send("before")
        savepoint = connection.exec_driver_sql("savepoint mine") if is_raw else connection.begin_nested()
        mail.using(message_id="again").on(connection).send("written")
        mail.send("noted")
        _ = connection.exec_driver_sql("rollback to mine") if is_raw else savepoint.rollback()
        return mail.using(message_id="again").send("after").duplicate

    assert run(shop, confirm.message())[0].result is False
    assert mails(shop.queue) == ["after", "before"]


@coroutines
def test_4_33_a_send_beside_the_first_statement_of_a_savepoint_is_inside_it(shop):
    mail = mail_of(shop.app)

    @shop.app.task(session=True)
    async def confirm(session):
        savepoint = await session.begin_nested()
        await asyncio.gather(mail.on(session).send("ada"), mail.send_async("bob"))
        await savepoint.rollback()

    assert (run(shop, confirm.message())[0].state, mails(shop.queue)) == ("done", [])


@coroutines
def test_4_33_an_awaited_send_that_raises_is_not_stored_later(shop):
    mail = mail_of(shop.app)

    @shop.app.task(session=True)
    async def confirm(session):
        connection = await session.connection()
        await connection.invalidate()
        with pytest.raises((RecoveryError, sa.exc.SQLAlchemyError)):
            await mail.using(message_id="welcome").send_async("ada")
        await session.close()
        await mail.send_async("bob")

    assert (run(shop, confirm.message())[0].state, mails(shop.queue)) == ("done", ["bob"])


def test_4_33_a_close_that_drops_the_messages_of_a_savepoint_fails_the_task(shop):
    mail = mail_of(shop.app)

    @shop.task()
    def confirm(session):
        session.begin_nested()
        session.connection()
        mail.send("ada")
        session.close()

    assert "Remove close()" in run(shop, confirm.message())[0].reason


@only_sqlite
@plain
def test_4_33_a_send_after_a_read_takes_the_lock_if_the_read_has_begun_the_transaction(shop, open_queue):
    mail = mail_of(shop.app)
    shop.engine.dispose()
    sa.event.listen(shop.engine, "connect", lambda driver, _: setattr(driver, "isolation_level", None))
    sa.event.listen(shop.engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN"))
    web = open_queue(principal="web", busy_seconds=0.1)

    @shop.task()
    def confirm(session):
        session.get(Point, 1)
        mail.send("ada")
        with suppress(Busy):
            contextvars.Context().run(web.send, "other", {})

    assert (run(shop, confirm.message())[0].state, mails(shop.queue)) == ("done", ["ada"])


@only_sqlite
@coroutines
def test_4_33_so_does_an_awaited_send(shop, open_queue):
    mail = mail_of(shop.app)
    sa.event.listen(shop.used_engine, "connect", lambda driver, _: setattr(driver, "isolation_level", None))
    sa.event.listen(shop.used_engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN"))
    web = open_queue(principal="web", busy_seconds=0.1)

    @shop.app.task(session=True)
    async def confirm(session):
        await session.get(Point, 1)
        await asyncio.gather(mail.send_async("ada"), mail.send_async("bob"))
        with suppress(Busy):
            contextvars.Context().run(web.send, "other", {})

    assert (run(shop, confirm.message())[0].state, mails(shop.queue)) == ("done", ["ada", "bob"])


def test_4_33_a_rollback_drops_messages_but_a_close_does_not(shop):
    mail = mail_of(shop.app)

    @shop.task()
    def confirm(session):
        mail.send("undone")
        session.rollback()
        mail.send("ada")
        session.close()

    run(shop, confirm.message())
    assert mails(shop.queue) == ["ada"]


@pytest.mark.parametrize("uses_connection", [False, True])
def test_4_33_a_call_in_the_session_sees_noted_messages(shop, uses_connection):
    mail = mail_of(shop.app)

    @shop.task()
    def confirm(session):
        task_id = mail.send("ada").task_id
        return shop.queue.on(session.connection() if uses_connection else session).task(task_id).state

    assert run(shop, confirm.message())[0].result == "pending"
    assert mails(shop.queue) == ["ada"]


@pytest.mark.parametrize("is_written", [False, True])
def test_4_33_a_wait_for_a_task_of_the_same_transaction_is_refused(shop, is_written):
    mail = mail_of(shop.app).using(message_id="welcome")

    @shop.task()
    def confirm(session):
        ack = mail.send("ada")
        assert not (is_written and ack.duplicate)
        shop.app.get_queue().result(ack.task_id, 0)

    (task,) = run(shop, confirm.message())
    assert (task.state, task.attempts, mails(shop.queue)) == ("failed", 1, [])
    assert "function.using(own_transaction=True)" in task.reason


@coroutines
def test_4_33_gathered_sends_keep_their_order(shop):
    mail = mail_of(shop.app)

    @shop.app.task(session=True)
    async def confirm(session):
        await asyncio.gather(*(mail.using(message_id=str(to) if to % 2 else None).send_async(to) for to in range(40)))

    run(shop, confirm.message())
    assert [task.payload["to"] for task in sent(shop.queue, "mail")] == list(range(40))


@only_sqlite
@plain
def test_4_33_a_cancel_after_a_write_does_not_wait_for_its_own_function(shop):
    old = shop.queue.send(mail_of(shop.app).message("old"))

    @shop.task()
    def move(session):
        session.execute(sa.insert(Point).values(order_id=7))
        return shop.app.get_queue().cancel(old.task_id)

    assert run(shop, move.message())[0].result is True


@pytest.mark.slow
@plain
def test_4_33_a_send_that_races_the_commit_is_stored_or_refused(shop):
    mail = mail_of(shop.app)
    threads = []
    accepted = []

    def send(order):
        with suppress(Misconfigured):
            for number in range(5):
                mail.send(f"{order}/{number}")
                accepted.append(f"{order}/{number}")
                threading.Event().wait(0.0005)

    @shop.task()
    def confirm(session, order: int):
        threads.append(threading.Thread(target=contextvars.copy_context().run, args=[send, order]))
        threads[-1].start()

    run(shop, *map(confirm.message, range(100)))
    for thread in threads:
        thread.join()
    assert mails(shop.queue) == sorted(accepted)
    assert len(accepted) == 500


@pytest.mark.slow
@only_postgresql
def test_4_33_tasks_may_send_to_each_others_keys(open_queue, database_url):
    engine = sa.create_engine(database_url.replace("postgresql://", "postgresql+psycopg://"))
    app = App(session=sessionmaker(engine))
    app.queue("default", slots=2)
    both_have_sent = threading.Barrier(2, timeout=30)

    @app.task(session=True, max_attempts=1)
    def transfer(session, own: str, other: str, rounds: int):
        if rounds:
            transfer.using(key=other).send(other, own, rounds - 1)
            both_have_sent.wait()

    queue = open_queue(principal="shop")
    queue.send_all(transfer.using(key=own).message(own, other, 100) for own, other in ("ab", "ba"))
    assert [outcome.state for outcome in run_claimable(queue, app)] == ["done"] * 202
    engine.dispose()
