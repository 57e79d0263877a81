"""A task whose changes or sends were never committed fails, and leaves no transaction behind (clause 4.25)."""

import asyncio
import gc
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import async_scoped_session
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from recovery import App, Message
from recovery.repositories import AsyncInboxRepository, InboxRepository
from recovery.storage.log import warn_once
from recovery.testing import redirect, run_claimable
from recovery.worker import Worker
from recovery.worker.sessions.uncommitted import OpenWork
from tests.worker.sessions.mail import coroutines, mail_of, mails, run
from tests.worker.sessions.shop import Point, plain
from tests.worker.sessions.shop import shop as shop


@pytest.fixture
def db(shop):
    """A helper's own session, which the tasks of a thread share."""
    session = scoped_session(sessionmaker(shop.engine), scopefunc=lambda: None)
    yield session
    session.remove()


@pytest.mark.parametrize("change", ["added", "flushed", "raw"])
def test_4_25_uncommitted_changes_fail_the_task_and_no_other_commits_them(shop, way, db, change):
    @way.task()
    def book(order_id):
        if change == "raw":
            db.execute(sa.text("INSERT INTO points (order_id) VALUES (:id)"), {"id": order_id})
        else:
            db.add(Point(order_id=order_id))
        if change == "flushed":
            db.flush()
        if order_id == 2:
            raise KeyError
        if order_id == 3:  # As the error advises.
            db.commit()

    forgetful, failing, careful = (shop.run(book.message(order_id)) for order_id in (1, 2, 3))
    assert (forgetful.state, forgetful.attempts, failing.state, careful.state) == ("failed", 1, "pending", "done")
    assert "never committed" in forgetful.reason
    assert shop.points() == [3]


@coroutines
@pytest.mark.parametrize("is_decorated", [False, True])
def test_4_25_an_async_session_is_judged_and_rolled_back_too(shop, is_decorated):
    session = shop.app.session()

    async def book(order_id):
        await session.execute(sa.insert(Point).values(order_id=order_id))
        if order_id == 2:
            await session.commit()

    function = shop.app.task((lambda order_id: book(order_id)) if is_decorated else book, name="book")
    assert [shop.run(function.message(order_id)).state for order_id in (1, 2)] == ["failed", "done"]
    assert shop.points() == [2]


@plain
@pytest.mark.parametrize(
    "use", ["read", "lock", "no rows", "rolled back", "preview", "caught error", "duplicate", "savepoint", "exception"]
)
def test_4_25_a_handler_that_loses_nothing_is_done(shop, db, caplog, use):
    shop.queue.send("mail", {"to": "ada"}, message_id="once")
    with shop.engine.begin() as connection:
        connection.execute(sa.insert(Point).values(order_id=7))

    def roll_back_savepoint():
        with suppress(KeyError), db.begin_nested():
            shop.queue.on(db).send("mail", {"to": "bob"})
            raise KeyError
        db.close()

    def leave_by_exception():
        with suppress(KeyError), db():
            shop.queue.on(db).send("mail", {"to": "bob"})
            raise KeyError

    def catch_error():
        db.add(Point(id=1, order_id=8))
        with suppress(sa.exc.IntegrityError):
            db.commit()

    uses = {
        "read": lambda: db.get(Point, 1),
        "lock": lambda: db.get(Point, 1, with_for_update=True),
        "no rows": lambda: db.execute(sa.update(Point).where(Point.id == 2).values(order_id=8)),
        "rolled back": lambda: (db.add(Point(order_id=8)), db.flush(), db.rollback()),
        "preview": lambda: (db.add(Point(order_id=8)), db.flush(), db.close()),
        "caught error": catch_error,
        "duplicate": lambda: (shop.queue.on(db).send("mail", {"to": "ada"}, message_id="once"), db.close()),
        "savepoint": roll_back_savepoint,
        "exception": leave_by_exception,
    }

    @shop.app.task
    def look():
        uses[use]()

    (task,) = run(shop, look.message())
    assert (task.state, caplog.text, db().in_transaction()) == ("done", "", False)
    assert (shop.points(), mails(shop.queue)) == ([7], ["ada"])


@plain
@pytest.mark.parametrize("skip", ["error in a savepoint", "on conflict", "dry run", "none"])
def test_4_25_a_handler_that_skips_a_duplicate_has_changed_nothing(shop, db, skip):
    """On PostgreSQL, the first use of a sequence looks like a write."""
    with shop.engine.begin() as connection:
        connection.exec_driver_sql("CREATE UNIQUE INDEX one_point ON points (order_id)")
        connection.execute(sa.insert(Point).values(id=100, order_id=7))

    @shop.app.task
    def book():
        if skip == "on conflict":
            db.execute(sa.text("INSERT INTO points (order_id) VALUES (7) ON CONFLICT DO NOTHING"))
            return
        db.execute(sa.delete(Point).where(Point.id == 0))  # On SQLite, this begins the transaction.
        with suppress(sa.exc.IntegrityError, KeyError), db.begin_nested():
            db.add(Point(order_id=7 if skip == "error in a savepoint" else 8))
            db.flush()
            if skip == "dry run":
                raise KeyError

    assert (shop.run(book.message()).state, shop.points()) == ("failed" if skip == "none" else "done", [7])


@plain
def test_4_25_a_temporary_table_is_no_lost_work(shop, db):
    @shop.app.task
    def report():
        db.execute(sa.text("CREATE TEMPORARY TABLE totals AS SELECT count(*) AS total FROM points"))
        return db.scalar(sa.text("SELECT total FROM totals"))

    assert shop.run(report.message()).result == 0


@plain
@pytest.mark.parametrize("change", [None, "assigned", "flushed", "update"])
def test_4_25_cached_rows_keep_their_values_unless_the_attempt_has_changed_them(shop, db, change):
    with shop.engine.begin() as connection:
        connection.execute(sa.insert(Point), [{"id": 1, "order_id": 7}, {"id": 2, "order_id": 7}])
    cache = []

    @shop.app.task
    def load():
        cache.extend(db.scalars(sa.select(Point).order_by(Point.id)))
        if change == "update":
            db.execute(sa.update(Point).where(Point.id == 2).values(order_id=8))
        elif change:
            cache[1].order_id = 8
        if change == "flushed":
            db.flush()

    shop.run(load.message())
    assert [(vars(row).get("order_id"), row in db()) for row in cache] == [
        (None if change in ("update", "flushed") else 7, True),
        (None if change else 7, True),
    ]
    assert shop.run(shop.app.task(lambda: cache[1].order_id, name="use").message()).result == 7


@plain
@pytest.mark.parametrize("write", ["text", "bulk", "flush", "another table"])
def test_4_25_a_cached_row_keeps_its_values_unless_its_table_was_written(shop, db, write):
    with shop.engine.begin() as connection:
        connection.execute(sa.insert(Point).values(id=1, order_id=7))
    cache = []

    @shop.app.task(max_attempts=1)
    def move():
        if write == "bulk":
            db.bulk_update_mappings(Point, [{"id": 1, "order_id": 8}])
        elif write == "flush":
            db.get(Point, 1).order_id = 8
            db.flush()
        else:
            db.execute(sa.text("UPDATE points SET order_id = 8" if write == "text" else "DELETE FROM receipts"))
        cache.append(db.get(Point, 1))
        raise ConnectionError

    shop.run(move.message())
    assert ("order_id" in vars(cache[0])) == (write == "another table")
    assert shop.run(shop.app.task(lambda: cache[0].order_id, name="use").message()).result == 7


@plain
def test_4_25_a_query_in_the_next_task_reads_a_cached_row_afresh(shop, db):
    with shop.engine.begin() as connection:
        connection.execute(sa.insert(Point).values(id=1, order_id=7))
    cache = []
    look = shop.app.task(lambda: cache.append(db.get(Point, 1)) or cache[-1].order_id, name="look")
    shop.run(look.message())
    with shop.engine.begin() as connection:
        connection.execute(sa.update(Point).values(order_id=8))
    assert shop.run(look.message()).result == 8


@pytest.mark.parametrize("first_use", ["query", "cached row"])
@pytest.mark.parametrize("opener", ["import", "on_start", "on_start with a change"])
def test_4_25_an_attempt_never_begins_in_an_open_transaction(shop, way, db, caplog, opener, first_use):
    """Otherwise, the second task would commit the first one's half of a transfer."""
    warn_once.cache_clear()
    with shop.engine.begin() as connection:
        connection.execute(sa.insert(Point), [{"id": 1, "order_id": 7}, {"id": 2, "order_id": 7}])
    cache = []

    def load():
        cache.extend(db.scalars(sa.select(Point).order_by(Point.id)))
        if opener.endswith("change"):
            db.add(Point(order_id=99))

    load() if opener == "import" else shop.app.on_start(load)

    @way.task(max_attempts=1, key=lambda: "transfers")
    def transfer(number):
        point = cache[number - 1] if first_use == "cached row" else db.get(Point, number)
        point.order_id += 1
        if number == 1:
            raise KeyError
        db.commit()

    tasks = run(shop, transfer.message(1), transfer.message(2))
    assert ([task.state for task in tasks], shop.points()) == (["failed", "done"], [7, 8])
    assert ("were rolled back" in caplog.text) == opener.endswith("change")


@plain
def test_4_25_the_first_change_to_a_row_from_an_open_transaction_is_kept(shop, db):
    with shop.engine.begin() as connection:
        connection.execute(sa.insert(Point).values(id=1, order_id=7))
    point = db.get(Point, 1)

    @shop.app.task
    def book():
        point.order_id += 1
        db.commit()

    assert (shop.run(book.message()).state, shop.points()) == ("done", [8])


@coroutines
def test_4_25_an_async_session_of_on_start_begins_clean_too(shop):
    session = shop.app.session()

    @shop.app.on_start
    async def load():
        await session.get(Point, 1)
        session.add(Point(order_id=99))

    @shop.app.task(max_attempts=1, key=lambda: "bookings")
    async def book(order_id):
        session.add(Point(order_id=order_id))
        if order_id == 1:
            raise KeyError
        await session.commit()

    tasks = run(shop, book.message(1), book.message(2))
    assert ([task.state for task in tasks], shop.points()) == (["failed", "done"], [2])


@plain
def test_4_25_a_pools_thread_does_not_pass_a_transaction_to_the_next_task(shop):
    db = scoped_session(sessionmaker(shop.engine))

    def work(order_id):
        db.add(Point(order_id=order_id))
        if order_id == 1:
            raise KeyError
        db.commit()

    with ThreadPoolExecutor(1) as pool:
        book = shop.app.task(lambda order_id: pool.submit(work, order_id).result(), name="book", max_attempts=1)
        tasks = run(shop, book.message(1), book.message(2))
    assert ([task.state for task in tasks], shop.points()) == (["failed", "done"], [2])


@plain
@pytest.mark.parametrize("open_bind", [Session, sa.Engine.connect], ids=["session", "connection"])
@pytest.mark.parametrize("ending", ["close", "commit", "rollback", "exception"])
def test_4_25_a_send_that_a_pools_job_closes_without_a_commit_fails_the_task(shop, open_bind, ending):
    def announce():
        with suppress(KeyError), open_bind(shop.engine) as bind:
            bind.begin()
            shop.queue.on(bind).send("mail", {"to": "ada"})
            if ending == "exception":
                raise KeyError
            getattr(bind, ending)()

    with ThreadPoolExecutor(1) as pool:
        (task,) = run(shop, shop.app.task(lambda: pool.submit(announce).result(), name="book").message())
    assert (task.state, "never committed" in (task.reason or "")) in [("failed", True), ("done", False)]
    assert (task.state == "failed", mails(shop.queue)) == (ending == "close", ["ada"] if ending == "commit" else [])


@plain
@pytest.mark.parametrize("open_bind", [Session, sa.Engine.connect], ids=["session", "connection"])
@pytest.mark.parametrize("ending", ["commit", "rollback"])
@pytest.mark.parametrize("moment", ["before the check", "after the check"])
def test_4_25_a_pools_job_may_end_its_transaction_after_the_handler(shop, monkeypatch, open_bind, ending, moment):
    has_sent, may_end, jobs = threading.Event(), threading.Event(), []
    check_committed = OpenWork.check_committed

    def announce():
        with open_bind(shop.engine) as bind:
            bind.begin()
            shop.queue.on(bind).send("mail", {"to": "ada"})
            has_sent.set()
            assert may_end.wait(30)
            getattr(bind, ending)()

    def check_and_end_job(work):
        """On SQLite, the task cannot be stored while the job has its transaction."""
        try:
            if moment == "after the check":
                check_committed(work)
        finally:
            may_end.set()
            jobs[0].result()
        check_committed(work)

    @shop.app.task
    def book():
        jobs.append(pool.submit(announce))
        assert has_sent.wait(30)

    monkeypatch.setattr(OpenWork, "check_committed", check_and_end_job)
    with ThreadPoolExecutor(1) as pool:
        (task,) = run(shop, book.message())
    assert (task.state, mails(shop.queue)) == ("done", ["ada"] if ending == "commit" else [])


@plain
def test_4_25_a_handler_may_commit_what_its_job_has_sent(shop):
    @shop.app.task
    def book():
        with Session(shop.engine) as session, ThreadPoolExecutor(1) as pool:
            pool.submit(lambda: shop.queue.on(session).send("mail", {"to": "ada"})).result()
            session.commit()

    (task,) = run(shop, book.message())
    assert (task.state, mails(shop.queue)) == ("done", ["ada"])


@coroutines
def test_4_25_a_job_that_has_raised_passes_nothing_on_while_its_attempt_still_runs(shop):
    db = scoped_session(sessionmaker(shop.engine))
    shop.app.queue("default", slots=2)
    has_failed, has_committed = asyncio.Event(), asyncio.Event()

    def work(order_id):
        db.add(Point(order_id=order_id))
        if order_id == 1:
            raise KeyError
        db.commit()

    @shop.app.task(max_attempts=1)
    async def book(order_id):
        if order_id == 2:
            await has_failed.wait()
        try:
            await asyncio.get_running_loop().run_in_executor(pool, work, order_id)
        finally:
            (has_failed if order_id == 1 else has_committed).set()
            await has_committed.wait()

    with ThreadPoolExecutor(1) as pool:
        tasks = run(shop, book.message(1), book.message(2))
    assert ([task.state for task in tasks], shop.points()) == (["failed", "done"], [2])


@plain
def test_4_25_an_open_transaction_that_no_task_uses_is_left_alone(shop):
    """It might be a web request's."""
    with Session(shop.engine) as session:
        session.add(Point(order_id=7))
        run(shop, shop.app.task(lambda: None, name="rest").message())
        session.commit()
        assert (session.in_transaction(), type(session)) == (False, Session)
    assert shop.points() == [7]


@coroutines
@pytest.mark.parametrize("raises", [False, True])
def test_4_25_an_async_connection_that_an_exception_closes_loses_nothing_unnoticed(shop, raises):
    mail = mail_of(shop.app)

    @shop.app.task
    async def invite():
        with suppress(KeyError):
            async with shop.app.session.kw["bind"].connect() as connection:
                await connection.execute(sa.insert(Point).values(order_id=7))
                await mail.on(connection).send("ada")
                if raises:
                    raise KeyError

    (task,) = run(shop, invite.message())
    assert (task.state, mails(shop.queue)) == ("done" if raises else "failed", [])


@plain
@pytest.mark.parametrize(("end", "state"), [("close", "failed"), ("commit", "done"), ("rollback", "done")])
def test_4_25_a_send_into_a_session_that_is_then_closed(shop, end, state):
    mail = mail_of(shop.app)

    @shop.app.task
    def confirm():
        with shop.app.session() as session:
            with session.begin_nested():
                mail.on(session).send("ada")
            getattr(session, end)()

    (task,) = run(shop, confirm.message())
    assert (task.state, mails(shop.queue)) == (state, ["ada"] * (end == "commit"))


def test_4_25_a_function_with_a_session_commits_nothing_if_a_helper_loses_its_changes(shop, db):
    @shop.task()
    def book(session):
        session.add(Point(order_id=1))
        db.add(Point(order_id=2))

    task = shop.run(book.message())
    assert (task.state, task.attempts, shop.points(), db().in_transaction()) == ("failed", 1, [], False)


@plain
@pytest.mark.parametrize("has_session", [False, True])
@pytest.mark.parametrize("hook", ["commits", "begins", "begins and rolls back"])
def test_4_25_a_session_that_a_hook_begins_or_commits_is_its_business(shop, db, hook, has_session):
    @shop.app.around
    @contextmanager
    def unit_of_work():
        if hook != "commits":
            db.begin()
        yield
        db.rollback() if hook.endswith("back") else db.commit()

    @shop.app.task(session=has_session)
    def book(session=None):
        db.add(Point(order_id=7))
        if not has_session:
            shop.queue.on(db).send("mail", {"to": "ada"})

    (task,) = run(shop, book.message())
    assert (task.state, shop.points()) == ("done", [] if hook.endswith("back") else [7])


@plain
@pytest.mark.parametrize("has_session", [False, True])
@pytest.mark.parametrize("commits", [False, True])
def test_4_25_flasks_session_is_judged_before_its_teardown(shop, has_session, commits):
    flask_app = pytest.importorskip("flask").Flask("shop")
    flask_app.config["SQLALCHEMY_DATABASE_URI"] = shop.engine.url
    flask_app.config["SQLALCHEMY_ENGINE_OPTIONS"] = {"poolclass": sa.NullPool}
    flask_db = pytest.importorskip("flask_sqlalchemy").SQLAlchemy(flask_app)
    shop.app.around(flask_app.app_context)

    @shop.app.task(session=has_session)
    def book(session=None):
        flask_db.session.add(Point(order_id=7))
        if commits:
            flask_db.session.commit()

    task = shop.run(book.message())
    assert (task.state, shop.points()) == (("done", [7]) if commits else ("failed", []))


@pytest.mark.parametrize("commits", [False, True])
@plain
def test_4_25_a_session_that_running_attempts_share_is_left_to_the_last(shop, db, commits):
    """The first coroutine only reads, and ends while the second has changes in the same transaction."""
    app = App()
    app.queue("default", slots=2)
    has_read, has_written, has_ended = asyncio.Event(), asyncio.Event(), asyncio.Event()

    @app.task
    async def read():
        db.get(Point, 1)
        has_read.set()
        await has_written.wait()
        asyncio.get_running_loop().call_soon(has_ended.set)

    @app.task
    async def write():
        await has_read.wait()
        db.add(Point(order_id=7))
        has_written.set()
        await has_ended.wait()
        if commits:
            db.commit()

    first, _ = shop.queue.send_all([read.message(), write.message()])
    Worker(shop.queue, app).run(drain=True)
    assert (shop.queue.task(first.task_id).state, db().in_transaction()) == ("done", False)
    assert shop.points() == [7] * commits


@plain
def test_4_25_a_session_on_a_connection_is_committed_by_that_connection(shop):
    with shop.engine.begin() as connection, Session(connection) as session:
        book = shop.app.task(lambda: session.add(Point(order_id=7)), name="book")
        task_id = shop.queue.send(book.message()).task_id
        run_claimable(shop.queue, shop.app)
        session.flush()
    assert (shop.queue.task(task_id).state, shop.points()) == ("done", [7])


@pytest.mark.slow
@pytest.mark.parametrize("call", ["send", "repository", "finish"])
@pytest.mark.parametrize("end", ["close", "nothing", "commit", "rollback"])
def test_4_25_a_call_on_a_connection_has_to_be_committed(shop, way, call, end):
    @way.task(claim=True)
    def confirm(claim):
        connection = shop.engine.connect()
        connection.execute(sa.insert(Point).values(order_id=7))
        if call == "send":
            shop.queue.on(connection).send("mail", {"to": "ada"})
        elif call == "repository":
            InboxRepository(connection, shop.queue.settings).send("mail", {"to": "ada"})
        else:
            shop.queue.on(connection).finish(claim, None, then=[Message("mail", {"to": "ada"})])
        if end != "nothing":
            getattr(connection, end)()
            connection.close()

    (task,) = run(shop, confirm.message())
    is_lost = end in ("close", "nothing")
    assert (task.state, task.attempts) == ("failed" if is_lost else "done", 1)
    assert ("never committed" in (task.reason or "")) == is_lost
    assert (shop.points(), mails(shop.queue)) == (([7], ["ada"]) if end == "commit" else ([], []))
    assert shop.engine.pool.checkedout() == 0


@coroutines
@pytest.mark.parametrize("end", ["close", "nothing", "commit", "rollback"])
def test_4_25_a_send_on_an_async_connection_has_to_be_committed(shop, end):
    @shop.app.task
    async def confirm():
        connection = await shop.app.session.kw["bind"].connect()
        await AsyncInboxRepository(connection, shop.queue.settings).send("mail", {"to": "ada"})
        if end != "nothing":
            await getattr(connection, end)()
            await connection.close()

    (task,) = run(shop, confirm.message())
    assert task.state == ("failed" if end in ("close", "nothing") else "done")
    assert mails(shop.queue) == ["ada"] * (end == "commit")


@plain
@pytest.mark.parametrize(
    ("use", "state"),
    [
        ("exception", "done"),
        ("duplicate", "done"),
        ("savepoint rolled back", "done"),
        ("savepoint released", "failed"),
        ("later savepoint rolled back", "failed"),
        ("second transaction", "failed"),
    ],
)
def test_4_25_a_closed_connection_fails_the_task_only_if_it_loses_a_send(shop, use, state):
    shop.queue.send("mail", {"to": "ada"}, message_id="once")

    @shop.app.task
    def confirm():
        def send(**options):
            shop.queue.on(connection).send("mail", {"to": "ada"}, **options)

        with suppress(KeyError), shop.engine.connect() as connection:
            connection.execute(sa.insert(Point).values(order_id=7))
            if use.startswith("savepoint"):
                savepoint = connection.begin_nested()
                send()
                savepoint.commit() if use.endswith("released") else savepoint.rollback()
            else:
                send(message_id="once" if use == "duplicate" else None)
            if use == "exception":
                raise KeyError
            if use == "later savepoint rolled back":
                connection.begin_nested().rollback()
            if use == "second transaction":
                connection.rollback()
                connection.begin()
                send()

    (task,) = run(shop, confirm.message())
    assert (task.state, mails(shop.queue)) == (state, ["ada"])


@plain
@pytest.mark.parametrize(("end", "state"), [("close", "failed"), ("commit", "done"), ("rollback", "done")])
def test_4_25_a_send_on_a_sessions_connection_is_the_sessions(shop, end, state):
    @shop.app.task
    def confirm():
        with shop.app.session() as session:
            shop.queue.on(session.connection()).send("mail", {"to": "ada"})
            getattr(session, end)()

    (task,) = run(shop, confirm.message())
    assert (task.state, mails(shop.queue)) == (state, ["ada"] * (end == "commit"))


@plain
def test_4_25_a_connection_that_the_handler_has_not_opened_is_left_to_its_owner(shop):
    with shop.engine.connect() as connection:
        connection.begin()
        confirm = shop.app.task(lambda: bool(shop.queue.on(connection).send("mail", {"to": "ada"})), name="confirm")
        with redirect(shop.app, connection) as queue:
            task_id = confirm.send().task_id
            run_claimable(queue, shop.app, queues=["default"])
            assert (queue.task(task_id).state, mails(queue)) == ("done", ["ada"])


@pytest.mark.slow
@plain
def test_4_25_a_connection_that_is_committed_and_dropped_returns_to_its_pool(shop):
    def send():
        connection = shop.engine.connect()
        InboxRepository(connection, shop.queue.settings).send("mail", {"to": "ada"})
        connection.commit()

    @shop.app.task
    def confirm():
        send()
        gc.collect()
        return shop.engine.pool.checkedout()

    assert run(shop, confirm.message())[0].result == 0


def test_4_25_a_function_with_a_session_commits_nothing_if_a_connection_loses_a_send(shop):
    @shop.task()
    def book(session):
        with shop.engine.connect() as connection:
            connection.begin()
            shop.queue.on(connection).send("mail", {"to": "ada"})
        session.add(Point(order_id=7))

    (task,) = run(shop, book.message())
    assert (task.state, shop.points(), mails(shop.queue)) == ("failed", [], [])


@coroutines
@pytest.mark.parametrize("commits", [False, True])
def test_4_25_a_session_of_an_asyncio_task_that_has_ended_is_judged(shop, commits):
    """Under `gather`, each coroutine gets a scoped session of its own, which the handler's commit does not reach."""
    scoped = async_scoped_session(shop.app.session, scopefunc=asyncio.current_task)
    mail = mail_of(shop.app)

    async def send(to):
        await mail.on(scoped).send(to)
        if commits:
            await scoped.commit()

    @shop.app.task
    async def confirm():
        await asyncio.gather(send("ada"))
        await scoped.commit()

    (task,) = run(shop, confirm.message())
    assert (task.state, mails(shop.queue)) == (("done", ["ada"]) if commits else ("failed", []))


@coroutines
@pytest.mark.parametrize("has_session", [False, True])
@pytest.mark.parametrize("closer", ["async with", "finally"])
@pytest.mark.parametrize("raises", [False, True])
def test_4_25_an_async_session_that_an_exception_closes_loses_nothing_unnoticed(shop, has_session, closer, raises):
    """With `session=True`, it is an inner scope with a change (clause 4.26). Otherwise it has a send."""
    scoped = shop.app.session = async_scoped_session(shop.app.session, scopefunc=asyncio.current_task)
    mail = mail_of(shop.app)

    async def work(inner):
        if has_session:
            inner.add(Point(order_id=1))
        else:
            await mail.on(inner).send("ada")
        if raises:
            raise KeyError

    async def helper():
        with suppress(KeyError):
            if closer == "async with":
                async with scoped() as inner:
                    await work(inner)
            else:
                try:
                    await work(scoped())
                finally:
                    await scoped.remove()

    @shop.app.task(session=has_session)
    async def book(session=None):
        await asyncio.gather(helper())
        if session is not None:
            session.add(Point(order_id=7))

    (task,) = run(shop, book.message())
    assert (task.state, shop.points()) == (("done", [7] * has_session) if raises else ("failed", []))
