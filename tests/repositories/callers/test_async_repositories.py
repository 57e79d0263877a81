"""The asyncio versions of the repositories (9.21)."""

import asyncio
import gc
import inspect
import itertools
import subprocess
import sys
import weakref
from contextlib import suppress

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import AsyncSession, async_scoped_session, async_sessionmaker, create_async_engine
from sqlalchemy.orm import Session

import recovery
from recovery import (
    App,
    AsyncInboxRepository,
    AsyncJournalRepository,
    AsyncOutboxRepository,
    AsyncReceiptRepository,
    AsyncTaskRepository,
    Fenced,
    InboxRepository,
    Message,
    Misconfigured,
    PayloadCollision,
    TaskRepository,
)
from recovery.storage.log import warn_once
from recovery.testing import run_claimable
from tests.migrations.engines import ASYNC_ENGINES, each
from tests.plugins.databases import only_sqlite
from tests.plugins.steps import started

NAMES = [f"{subject}Repository" for subject in ("Inbox", "Task", "Outbox", "Journal", "Receipt")]
each_driver = each(ASYNC_ENGINES)


@pytest.fixture
def queue(open_queue):
    return open_queue(principal="shop")


@pytest.fixture
def run(database_url, driver, options):
    """Runs a coroutine function with an application's async engine."""

    async def main(scenario):
        engine = create_async_engine(sa.make_url(database_url).set(drivername=driver))
        try:
            await scenario(engine)
        finally:
            await engine.dispose()

    return lambda scenario: asyncio.run(main(scenario))


def scoped_to_tasks(engine):
    return async_scoped_session(async_sessionmaker(engine), asyncio.current_task)


def sent(queue):
    return sorted(task.message_id for task in queue.tasks())


@pytest.mark.parametrize("name", NAMES)
def test_9_21_an_async_repository_has_the_methods_of_its_plain_class(name):
    plain = getattr(recovery, name)
    twin = getattr(recovery, f"Async{name}")
    methods = [method for method in dir(plain) if not method.startswith("_")]
    assert [method for method in dir(twin) if not method.startswith("_")] == methods
    assert twin.__module__ == plain.__module__
    scoped = twin(async_scoped_session(async_sessionmaker(), asyncio.current_task))
    for method in methods:
        assert inspect.signature(getattr(twin, method)) == inspect.signature(getattr(plain, method))
        assert inspect.unwrap(getattr(twin, method)) is inspect.unwrap(getattr(plain, method))
        assert inspect.iscoroutinefunction(getattr(twin, method))
        assert inspect.iscoroutinefunction(getattr(scoped, method))


@each_driver
@pytest.mark.parametrize("kind", ["connection", "session", "scoped session"])
def test_9_21_a_task_goes_through_all_async_repositories(queue, run, kind):
    """A rollback undoes the calls, an error undoes one, and the commit stores the rest."""

    async def scenario(engine):
        bind = await engine.connect() if kind == "connection" else AsyncSession(engine)
        bind = scoped_to_tasks(engine) if kind == "scoped session" else bind
        inbox = AsyncInboxRepository(bind, queue.settings)
        tasks = AsyncTaskRepository(bind, queue.settings)
        outbox = AsyncOutboxRepository(bind, queue.settings)
        receipts = AsyncReceiptRepository(bind)
        await inbox.send("default", {}, message_id="undone")
        await bind.rollback()
        ack = await inbox.send("default", {}, message_id="kept")
        claim = await tasks.claim("w")
        await tasks.finish(claim, 5)
        with pytest.raises(Fenced):
            await tasks.finish(claim, 6)
        delivery = await outbox.claim_reply("d")
        with pytest.raises(ZeroDivisionError):
            await receipts.accept(delivery.reply_id, delivery.payload, lambda *_: 1 / 0)
        assert not (await receipts.accept(delivery.reply_id, delivery.payload)).duplicate
        await outbox.settle(delivery, delivered=True)
        history = await AsyncJournalRepository(bind).of(ack.task_id)
        assert " ".join(change.to_state for change in history) == "pending running done pending sending sent"
        await bind.commit()
        await bind.close()

    run(scenario)
    assert [(task.message_id, task.result) for task in queue.tasks()] == [("kept", 5)]


@each_driver
def test_9_21_gathered_calls_take_turns(queue, run):
    """Also with those of `on`. A refused call undoes only itself."""

    async def scenario(engine):
        async with async_sessionmaker(engine).begin() as session:
            senders = itertools.cycle([AsyncInboxRepository(session, queue.settings), queue.on(session)])
            calls = [next(senders).send("default", {"n": n}, message_id=name) for n, name in enumerate("abacd")]
            outcomes = await asyncio.gather(*calls, return_exceptions=True)
            assert [isinstance(outcome, PayloadCollision) for outcome in outcomes] == [False, False, True, False, False]

    run(scenario)
    assert sent(queue) == list("abcd")


@each_driver
def test_9_21_a_repository_on_a_scoped_session_joins_the_session_of_each_request(queue, run):
    """`gather` and `wait_for` start asyncio tasks, and those must not get sessions of their own."""

    async def scenario(engine):
        session = scoped_to_tasks(engine)
        inbox = AsyncInboxRepository(session, queue.settings)

        async def request(number):
            await asyncio.gather(*(inbox.send("default", {}, message_id=f"{number}{part}") for part in "ab"))
            await asyncio.wait_for(inbox.send("default", {}, message_id=f"{number}c"), 60)
            if number % 2:
                await session.commit()
            await session.remove()

        await asyncio.gather(*map(request, range(4)))
        assert engine.pool.checkedout() == 0

    run(scenario)
    assert sent(queue) == ["1a", "1b", "1c", "3a", "3b", "3c"]


@each_driver
@pytest.mark.slow
@pytest.mark.parametrize("method", ["send_all", "cancel"])
def test_9_21_a_cancelled_call_leaves_all_of_its_work_or_none(queue, run, method):
    """The call is cancelled at each of its statements in turn, and the hurried application commits anyway."""
    request = started(queue, lambda payload, task: task.call_all([Message("part", {})] * 2))
    messages = [Message("default", {}, key="k")] * 2

    def states():
        return sorted(task.state for task in queue.tasks())

    async def scenario(engine):
        before = states()
        countdown = 0

        @sa.event.listens_for(engine.sync_engine, "before_cursor_execute")
        def count(*_):
            nonlocal countdown
            countdown -= 1
            if countdown == 0:
                call.cancel()

        for statement in itertools.count(1):
            async with AsyncSession(engine) as session:
                countdown = statement
                if method == "cancel":
                    call = asyncio.create_task(AsyncTaskRepository(session, queue.settings).cancel(request))
                else:
                    call = asyncio.create_task(AsyncInboxRepository(session, queue.settings).send_all(messages))
                await asyncio.wait([call])
                countdown = 0
                with suppress(sa.exc.PendingRollbackError):
                    await session.commit()
            if not call.cancelled():
                assert statement > 3
                call.result()
                break
            assert states() == before

    run(scenario)
    assert states() == (["cancelled"] * 3 if method == "cancel" else ["blocked", *["pending"] * 3, "suspended"])


@each_driver
def test_9_21_an_async_repository_joins_the_session_of_a_task_function(queue, database_url, driver, options):
    engine = create_async_engine(sa.make_url(database_url).set(drivername=driver), poolclass=sa.NullPool)
    app = App(session=async_sessionmaker(engine))

    @app.task(session=True, max_attempts=1)
    async def order(session, name):
        await AsyncInboxRepository(session, queue.settings).send("mail", {}, message_id=name)
        assert name == "good"

    queue.send_all([order.message("good"), order.message("bad")])
    run_claimable(queue, app)
    assert [task.message_id for task in queue.tasks(queue="mail")] == ["good"]


@each_driver
def test_9_21_the_wrong_kind_of_repository_names_the_right_one(queue, run):
    """The session stays usable, and a plain repository still works inside `run_sync`."""

    async def scenario(engine):
        async with AsyncSession(engine) as session, engine.connect() as connection:
            for bind in (session, connection, scoped_to_tasks(engine)):
                with pytest.raises(Misconfigured, match="Use AsyncTaskRepository"):
                    TaskRepository(bind)
            for bind in (connection.sync_connection, session.sync_session):
                inbox = InboxRepository(bind, queue.settings)
                with pytest.raises(Misconfigured, match="Use AsyncInboxRepository"):
                    inbox.send("default", {})
            await session.run_sync(lambda _: inbox.send("default", {}, message_id="a"))
            await session.commit()
        with pytest.raises(Misconfigured, match="use TaskRepository"):
            AsyncTaskRepository(Session())
        with pytest.raises(Misconfigured, match="settings must be"):
            AsyncTaskRepository(session, {"principal": "shop"})
        with pytest.raises(Misconfigured, match="async with"):
            await AsyncTaskRepository(engine.connect()).claim("w")

    run(scenario)
    assert sent(queue) == ["a"]


@pytest.mark.slow
@only_sqlite
def test_the_plain_repositories_need_no_greenlet(database_url):
    program = """
import sys
sys.modules["greenlet"] = None
import recovery, sqlalchemy
with sqlalchemy.create_engine(sys.argv[1]).begin() as connection:
    print(recovery.TaskRepository(connection).claim("w"))
"""
    assert subprocess.check_output([sys.executable, "-c", program, database_url], text=True) == "None\n"


@each_driver
def test_9_21_the_applications_writes_survive_a_cancel_beside_them(queue, run):
    """SQLAlchemy does not support sharing a session in this way, but programs do it."""
    task_id = started(queue, lambda payload, task: task.call_all([Message("part", {})] * 2), key="k")

    async def scenario(engine):
        async def write():
            for _ in range(5):
                await session.execute(sa.text("INSERT INTO notes VALUES (1)"))

        async with async_sessionmaker(engine).begin() as session:
            await session.execute(sa.text("CREATE TABLE notes (id integer)"))
            await asyncio.gather(AsyncTaskRepository(session, queue.settings).cancel(task_id), write())
            assert await session.scalar(sa.text("SELECT count(*) FROM notes")) == 5

    run(scenario)
    assert queue.count_tasks(state="open") == 0


@each_driver
def test_9_21_a_helpers_own_scoped_session_is_not_lost_silently(queue, run, caplog):
    warn_once.cache_clear()

    async def scenario(engine):
        session = scoped_to_tasks(engine)
        inbox = AsyncInboxRepository(session, queue.settings)

        async def notify():
            await session.execute(sa.text("SELECT 1"))
            await inbox.send("default", {})
            return session()

        (helpers_session,) = await asyncio.gather(notify())
        await session.commit()
        await helpers_session.close()

    run(scenario)
    assert (sent(queue), caplog.text.count("gets a session of its own")) == ([], 1)


@each_driver
def test_9_21_a_long_asyncio_task_does_not_keep_its_removed_sessions(queue, run):
    async def scenario(engine):
        session = scoped_to_tasks(engine)
        inbox = AsyncInboxRepository(session, queue.settings)
        used = weakref.WeakSet()
        for _ in range(3):
            await inbox.send("default", {})
            used.add(session())
            await session.commit()
            await session.remove()
        gc.collect()
        assert len(used) <= 1

    run(scenario)
