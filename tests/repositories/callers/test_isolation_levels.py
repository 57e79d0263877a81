"""An application whose transactions run at PostgreSQL's REPEATABLE READ or SERIALIZABLE (9.31)."""

import asyncio
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import sessionmaker

from recovery import (
    App,
    AsyncInboxRepository,
    AsyncTaskRepository,
    Busy,
    InboxRepository,
    ManualClock,
    Message,
    Misconfigured,
    OutboxRepository,
    Queue,
    ReceiptRepository,
    RecoveryError,
    TaskRepository,
    move,
)
from recovery.testing import redirect, run_claimable
from recovery.worker import EmbeddedWorker
from tests.plugins.commands import wait_for
from tests.plugins.databases import only_postgresql
from tests.repositories.callers.drivers import ENGINES, connected

pytestmark = only_postgresql
YEAR = 365 * 86_400


@pytest.fixture(params=["REPEATABLE READ", "SERIALIZABLE"])
def level(request):
    return request.param


@pytest.fixture
def queue(database_url):
    with Queue.open(database_url, principal="shop", clock=ManualClock()) as queue:
        yield queue


@pytest.fixture
def strict_engine(database_url, level):
    url = sa.make_url(database_url).set(drivername="postgresql+psycopg")
    engine = sa.create_engine(url, isolation_level=level, pool_size=8)
    yield engine
    engine.dispose()


@pytest.fixture
def connection(strict_engine):
    with strict_engine.connect() as connection:
        yield connection


def take_snapshot(connection):
    connection.exec_driver_sql("SELECT 1")


@pytest.mark.parametrize("kind", ENGINES)
def test_9_31_sends_receipts_and_reads_belong_to_the_transaction(queue, database_url, level, kind):
    def scenario(connection):
        inbox = InboxRepository(connection, queue.settings)
        receipts = ReceiptRepository(connection, queue.settings)
        inbox.send("undone", {})
        receipts.accept("undone", "{}")
        connection.rollback()
        ack = inbox.send("kept", {}, message_id="a", keep=60)
        assert [inbox.send("kept", {}, message_id="a", keep=60).duplicate, ack.duplicate] == [True, False]
        queue.on(connection).send_all([Message("kept", {}), Message("kept", {}, message_id="b", tenant=7)])
        assert [receipts.accept("kept", "{}").duplicate for _ in range(2)] == [False, True]
        assert TaskRepository(connection, queue.settings).task(ack.task_id).state == "pending"
        assert connection.get_isolation_level() == level
        connection.commit()
        assert [receipts.seen("undone"), receipts.seen("kept")] == [False, True]

    connected(database_url, kind, scenario, isolation_level=level)
    assert [task.queue for task in queue.tasks()] == ["kept"] * 3


def test_9_31_async_calls(queue, database_url, level):
    async def main():
        url = sa.make_url(database_url).set(drivername="postgresql+asyncpg")
        engine = create_async_engine(url, isolation_level=level, poolclass=sa.NullPool)
        async with AsyncSession(engine) as session, session.begin():
            await AsyncInboxRepository(session, queue.settings).send("mail", {})
            await queue.on(session).send("mail", {})
            with pytest.raises(Misconfigured, match=r"^claim\(\) needs READ COMMITTED"):
                await AsyncTaskRepository(session, queue.settings).claim("worker", ["mail"])

    asyncio.run(main())
    assert [task.state for task in queue.tasks()] == ["pending"] * 2


@pytest.mark.parametrize("count", [1, 3])
def test_9_31_a_duplicate_that_commits_after_the_snapshot_raises_busy(queue, connection, count):
    messages = [Message("mail", {}, message_id=f"m{number}") for number in range(count)]
    take_snapshot(connection)
    queue.send(messages[-1])
    with pytest.raises(Busy, match="retry the whole transaction"):
        queue.on(connection).send_all(messages)
    connection.rollback()
    with connection.begin():
        assert queue.on(connection).send_all(messages)[-1].duplicate
    assert len(queue.tasks()) == count


def test_9_31_a_receipt_that_commits_after_the_snapshot_raises_busy(queue, engine, connection):
    take_snapshot(connection)
    with engine.begin() as other:
        ReceiptRepository(other).accept("request", "{}")
    with pytest.raises(Busy):
        ReceiptRepository(connection).accept("request", "{}", lambda *_: pytest.fail("It took effect twice."))


@pytest.mark.parametrize("count", [1, 3])
def test_9_31_after_a_purge_a_message_is_stored_once_and_its_fence_rises(queue, connection, count):
    messages = [Message("mail", {}, message_id=f"m{number}") for number in range(count)]
    queue.send(messages[0])
    old = queue.claim("worker", ["mail"])
    queue.finish(old, "sent")
    queue.settle(queue.claim_reply("dispatcher"), delivered=True)
    queue.settings.clock.advance(YEAR)
    take_snapshot(connection)
    assert queue.purge() == 1
    with pytest.raises(Busy):
        queue.on(connection).send_all(messages)
    connection.rollback()
    with connection.begin():
        assert not any(ack.duplicate for ack in queue.on(connection).send_all(messages))
    claims = {claim.task_id: claim for claim in queue.claim_batch("worker", 10, ["mail"])}
    assert len(claims) == count
    assert claims[old.task_id].fence > old.fence


def test_9_31_a_receipt_that_is_purged_after_the_snapshot_raises_busy(queue, connection):
    receipts = ReceiptRepository(connection, queue.settings)
    receipts.accept("request", "{}")
    connection.commit()
    queue.settings.clock.advance(YEAR)
    take_snapshot(connection)
    queue.purge()
    with pytest.raises(Busy):
        receipts.accept("request", "{}", lambda *_: pytest.fail("The snapshot shows its earlier effect."))


def test_9_31_nothing_is_stored_in_a_queue_that_has_moved_since_the_snapshot(queue, database_url, connection, tmp_path):
    take_snapshot(connection)
    move(database_url, f"sqlite:///{tmp_path}/moved.db")
    with pytest.raises(RecoveryError, match="moved"):
        InboxRepository(connection, queue.settings).send("mail", {})
    with pytest.raises(RecoveryError, match="moved"):
        ReceiptRepository(connection, queue.settings).accept("request", "{}")


def test_9_31_other_writes_are_refused_by_name(queue, connection, level, unchanged):
    queue.send("mail", {})
    claim = queue.claim("worker", ["mail"])
    inbox = InboxRepository(connection, queue.settings)
    tasks = TaskRepository(connection, queue.settings)
    calls = [
        (r"send\(\) with a key or a parent", lambda: inbox.send("mail", {}, key="a")),
        (r"send\(\) with a key or a parent", lambda: inbox.send("mail", {}, parent=claim)),
        (r"send_all\(\) with a key", lambda: inbox.send_all([Message("mail", {}), Message("mail", {}, key="a")])),
        (r"emit\(\)", lambda: tasks.emit("paid", to="mail")),
        (r"claim\(\)", lambda: tasks.claim("worker", ["idle"])),
        (r"renew\(\)", lambda: tasks.renew(claim)),
        (r"finish\(\)", lambda: queue.on(connection).finish(claim, "sent")),
        (r"cancel\(\)", lambda: queue.on(connection).cancel(claim.task_id)),
        (r"retry\(\)", lambda: tasks.retry(claim.task_id)),
        (r"pause\(\)", lambda: queue.on(connection).pause("mail")),
        (r"run_now\(\)", lambda: queue.on(connection).run_now(claim.task_id)),
        (r"claim_reply\(\)", lambda: OutboxRepository(connection, queue.settings).claim_reply("dispatcher")),
    ]
    with unchanged():
        for name, call in calls:
            with pytest.raises(Misconfigured, match=f"^{name}.* at {level}.*separate engine.*lose updates"):
                call()
        connection.commit()


def test_9_31_a_refused_send_is_not_simply_sent_to_another_engine(queue, connection):
    with pytest.raises(Misconfigured, match=r"Send it without them.* stored even if you roll back"):
        InboxRepository(connection, queue.settings).send("mail", {}, key="a")


def test_9_31_each_transaction_has_its_level_checked(queue, database_url, level):
    def scenario(connection):
        with connection.begin():
            bound = queue.on(connection)
        with connection.execution_options(isolation_level=level).begin(), pytest.raises(Misconfigured, match=level):
            bound.send("mail", {}, key="a")

    connected(database_url, "psycopg2", scenario)


def test_9_31_a_function_with_a_session_is_refused_before_it_runs(queue, strict_engine):
    app = App(session=sessionmaker(strict_engine))
    mail = app.task(name="mail", session=True)(lambda session: pytest.fail("It ran."))
    queue.send(mail.message())
    with pytest.raises(Misconfigured, match=r"session=True needs READ COMMITTED.* Leave out session=True"):
        run_claimable(queue, app)


def test_9_31_a_function_that_raises_its_own_level_commits_nothing(queue, plain_engine, level):
    app = App(session=sessionmaker(plain_engine))

    @app.task(session=True)
    def mail(session):
        session.execute(sa.text(f"SET TRANSACTION ISOLATION LEVEL {level}"))
        session.execute(sa.text("CREATE TABLE mails (id integer)"))

    task_id = queue.send(mail.message()).task_id
    run_claimable(queue, app)
    assert "session=True needs READ COMMITTED" in queue.task(task_id).last_error
    assert not sa.inspect(plain_engine).has_table("mails")


def test_9_31_the_application_can_be_tested_on_its_own_engine(strict_engine):
    app = App(principal="shop")
    mail = app.task(name="mail")(lambda: "sent")
    with redirect(app, strict_engine) as queue:
        with strict_engine.begin() as connection:
            mail.on(connection).send()
        assert [outcome.state for outcome in run_claimable(queue, app)] == ["done"]


@pytest.mark.slow
@pytest.mark.parametrize("count", [40, pytest.param(1_000, marks=pytest.mark.slow)])
def test_9_31_eight_threads_send_each_id_twice_beside_a_worker(database_url, strict_engine, level, count):
    runs = []
    app = App(url=database_url, principal="shop")
    app.handler("mail")(lambda payload: runs.append(payload["n"]))
    queue = app.get_queue()

    def send(number):
        """Send until the transaction commits, and return the number of conflicts."""
        for conflicts in range(100):
            try:
                with strict_engine.begin() as connection:
                    queue.on(connection).send("mail", {"n": number}, message_id=f"m{number}")
                return conflicts
            except (Busy, sa.exc.OperationalError):  # At SERIALIZABLE, the commit can conflict too.
                pass
        pytest.fail("The send never succeeded.")

    with EmbeddedWorker(app), ThreadPoolExecutor(8) as threads:
        conflicts_of_different_ids = sum(threads.map(send, range(count, 2 * count)))
        list(threads.map(send, sorted([*range(count)] * 2)))
        wait_for(lambda: not queue.has_open(["mail"]))
    assert Counter(runs) == dict.fromkeys(range(2 * count), 1)
    assert queue.counts().received == 2 * count
    assert level == "SERIALIZABLE" or conflicts_of_different_ids == 0
