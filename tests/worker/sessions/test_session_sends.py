"""A send in a function with `session=True` joins its transaction, or says that it cannot (clause 4.33)."""

import asyncio
import multiprocessing
import threading
import time
from contextlib import contextmanager, nullcontext, suppress
from contextvars import copy_context

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import scoped_session, sessionmaker

from recovery import App, InvalidEnvelope, Misconfigured, Queue, migrate
from recovery.storage.log import warn_once_in_child
from recovery.testing import redirect, run_claimable, sent, temporary_queue
from tests.plugins.databases import only_postgresql, only_sqlite
from tests.plugins.earlier_warnings import _no_earlier_warnings as _no_earlier_warnings
from tests.worker.sessions.mail import coroutines, mail_of, mails, run
from tests.worker.sessions.shop import Point, plain
from tests.worker.sessions.shop import shop as shop


@pytest.mark.slow
def test_4_33_every_way_of_sending_joins(shop, database_url, caplog):
    mail = mail_of(shop.app)
    mail_of_other = mail_of(App(url=database_url, principal="post"))
    queue_from_import = shop.app.get_queue()

    @shop.task(max_attempts=1)
    def confirm(session, order: int):
        shop.app.get_queue().send("mail", {"to": f"{order} name"})
        shop.app.get_queue().send_all([mail.message(f"{order} batch")])
        shop.app.get_queue().emit(f"paid:{order}", {"to": f"{order} event"}, to="mail")
        queue_from_import.send(mail.message(f"{order} kept"))
        mail_of_other.send(f"{order} other")
        return 1 / order

    assert run(shop, confirm.message(0))[0].reason.startswith("ZeroDivisionError")
    assert sent(shop.queue, "mail") == []
    assert run(shop, confirm.message(1))[0].state == "done"
    assert [task.sender for task in sent(shop.queue, "mail")] == ["shop"] * 4 + ["post"]
    assert "Warning" not in caplog.text


@pytest.mark.parametrize("is_refused", [False, True])
def test_4_33_listeners_send_only_with_a_task_that_is_done(shop, is_refused):
    mail = mail_of(shop.app)
    events = ["after_commit", "after_flush", "before_commit"]

    @shop.task()
    def confirm(session):
        for event in events:
            sa.event.listen(session, event, lambda *_, event=event: mail.send(event))
        session.add(Point(order_id=7))
        return object() if is_refused else None

    run(shop, confirm.message())
    assert mails(shop.queue) == ([] if is_refused else events)


@plain
def test_4_31_an_app_on_another_database_sends_to_its_own(shop, new_migrated):
    with Queue.open(new_migrated()) as books:
        mail = mail_of(App(session=sessionmaker(books.engine), principal="books"))

        @shop.task()
        def confirm(session):
            session.execute(sa.insert(Point).values(order_id=7))
            mail.send("ada")

        run(shop, confirm.message())
        assert mails(books) == ["ada"]
    assert mails(shop.queue) == []


@pytest.mark.slow
@plain
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
@pytest.mark.parametrize("has_written", [False, True])
def test_4_33_a_forked_child_sends_only_in_its_own_transaction(shop, backend, caplog, capfd, has_written):
    warn_once_in_child.cache_clear()
    mail = mail_of(shop.app)
    is_locked = has_written and backend == "sqlite"

    def send_in_child(session):
        caplog.clear()
        with pytest.raises(Misconfigured, match="forked process cannot use the session"):
            mail.on(session).send("ada")
        for to in ("bob", "cy"):
            with pytest.raises(Misconfigured, match="own_transaction=True"):
                mail.send(to)
            with pytest.raises(Misconfigured, match="one writer") if is_locked else nullcontext():
                mail.using(own_transaction=True).send(to)
        assert not caplog.records, "logging can hang if another thread was logging during the fork"

    @shop.task()
    def confirm(session):
        mail.send("discarded")
        if has_written:
            session.execute(sa.insert(Point).values(order_id=7))
        child = multiprocessing.get_context("fork").Process(target=send_in_child, args=[session])
        child.start()
        child.join()
        raise KeyError(child.exitcode)

    assert run(shop, confirm.message())[0].last_error.startswith("KeyError: 0")
    assert mails(shop.queue) == ([] if is_locked else ["bob", "cy"])
    assert capfd.readouterr().err.count("forked process cannot use the session") == 1


@coroutines
@pytest.mark.parametrize("fails", [True, False])
def test_4_33_a_late_send_raises_if_its_attempt_has_failed(shop, fails, caplog):
    mail = mail_of(shop.app)
    has_ended = asyncio.Event()
    background = []

    async def send_late():
        await has_ended.wait()
        await mail.send_async("ada")

    @shop.app.task(session=True)
    async def confirm(session):
        background.append(asyncio.create_task(send_late()))
        assert not fails

    @shop.app.on_stop
    async def let_it_send():
        has_ended.set()
        await asyncio.wait(background)

    run(shop, confirm.message())
    assert isinstance(background[0].exception(), Misconfigured) == fails
    assert ("was not stored" in caplog.text) == fails
    assert mails(shop.queue) == ([] if fails else ["ada"])


@plain
@pytest.mark.parametrize("obstacle", ["cancel", "error"])
def test_4_33_a_late_send_raises_if_the_commit_has_failed(shop, open_queue, obstacle):
    mail = mail_of(shop.app)
    contexts = []

    @shop.task(max_attempts=1, claim=True)
    def confirm(session, claim):
        contexts.append(copy_context())  # A background task would have this context.
        if obstacle == "cancel":
            open_queue().cancel(claim.task_id)
        else:
            sa.event.listen(session, "before_commit", lambda _: 1 / 0)

    (task,) = run(shop, confirm.message())
    assert task.state == ("cancelled" if obstacle == "cancel" else "failed")
    with pytest.raises(Misconfigured, match="already been rolled back"):
        contexts[0].run(mail.send, "ada")
    assert mails(shop.queue) == []


def test_4_33_hooks_send_after_a_failure(shop):
    mail = mail_of(shop.app)
    shop.app.on_failure(lambda error, claim: mail.send("on_failure"))

    @shop.app.around
    @contextmanager
    def audit():
        try:
            yield
        finally:
            mail.send("around")

    run(shop, shop.task(name="confirm")(lambda session: mail.send("ada") and 1 / 0).message())
    assert mails(shop.queue) == ["around", "on_failure"]


def test_4_33_a_thread_without_the_context_gets_a_warning(shop, database_url, caplog):
    mail = mail_of(App(url=database_url, principal="post"))

    @shop.task()
    def confirm(session):
        thread = threading.Thread(target=lambda: list(map(mail.send, ["ada", "bob"])))
        thread.start()
        thread.join()
        raise KeyError

    run(shop, confirm.message())
    assert mails(shop.queue) == ["ada", "bob"]
    assert caplog.text.count("A thread sent a message while 'confirm'") == 1


@coroutines
def test_4_33_a_send_without_await_joins_too(shop, database_url, caplog):
    mail = mail_of(App(url=database_url, principal="post"))
    own_mail = mail_of(shop.app)

    @shop.app.task(session=True)
    async def confirm(session):
        shop.app.get_queue().send(mail.message("ada"))
        mail.send("bob")
        await mail.using(own_transaction=True).send_async("cy")
        await mail.send_async("joined")
        own_mail.send("own")
        await asyncio.to_thread(own_mail.send, "from a thread")
        raise KeyError

    run(shop, confirm.message())
    assert mails(shop.queue) == ["cy"]
    assert "(discarded 5 sent messages; own_transaction=True keeps one)" in caplog.text


@pytest.mark.parametrize("opens_queue", [False, True])
def test_4_33_a_message_can_outlive_a_failure(shop, backend, open_queue, opens_queue):
    mail = mail_of(shop.app)

    def alert(to):
        return (
            open_queue(principal="shop").send(mail.message(to))
            if opens_queue
            else mail.using(own_transaction=True).send(to)
        )

    @shop.task()
    def confirm(session):
        alert("before")
        session.execute(sa.insert(Point).values(order_id=7))
        alert("after")
        raise KeyError

    (task,) = run(shop, confirm.message())
    assert mails(shop.queue) == (["before"] if backend == "sqlite" else ["after", "before"])
    assert ("on_failure hook" if backend == "sqlite" else "KeyError") in task.last_error


def test_4_33_own_transaction_is_never_dropped():
    alert = mail_of(App()).using(own_transaction=True).using(delay=1)
    for use in (alert.message, alert.on(sessionmaker()()).send):
        with pytest.raises(InvalidEnvelope, match="own_transaction"):
            use("ada")


@pytest.mark.slow
@only_sqlite
@plain
def test_4_26_a_commit_that_a_cancel_refuses_is_no_interruption(shop, caplog):
    @shop.app.around
    @contextmanager
    def slow_to_end():
        yield
        time.sleep(0.5)  # The watchdog looks meanwhile.

    export = shop.task(name="export", claim=True)(lambda session, claim: shop.queue.cancel(claim.task_id))
    assert run(shop, export.message())[0].state == "cancelled"
    assert "still running" not in caplog.text


def test_9_16_no_send_reaches_the_real_database(tmp_path):
    app = App(session=sessionmaker(sa.create_engine(f"sqlite:///{tmp_path}/real.db")), principal="shop")
    queue_from_import = app.get_queue()
    engine = sa.create_engine("sqlite://")
    with redirect(app, engine) as queue:
        queue_from_import.send("mail", {"to": "ada"})
        assert mails(queue) == ["ada"]
        for sender in (queue, queue_from_import, app.get_queue()):
            with pytest.raises(Misconfigured, match="another database"):
                sender.on(app.session())
    engine.dispose()
    with temporary_queue(), pytest.raises(Misconfigured, match="another database"):
        app.get_queue().on(app.session())
    assert not (tmp_path / "real.db").exists()


@plain
def test_9_16_a_test_in_a_transaction_sees_what_production_would(shop):
    mail = mail_of(shop.app)

    @shop.task(claim=True, backoff=0)
    def confirm(session, claim):
        mail.send("undone")
        session.rollback()
        session.execute(sa.insert(Point).values(order_id=claim.attempt))
        mail.send("ada")
        assert claim.attempt == 2

    with shop.engine.connect() as connection:
        connection.begin()
        shop.app.session = sessionmaker(connection)
        with redirect(shop.app, connection) as queue:
            confirm.send()
            run_claimable(queue, shop.app)
            assert connection.scalars(sa.select(Point.order_id)).all() == [2]
            assert mails(queue) == ["ada"]
    assert shop.points() == []


@pytest.mark.slow
@only_postgresql
@plain
def test_4_33_an_app_with_its_own_schema_joins(shop, database_url):
    migrate(database_url, schema="post")
    post = App(url=database_url, principal="post", schema="post")
    mail = mail_of(post)
    confirm = shop.task(name="confirm")(lambda session, order: mail.send(order) and 1 / order)
    run(shop, confirm.message(0), confirm.message(1))
    assert mails(post.get_queue()) == [1]
    assert mails(shop.queue) == []


def test_4_33_an_after_commit_listener_of_another_session_sends_by_itself(shop, caplog):
    mail = mail_of(shop.app)
    other_sessions = sessionmaker(shop.engine)
    sa.event.listen(other_sessions, "after_commit", lambda _: mail.send("welcome"))

    @shop.task()
    def confirm(session):
        with other_sessions.begin() as other:
            other.add(Point(order_id=7))
        mail.send("joined")
        raise KeyError

    run(shop, confirm.message())
    assert mails(shop.queue) == ["welcome"]
    assert "committed in another session were not" in caplog.text


def test_4_33_a_listener_at_the_end_of_a_savepoint_joins(shop):
    mail = mail_of(shop.app)

    @shop.task()
    def confirm(session, order: int):
        sa.event.listen(session, "after_commit", lambda _: mail.send(order), once=True)
        with session.begin_nested():
            session.add(Point(order_id=order))
        return 1 / order

    run(shop, confirm.message(0), confirm.message(1))
    assert mails(shop.queue) == [1]


@coroutines
def test_4_33_a_send_does_not_join_the_savepoint_of_another_task(shop):
    mail = mail_of(shop.app)

    async def send_when(event):
        await event.wait()
        await mail.send_async("outsider")

    @shop.app.task(session=True)
    async def confirm(session):
        is_nested = asyncio.Event()
        outsider = asyncio.create_task(send_when(is_nested))
        savepoint = await session.begin_nested()
        await asyncio.gather(mail.send_async("insider"))
        is_nested.set()
        await outsider
        await shop.app.get_queue().on(session).has_open()  # This writes both messages.
        await savepoint.rollback()

    run(shop, confirm.message())
    assert mails(shop.queue) == ["outsider"]


@coroutines
def test_4_33_gathered_sends_take_turns(shop):
    mail = mail_of(shop.app)

    async def send_in_listener(to):
        async with shop.app.session() as other:
            await other.run_sync(lambda _: mail.send(to))

    @shop.app.task(session=True)
    async def confirm(session):
        await asyncio.gather(*(mail.on(session).send(to) for to in "abc"), *map(send_in_listener, "def"))

    assert run(shop, confirm.message())[0].state == "done"
    assert mails(shop.queue) == list("abcdef")


@plain
@pytest.mark.parametrize("is_explicit", [False, True])
def test_4_33_a_cancel_after_a_send_joins_too(shop, is_explicit):
    mail = mail_of(shop.app).using(key="ada")
    old = shop.queue.send(mail.message("old"))

    @shop.task()
    def move(session):
        (mail.on(session) if is_explicit else mail).send("new")
        return shop.app.get_queue().cancel(old.task_id)

    assert run(shop, move.message())[0].result is True
    assert [task.state for task in sent(shop.queue, "mail")] == ["cancelled", "pending"]


@plain
def test_4_33_a_send_after_remove_is_committed_with_later_changes(shop):
    mail = mail_of(shop.app)
    scoped = shop.app.session = scoped_session(shop.app.session)

    @shop.task()
    def confirm(session):
        scoped.remove()
        mail.send("ada")
        scoped.add(Point(order_id=7))

    run(shop, confirm.message())
    assert (mails(shop.queue), shop.points()) == (["ada"], [7])


@plain
@pytest.mark.parametrize("sends_first", [False, True])
def test_4_33_a_rollback_after_remove_drops_messages(shop, sends_first):
    mail = mail_of(shop.app)
    scoped = shop.app.session = scoped_session(shop.app.session)

    @shop.task()
    def confirm(session):
        if sends_first:
            mail.send("ada")
        scoped.remove()
        mail.send("bob")
        scoped.rollback()
        mail.send("cy")

    run(shop, confirm.message())
    assert mails(shop.queue) == ["cy"]


@plain
def test_4_33_an_unused_session_after_remove_gets_no_messages(shop):
    mail = mail_of(shop.app).using(message_id="welcome")
    scoped = shop.app.session = scoped_session(shop.app.session)

    @shop.task()
    def confirm(session):
        scoped.remove()
        scoped()
        if not mail.send("ada").duplicate:
            session.add(Point(order_id=7))

    run(shop, confirm.message())
    assert (mails(shop.queue), shop.points()) == (["ada"], [7])


@plain
def test_4_26_a_helper_may_store_a_detached_object(shop):
    @shop.task()
    def confirm(session):
        point = session.get_one(Point, 1)
        session.close()
        point.order_id = 8
        with shop.app.session.begin() as other:
            other.merge(point)

    with shop.engine.begin() as connection:
        connection.execute(sa.insert(Point).values(id=1, order_id=7))
    assert run(shop, confirm.message())[0].state == "done"
    assert shop.points() == [8]


@coroutines
def test_4_33_a_send_still_joins_after_a_listener_has_raised(shop):
    mail = mail_of(shop.app)

    @shop.app.task(session=True)
    async def confirm(session):
        with suppress(ZeroDivisionError):
            async with shop.app.session() as other:
                sa.event.listen(other.sync_session, "after_commit", lambda _: 1 / 0)
                await other.commit()
        await mail.send_async("ada")
        raise KeyError

    assert "KeyError" in run(shop, confirm.message())[0].last_error
    assert mails(shop.queue) == []


@coroutines
def test_4_33_sends_after_the_commit_leave_the_event_loop_to_other_slots(shop):
    mail = mail_of(shop.app)
    has_yielded = []

    def send(_session):
        turns = []
        asyncio.get_running_loop().call_soon(turns.append, True)
        mail.send("ada")
        has_yielded.extend(turns)

    run(shop, shop.task(name="confirm")(lambda session: sa.event.listen(session, "after_commit", send)).message())
    assert (mails(shop.queue), has_yielded) == (["ada"], [True])


@plain
def test_4_26_a_change_after_a_close_is_stored_beside_another_update_of_the_row(shop):
    @shop.task()
    def confirm(session):
        point = session.get_one(Point, 1)
        session.close()
        point.order_id = 8
        with shop.app.session.begin() as other:
            other.get_one(Point, 1).order_id = 9

    with shop.engine.begin() as connection:
        connection.execute(sa.insert(Point).values(id=1, order_id=7))
    assert (run(shop, confirm.message())[0].state, shop.points()) == ("done", [8])


@plain
def test_4_26_a_function_that_cancels_itself_in_its_session_fails(shop):
    mail = mail_of(shop.app)

    @shop.task(claim=True)
    def confirm(session, claim):
        mail.send("ada")
        shop.app.get_queue().cancel(claim.task_id)

    assert "ended its own task" in run(shop, confirm.message())[0].reason


@coroutines
def test_4_26_the_session_of_a_failed_attempt_begins_no_transaction(shop):
    sessions = []
    run(shop, shop.task(name="confirm")(lambda session: sessions.append(session) or 1 / 0).message())
    with pytest.raises(sa.exc.InvalidRequestError):
        sessions[0].add(Point(order_id=7))


@coroutines
def test_4_33_a_rollback_after_a_failed_gather_undoes_all_its_sends(shop):
    mail = mail_of(shop.app)

    @shop.app.task(session=True)
    async def confirm(session):
        with suppress(InvalidEnvelope):
            await asyncio.gather(*map(mail.send_async, [object(), "a", "b", "c"]))
        await session.rollback()

    assert run(shop, confirm.message())[0].state == "done"
    assert mails(shop.queue) == []
