"""A task function as one transaction, and handlers that leave one open (clauses 4.25 and 4.26)."""

import asyncio
import threading
from contextlib import contextmanager, suppress

import pytest
import sqlalchemy as sa
from flask import Flask
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy.ext.asyncio import async_scoped_session
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from recovery import App, Finish, Later, Message, Misconfigured, Queue, Retry, progress, report_cost
from recovery.handlers import Stopped, log, should_stop
from recovery.testing import redirect, run_claimable, run_request, sent
from recovery.worker import Worker
from tests.http.conftest import api, remote, token  # noqa: F401 - fixtures
from tests.migrations.engines import plain_engine
from tests.plugins.commands import wait_for
from tests.plugins.databases import only_postgresql, only_sqlite
from tests.worker.sessions.shop import Base, Point, plain
from tests.worker.sessions.shop import shop as shop

pytestmark = pytest.mark.long_module


@pytest.mark.slow
def test_4_26_changes_messages_result_and_reply_are_committed_together(shop, caplog):
    @shop.task(claim=True)
    def reward(session, claim, order_id: int):
        session.add(point := Point(order_id=order_id))
        shop.queue.on(session).send("mail", {"attempt": claim.attempt}, parent=claim)
        log("rewarded")
        report_cost(0.5)
        return Finish(point.order_id, then=[Message("stock", {})])

    task = shop.run(reward.using(key="7").message(7))
    assert (task.state, task.result, task.cost_usd, shop.points()) == ("done", 7, 0.5, [7])
    assert [child.queue for child in sent(shop.queue)[1:]] == ["mail", "stock"]
    assert (len(shop.queue.replies(task.task_id)), shop.queue.logs(task.task_id).output) == (1, "rewarded\n")
    assert ([outcome.kind for outcome in shop.outcomes], shop.failures, caplog.text) == (["done"], [], "")
    assert shop.run(reward.using(key="7").message(8)).state == "done"  # The key is free again.


@pytest.mark.slow
@pytest.mark.parametrize(
    ("error", "attempts"), [(KeyError(), 1), (Later(30), 0), (Retry(30), 1)], ids=["error", "Later", "Retry"]
)
def test_4_26_nothing_is_committed_after_an_exception(shop, error, attempts):
    """The cost and the log are kept."""

    @shop.task()
    def reward(session):
        session.add(Point(order_id=7))
        shop.queue.on(session).send("mail", {})
        session.flush()
        progress("half")
        report_cost(0.5)
        raise error

    task = shop.run(reward.message())
    assert (task.state, task.attempts, task.cost_usd) == ("pending", attempts, 0.5)
    assert (shop.points(), sent(shop.queue, "mail"), shop.queue.logs(task.task_id).progress) == ([], [], "half")


def test_4_26_a_savepoint_before_the_first_write_commits_nothing(shop):
    @shop.task()
    def reward(session):
        with session.begin_nested():
            session.add(Point(order_id=7))
        raise KeyError

    assert (shop.run(reward.message()).state, shop.points()) == ("pending", [])


@pytest.mark.parametrize("result", [object(), Finish(None, then=[Message("mail", {}, priority=99)])])
def test_4_26_nothing_is_committed_if_the_result_is_refused(shop, result):
    reward = shop.task(name="reward")(lambda session: session.add(Point(order_id=7)) or result)
    assert (shop.run(reward.message()).state, shop.points()) == ("failed", [])


def test_4_26_nothing_is_committed_after_a_cancel_but_once_after_its_retry(shop):
    @shop.task(claim=True)
    def reward(session, claim):
        if claim.task_id == claim.idempotency_key:
            shop.queue.cancel(claim.task_id)
        session.add(Point(order_id=7))

    task = shop.run(reward.message())
    assert (task.state, shop.outcomes[0].kind, shop.points(), shop.failures) == ("cancelled", "lost", [], [])
    shop.queue.retry(task.task_id)
    run_claimable(shop.queue, shop.app)
    assert shop.points() == [7]


def test_4_26_nothing_is_committed_under_a_claim_from_before_a_restore(shop):
    @shop.task(claim=True)
    def reward(session, claim):
        if claim.fence == 1:
            shop.queue.restored()
        session.add(Point(order_id=claim.fence))

    task = shop.run(reward.message())
    assert (task.state, shop.points()) == ("done", [task.fence])


def test_4_26_a_lease_that_ends_during_the_transaction_is_resumed(shop, clock):
    @shop.task()
    def reward(session):
        session.add(Point(order_id=7))
        session.flush()
        clock.advance(60)

    task = shop.run(reward.message())
    assert (task.state, task.attempts, shop.points()) == ("done", 1, [7])


@pytest.mark.parametrize("way", ["main thread", "threads"], indirect=True)
@pytest.mark.every_case
def test_4_26_nothing_is_committed_after_a_timeout_that_the_function_ignores(shop, clock):
    @shop.task(timeout_seconds=1, max_attempts=1)
    def reward(session):
        with suppress(Stopped):
            clock.advance(2)
            wait_for(should_stop)
        session.add(Point(order_id=7))

    assert (shop.run(reward.message()).reason, shop.points()) == ("timed out after 1 s", [])


@plain
def test_4_26_nothing_is_committed_after_a_stop(shop):
    @shop.task()
    def reward(session):
        session.add(Point(order_id=7))
        session.flush()
        worker.stop()
        threading.Event().wait(60)

    task_id = shop.queue.send(reward.message()).task_id
    (worker := Worker(shop.queue, shop.app, grace_seconds=0)).run()
    assert (shop.queue.task(task_id).state, shop.queue.task(task_id).attempts, shop.points()) == ("pending", 0, [])


@pytest.mark.parametrize(("is_stored", "state"), [(True, "done"), (False, "pending")])
def test_4_26_after_a_lost_commit_the_row_decides(shop, monkeypatch, is_stored, state):
    dialect = shop.used_engine.dialect
    commit = dialect.do_commit

    def lose(connection):
        (commit if is_stored else dialect.do_rollback)(connection)
        raise ConnectionResetError

    @shop.task()
    def reward(session):
        session.add(Point(order_id=7))
        monkeypatch.setattr(dialect, "do_commit", lose)

    assert (shop.run(reward.message()).state, shop.outcomes[0].state) == (state, state)
    assert (shop.points(), shop.failures) == (([7], []) if is_stored else ([], [("ConnectionResetError", False)]))


@plain
def test_4_26_a_commit_that_vanishes_does_not_end_the_task(shop, monkeypatch, clock):
    dialect = shop.engine.dialect

    @shop.task(claim=True)
    def reward(session, claim):
        session.add(Point(order_id=claim.attempt))
        if claim.attempt == 1:
            monkeypatch.setattr(dialect, "do_commit", dialect.do_rollback)

    task = shop.run(reward.message())
    assert (task.state, shop.points()) == ("running", [])
    monkeypatch.undo()
    clock.advance(61)
    run_request(shop.queue, shop.app, task.task_id)
    assert (shop.queue.task(task.task_id).state, shop.points()) == ("done", [2])


@only_postgresql
def test_4_26_a_transaction_at_another_isolation_level_is_not_committed(shop):
    @shop.task()
    def reward(session):
        session.connection(execution_options={"isolation_level": "REPEATABLE READ"})
        session.add(Point(order_id=7))

    assert "needs READ COMMITTED" in shop.run(reward.message()).last_error
    assert shop.points() == []


@pytest.mark.slow
def test_4_26_a_function_without_statements_is_atomic_too(shop):
    """From the third task on, the worker's statements bypass SQLAlchemy, and no statement has begun the transaction."""

    @shop.task()
    def reward(session):
        shop.app.get_queue().send("mail", {})
        sa.event.listen(session, "before_commit", lambda _: len(sent(shop.queue, "mail")) < 3 or 1 / 0)

    assert [shop.run(reward.message()).state for _ in range(4)] == ["done", "done", "done", "pending"]
    assert len(sent(shop.queue, "mail")) == 3


@plain
def test_9_17_listeners_see_the_statements_that_finish_a_task(shop):
    statements = []
    reward = shop.task(name="reward")(lambda session: None)
    for _ in range(3):  # The statements are compiled by now.
        shop.run(reward.message())
    sa.event.listen(shop.engine, "before_cursor_execute", lambda *arguments: statements.append(arguments[2]))
    shop.run(reward.message())
    assert any("INSERT INTO outbox" in statement or "recovery_finish" in statement for statement in statements)


@only_postgresql
def test_4_26_a_refused_commit_fails_the_attempt(shop):
    with shop.engine.begin() as connection:
        connection.exec_driver_sql("ALTER TABLE points ADD UNIQUE (order_id) DEFERRABLE INITIALLY DEFERRED")
    twice = shop.task(name="twice", max_attempts=1)(lambda session: session.add_all(Point(order_id=7) for _ in "12"))
    assert (shop.run(twice.message()).state, shop.points(), shop.failures) == ("failed", [], [("IntegrityError", True)])


@pytest.mark.slow
@pytest.mark.parametrize("reaction", ["raises", "returns", "retries"])
def test_4_26_a_function_must_not_commit(shop, reaction):
    @shop.task()
    def reward(session):
        try:
            session.add(Point(order_id=7))
            session.commit()
        except Exception as error:
            if reaction == "raises":
                raise
            if reaction == "retries":
                raise Retry(0) from error

    task = shop.run(reward.message())
    assert (task.state, task.attempts, shop.points()) == ("failed", 1, [])
    assert "must not commit" in task.reason


def test_4_26_a_function_may_still_call_finish(shop):
    @shop.task(claim=True)
    def reward(session, claim):
        session.add(Point(order_id=7))
        shop.queue.on(session).finish(claim, "its own")

    assert (shop.run(reward.message()).result, shop.points()) == ("its own", [7])


@plain
def test_4_26_the_session_opens_after_the_approval_and_inside_around(shop):
    events, new_session = [], shop.app.session

    @shop.app.around
    @contextmanager
    def around():
        events.append("enter")
        yield
        events.append(shop.points())

    shop.app.session = lambda: events.append("session") or new_session()

    @shop.app.task(claim=True, session=True, approval="boss")
    def reward(claim, session):
        session.add(Point(order_id=claim.attempt))

    task = run_request(shop.queue, shop.app, shop.queue.send(reward.message()).task_id, answers={"boss": "yes"})
    assert (task.state, events) == ("done", ["enter", "session", [1]])


@plain
def test_4_26_with_flask_sqlalchemy(shop):
    db, site = SQLAlchemy(), Flask(__name__)
    site.config["SQLALCHEMY_DATABASE_URI"] = shop.engine.url
    db.init_app(site)
    shop.app.session = db.session
    shop.app.around(site.app_context)
    reward = shop.task(name="reward")(lambda session: db.session.add(Point(order_id=7)))
    assert (shop.run(reward.message()).state, shop.points()) == ("done", [7])
    with site.app_context():
        db.engine.dispose()


@pytest.mark.parametrize("is_rolled_back", [False, True])
def test_4_26_with_redirect(is_rolled_back):
    engine, queue = sa.create_engine("sqlite://"), Queue.open("sqlite://", principal="shop", lazy=True)
    Base.metadata.create_all(engine)
    with engine.connect() as connection:
        bind = connection if is_rolled_back and connection.begin() else engine
        app = App(session=sessionmaker(bind, join_transaction_mode="create_savepoint"))
        reward = app.task(lambda session, n: session.add(Point(order_id=7)) or 1 / n, name="reward", session=True)
        with redirect(queue, bind):
            queue.send_all([reward.message(0), reward.message(1)])
            assert [outcome.state for outcome in run_claimable(queue, app)] == ["pending", "done"]
        assert connection.scalars(sa.select(Point.order_id)).all() == [7]
    engine.dispose()


@pytest.mark.parametrize("test_url", ["sqlite://", "sqlite:///test.db"])
@pytest.mark.parametrize("real_url", ["sqlite://", "sqlite:///real.db"])
def test_4_26_with_redirect_a_session_on_the_real_database_is_refused(tmp_path, monkeypatch, test_url, real_url):
    """The function is not called, and the real database is not opened. With the test's sessions, the task runs."""
    monkeypatch.chdir(tmp_path)
    engine, real = sa.create_engine(test_url), sa.create_engine(real_url)
    Base.metadata.create_all(engine)
    app, queue = App(session=sessionmaker(real)), Queue.open(real_url, principal="shop", lazy=True)
    reward = app.task(lambda session: session.add(Point(order_id=7)), name="reward", session=True)
    with redirect(queue, engine):
        queue.send(reward.message())
        with pytest.raises(Misconfigured, match=r"another database.*app\.session = "):
            run_claimable(queue, app)
        assert not (tmp_path / "real.db").exists()
        second = engine if test_url == "sqlite://" else sa.create_engine(test_url, poolclass=sa.NullPool)
        app.session = sessionmaker(second)
        assert [(outcome.state, outcome.attempt) for outcome in run_claimable(queue, app)] == [("done", 1)]
    engine.dispose()


@plain
@pytest.mark.parametrize(
    ("mistake", "sentence"),
    [
        ("other", "another database"),
        ("autocommit", "AUTOCOMMIT"),
        ("unbound", "no default engine"),
        ("async", "async_"),
    ],
)
def test_4_26_a_session_that_cannot_be_used_costs_no_attempt(shop, new_migrated, mistake, sentence):
    async def coroutine(session): ...

    other = sa.create_engine(new_migrated().replace("postgresql://", "postgresql+psycopg://"), poolclass=sa.NullPool)
    binds = {"other": other, "autocommit": shop.engine.execution_options(isolation_level="AUTOCOMMIT"), "unbound": None}
    function = coroutine if mistake == "async" else lambda session: session.add(Point(order_id=7))
    reward = shop.app.task(function, name="reward", session=sessionmaker(binds.get(mistake, shop.engine)))
    task_id = shop.queue.send(reward.message()).task_id
    with pytest.raises(Misconfigured, match=f"The session of reward cannot be used.*{sentence}"):
        run_claimable(shop.queue, shop.app)
    assert (shop.queue.task(task_id).state, shop.queue.task(task_id).attempts, shop.points()) == ("pending", 0, [])


@only_sqlite
def test_4_26_other_mistakes_are_refused_at_the_start(queue, remote):  # noqa: F811
    app = App()
    with pytest.raises(Misconfigured, match="steps runs many times"):
        app.task(session=True, steps=True)
    with pytest.raises(Misconfigured, match="Pass your sessionmaker"):
        App(session=Session())
    app.task(lambda session: None, name="reward", session=True)
    with pytest.raises(Misconfigured, match=r"reward has session=True.*App\(session=Session\)"):
        Worker(queue, app)
    app.session = sessionmaker()
    with pytest.raises(Misconfigured, match="a worker with a token"):
        Worker(remote, app)


@plain
def test_4_25_a_failed_task_rolls_back_a_transaction_that_an_earlier_one_began(shop):
    session = scoped_session(shop.app.session)

    @shop.app.task(max_attempts=1)
    def book(order_id):
        session.add(point := Point(order_id=order_id))
        if order_id == 2:
            raise KeyError
        session.commit()
        return point.id  # Loading it begins another transaction.

    shop.queue.send_all(book.message(order_id) for order_id in (1, 2, 3))
    assert [outcome.state for outcome in run_claimable(shop.queue, shop.app)] == ["done", "failed", "done"]
    session.remove()
    assert shop.points() == [1, 3]


def test_4_25_a_session_that_is_closed_gets_no_warning(shop, way, caplog):
    @way.task()
    def book():
        with Session(shop.engine) as session:
            session.add(point := Point(order_id=7))
            session.commit()
            return point.id

    assert (shop.run(book.message()).result, caplog.text) == (1, "")


@pytest.mark.parametrize("commits", [False, True])
def test_4_25_a_send_that_nobody_commits_fails_its_task(shop, way, commits):
    """A context closes the session afterwards, as Flask's does."""
    session = Session(shop.engine)
    shop.app.around(lambda: session)
    if commits:
        shop.app.around(session.begin)
    forward = way.task(name="forward")(lambda: shop.queue.on(session).send("mail", {}).ack)
    assert shop.run(forward.message()).state == ("done" if commits else "failed")
    assert bool(sent(shop.queue, "mail")) == commits


@pytest.mark.slow
@pytest.mark.parametrize("change", ["added", "modified", "raw"])
def test_4_26_a_close_that_discards_changes_fails_the_task(shop, change):
    with shop.engine.begin() as connection:
        connection.execute(sa.insert(Point).values(order_id=1))

    @shop.task()
    def reward(session):
        if change == "added":
            session.add(Point(order_id=7))
        elif change == "modified":
            session.get_one(Point, 1).order_id = 7
        else:
            session.connection().connection.cursor().execute("UPDATE points SET order_id = 7")
        session.close()

    task = shop.run(reward.message())
    assert (task.state, task.attempts, shop.points()) == ("failed", 1, [1])
    assert "Remove close()" in task.reason


@pytest.mark.slow
@pytest.mark.parametrize("method", [None, "add", "merge", "bulk_save_objects"])
def test_4_26_a_close_without_changes_frees_the_connection_and_keeps_the_objects(shop, method):
    with shop.engine.begin() as connection:
        connection.execute(sa.insert(Point).values(id=1, order_id=7))

    @shop.task()
    def reward(session):
        point = session.get_one(Point, 1)
        connection = session.connection()
        session.close()
        assert (connection.closed, vars(point)["order_id"]) == (True, 7)
        point.order_id = 8
        if method:
            getattr(session, method)([point] if method.startswith("bulk") else point)

    assert (shop.run(reward.message()).state, shop.points()) == ("done", [8])


def test_4_26_a_query_after_a_close_reads_afresh(shop):
    with shop.engine.begin() as connection:
        connection.execute(sa.insert(Point), [{"id": 1, "order_id": 7}, {"id": 2, "order_id": 7}])

    @shop.task()
    def poll(session):
        points = session.scalars(sa.select(Point).order_by(Point.id)).all()
        session.close()
        with shop.engine.begin() as connection:
            connection.execute(sa.update(Point).values(order_id=8))
            connection.execute(sa.delete(Point).where(Point.id == 2))
        return [points[0].order_id, session.get_one(Point, 1).order_id, session.get(Point, 2) is None]

    assert shop.run(poll.message()).result == [7, 8, True]


@pytest.mark.parametrize("has_changes", [False, True])
def test_4_26_after_remove_the_scope_has_the_same_session(shop, way, has_changes):
    is_async = way.name == "coroutines"
    scoped = (
        async_scoped_session(shop.app.session, asyncio.current_task) if is_async else scoped_session(shop.app.session)
    )
    shop.app.session = scoped
    sessions = []

    @shop.task()
    def reward(session):
        sessions.append(session)
        if has_changes:
            session.add(Point(order_id=6))
        sa.util.await_only(scoped.remove()) if is_async else scoped.remove()
        scoped.add(Point(order_id=7))
        session.add(Point(order_id=8))

    states = [shop.run(reward.message()).state for _ in range(2)]
    assert (states, shop.points()) == ((["failed"] * 2, []) if has_changes else (["done"] * 2, [7, 8] * 2))
    assert sessions[0] is not sessions[1]


@plain
@pytest.mark.parametrize("remedy", [None, "add", "merge", "helper", "no change"])
def test_4_26_a_change_to_an_object_of_an_inner_scope_that_has_ended(shop, remedy):
    db, site = SQLAlchemy(), Flask(__name__)
    site.config["SQLALCHEMY_DATABASE_URI"] = shop.engine.url
    site.config["SQLALCHEMY_ENGINE_OPTIONS"] = {"poolclass": sa.NullPool}
    db.init_app(site)
    shop.app.session = db.session
    shop.app.around(site.app_context)
    with shop.engine.begin() as connection:
        connection.execute(sa.insert(Point).values(id=1, order_id=7))

    @shop.task()
    def reward(session):
        with site.app_context():
            point = db.session.get_one(Point, 1)
        point.order_id = 7 if remedy == "no change" else 8
        if remedy == "helper":
            with Session(shop.engine) as helper, helper.begin():
                helper.merge(point)
        elif remedy in ("add", "merge"):
            getattr(session, remedy)(point)
        keep.append(point)

    keep = []
    task = shop.run(reward.message())
    assert (task.state, shop.points()) == ("done" if remedy else "failed", [7 if remedy in (None, "no change") else 8])
    assert remedy or "(Point) after its session was closed" in task.reason


def test_4_26_an_exception_keeps_its_meaning_if_the_session_is_closed_on_its_way(shop):
    @shop.task()
    def reward(session):
        with session:
            session.add(Point(order_id=7))
            raise Later(30)

    task = shop.run(reward.message())
    assert (task.state, task.attempts, shop.points()) == ("pending", 0, [])


@plain
def test_4_26_a_rollback_by_the_driver_fails_the_task(shop):
    @shop.task()
    def reward(session):
        session.execute(sa.insert(Point).values(order_id=7))
        session.connection().connection.rollback()
        session.execute(sa.insert(Point).values(order_id=8))

    assert "ended before the worker" in shop.run(reward.message()).reason
    assert shop.points() == []


@pytest.mark.parametrize("way", ["threads"], indirect=True)
def test_4_26_a_session_that_two_tasks_would_share_is_refused(shop, caplog):
    shared = Session(shop.engine)
    shop.app.session = lambda: shared

    @shop.task()
    def reward(session):
        wait_for(lambda: "Another task is using the same session" in caplog.text)
        session.add(Point(order_id=7))

    shop.queue.send_all([reward.message(), reward.message()])
    with pytest.raises(Misconfigured, match="same session"):
        run_claimable(shop.queue, shop.app)
    assert (sorted((task.state, task.attempts) for task in sent(shop.queue)), shop.points()) == (
        [("done", 1), ("pending", 0)],
        [7],
    )


@pytest.mark.slow
@only_postgresql
@pytest.mark.parametrize("way", ["main thread", "threads"], indirect=True)
def test_4_26_a_dead_connection_in_the_pool_costs_no_attempt(shop, engine):
    @shop.task(max_attempts=1)
    def reward(session, order_id: int):
        with shop.engine.connect() as idle, engine.connect() as other:
            process_id = idle.scalar(sa.text("SELECT pg_backend_pid()"))
            idle.close()
            assert other.scalar(sa.text("SELECT pg_terminate_backend(:id, 30000)"), {"id": process_id})
        session.add(Point(order_id=order_id))

    assert [shop.run(reward.message(order_id)).state for order_id in (1, 2)] == ["done", "done"]
    assert shop.points() == [1, 2]


@pytest.mark.slow
def test_12_10_a_unique_task_sends_its_next_run_through_its_session(shop):
    @shop.task()
    def poll(session, page: int):
        session.add(Point(order_id=page))
        for _ in range(2 * (page < 3)):
            poll.using(key="poll", if_open="unique").send(page + 1)

    shop.run(poll.using(key="poll", if_open="unique").message(1))
    assert shop.points() == [1, 2, 3]
    assert [task.state for task in sent(shop.queue)] == ["done", "done", "cancelled", "done", "cancelled"]


@pytest.mark.parametrize("way", ["main thread", "threads"], indirect=True)
def test_4_28_the_session_of_a_hook_is_closed(shop):
    """The hook still has Flask's context, which has ended, and so would never remove its session."""
    db, site = SQLAlchemy(), Flask(__name__)
    site.config["SQLALCHEMY_DATABASE_URI"] = shop.engine.url
    db.init_app(site)
    shop.app.around(site.app_context)
    shop.app.on_failure(lambda error, claim: (db.session.add(Point(order_id=1)), db.session.commit()))
    shop.app.on_failure(lambda error, claim: (db.session.add(Point(order_id=2)), db.session.flush()))
    assert shop.run(shop.app.task(lambda: 1 / 0, name="divide", max_attempts=1).message()).state == "failed"
    with site.app_context():
        assert (db.engine.pool.checkedout(), shop.points()) == (0, [1])
        db.engine.dispose()


@pytest.mark.parametrize("way", ["coroutines"], indirect=True)
def test_4_28_the_async_session_of_a_hook_is_closed(shop):
    sessions = []

    @shop.app.on_failure
    async def note(error, claim):
        sessions.append(shop.app.session())
        await sessions[0].execute(sa.insert(Point).values(order_id=1))

    assert shop.run(shop.task(name="divide", max_attempts=1)(lambda session: 1 / 0).message()).state == "failed"
    assert (sessions[0].in_transaction(), shop.points()) == (False, [])


@pytest.mark.slow
@only_postgresql
@pytest.mark.parametrize("slots", [1, 2])
def test_4_26_a_timeout_cancels_the_sessions_statement(open_queue, database_url, clock, slots):
    engine = sa.create_engine(sa.make_url(database_url).set(drivername="postgresql+psycopg"), poolclass=sa.NullPool)
    app = App(session=sessionmaker(engine))
    queue = open_queue(principal="shop")
    app.queue("default", slots=slots)

    @app.task(session=True, timeout_seconds=1, max_attempts=1)
    def report(session):
        session.connection()
        clock.advance(2)
        session.execute(sa.text("SELECT pg_sleep(600)"))

    task_id = queue.send(report.message()).task_id
    run_claimable(queue, app)
    assert queue.task(task_id).reason == "timed out after 1 s"
    sleepers = "SELECT FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'PgSleep'"
    with engine.connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
        wait_for(lambda: not connection.scalar(sa.text(f"SELECT EXISTS ({sleepers})")))


@only_postgresql
def test_4_26_a_connect_listener_may_leave_a_transaction_open(shop):
    shop.engine.dispose()
    sa.event.listen(shop.used_engine, "connect", lambda driver, _: driver.cursor().execute("SELECT 1"))
    reward = shop.task(name="reward")(lambda session: session.add(Point(order_id=7)))
    assert shop.run(reward.message()).state == "done"


@only_postgresql
def test_4_26_a_task_can_set_its_isolation_level_after_a_connect_listener(shop):
    """The listener leaves a transaction open, and a query in it would fix the level."""
    engine = plain_engine(shop.engine.url)
    sa.event.listen(engine, "connect", lambda driver, _: driver.cursor().execute("SET TIME ZONE 'UTC'"))

    @shop.task(name="report")
    def report(session):
        with engine.begin() as connection:
            connection.exec_driver_sql("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
            return connection.connection.driver_connection.prepare_threshold is None

    assert shop.run(report.message()).result is True


def test_4_26_a_session_needs_no_autobegin(shop):
    shop.app.session.configure(autobegin=False)
    reward = shop.task(name="reward")(lambda session: session.add(Point(order_id=7)))
    assert (shop.run(reward.message()).state, shop.points()) == ("done", [7])


@only_postgresql
def test_4_26_a_read_only_session_fails_with_that_error(shop):
    @shop.task()
    def report(session):
        session.execute(sa.text("SET TRANSACTION READ ONLY"))

    assert shop.run(report.message()).last_error.startswith("ReadOnly")


@only_sqlite
def test_4_26_two_slots_never_share_the_connection_of_a_static_pool(open_queue, database_url, caplog):
    engine = sa.create_engine(database_url, poolclass=sa.StaticPool, connect_args={"check_same_thread": False})
    app = App(session=sessionmaker(engine))
    app.queue("default", slots=2)
    reward = app.task(lambda session: wait_for(lambda: "StaticPool" in caplog.text), name="reward", session=True)
    queue = open_queue(principal="shop")
    queue.send_all([reward.message(), reward.message()])
    with pytest.raises(Misconfigured, match="StaticPool"):
        run_claimable(queue, app)
    engine.dispose()
