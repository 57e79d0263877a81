"""What a step leaves uncommitted in a session is not lost in silence (clause 11.37)."""

import asyncio
import threading
from contextlib import contextmanager, suppress

import pytest
import sqlalchemy as sa
from sqlalchemy import orm

from recovery import App, Later, Permanent
from recovery.handlers import Stopped
from recovery.testing import run_request
from recovery.worker import Worker
from tests.http.conftest import api, remote, token  # noqa: F401 - fixtures
from tests.plugins.commands import line
from tests.plugins.databases import only_sqlite
from tests.plugins.earlier_warnings import _no_earlier_warnings as _no_earlier_warnings
from tests.plugins.steps import app_of


class Credit(orm.declarative_base()):
    __tablename__ = "credits"
    id = sa.Column(sa.Integer, primary_key=True)
    cents = sa.Column(sa.Integer)


@pytest.fixture
def queue(open_queue):
    return open_queue(principal="firm")


@pytest.fixture
def books(tmp_path):
    """The application's own database, with one row."""
    engine = sa.create_engine(f"sqlite:///{tmp_path}/books.db", paramstyle="named")  # Named, as with psycopg.
    Credit.metadata.create_all(engine)
    with engine.begin() as connection:
        connection.execute(sa.insert(Credit).values(id=1, cents=1))
    yield engine
    engine.dispose()


def grant(session):
    session.add(Credit())


def in_savepoint(session, number):
    with suppress(sa.exc.IntegrityError), session.begin_nested():
        session.execute(sa.update(Credit).values(cents=3))
        session.add(Credit(id=number))


def finished(queue, handler):
    return run_request(queue, app_of(default=handler), queue.send("default", {}).task_id)


def is_flagged(task):
    """Return whether a request has failed for a step's uncommitted changes. Otherwise it must be done."""
    assert task.state == "done" or "left uncommitted changes in a session. Commit inside the step" in task.reason
    return task.state == "failed"


def is_flagged_after(queue, handler):
    return is_flagged(finished(queue, handler))


CHANGES = {
    "add": grant,
    "flush": lambda session: (grant(session), session.flush()),
    "assign": lambda session: setattr(session.get(Credit, 1), "cents", 7),
    "unset": lambda session: delattr(session.get(Credit, 1), "cents"),
    "delete": lambda session: session.delete(session.get(Credit, 1)),
    "text": lambda session: session.execute(sa.text("update credits set cents = 7")),
    "bulk": lambda session: session.bulk_insert_mappings(Credit, [{"cents": 7}]),
    "savepoint": lambda session: in_savepoint(session, 7),
}
HARMLESS = {
    "nothing": lambda _: None,
    "query": lambda session: session.query(Credit).all(),
    "commit": lambda session: (grant(session), session.commit()),
    "rollback": lambda session: (grant(session), session.flush(), session.rollback()),
    "no match": lambda session: session.execute(sa.delete(Credit).where(Credit.id == 0)),
    "duplicate": lambda session: in_savepoint(session, 1),
}


@pytest.mark.slow
@only_sqlite
@pytest.mark.parametrize("name", CHANGES | HARMLESS)
def test_11_37_only_the_steps_own_changes_count(queue, books, name):
    def handler(_, task):
        with orm.Session(books) as session:
            session.get(Credit, 1).cents = 2
            grant(session)
            task.once(lambda: bool((CHANGES | HARMLESS)[name](session)))
            grant(session)
            task.sleep(1)

    assert is_flagged_after(queue, handler) == (name in CHANGES)


@pytest.mark.slow
@pytest.mark.parametrize("slots", [1, 2])
@pytest.mark.parametrize("error", [ValueError, Permanent, Later(5), Stopped], ids=["error", "final", "later", "stop"])
def test_11_37_a_replay_fails_and_a_retry_runs_the_step_again(queue, books, slots, error):
    errors = [error]

    def handler(_, task):
        with orm.Session(books) as session, session.begin():
            task.once(grant, session)
            worker.stop()
            if errors:
                raise errors.pop()

    task_id = queue.send("default", {}).task_id
    worker = Worker(queue, handler, slots=slots)
    worker.run()
    app = app_of(default=handler)
    assert error is Permanent or is_flagged(run_request(queue, app, task_id))
    assert "their changes first: step 1, once 'grant'" in str(queue.retry_warnings([task_id]))
    assert "their changes first" not in str(queue.retry_warnings([task_id], from_start=True))
    assert not is_flagged(run_request(queue, app, queue.retry(task_id).task_id))
    with orm.Session(books) as session:
        assert session.query(Credit).count() == 2


@pytest.mark.parametrize("end", ["commit", "rollback", "close"])
def test_11_37_only_the_commit_of_that_transaction_removes_the_mark(queue, books, end):
    def handler(_, task):
        with orm.Session(books) as session:
            task.once(grant, session)
            in_savepoint(session, 1)
            getattr(session, end)()
            session.commit()
        task.sleep(1)

    assert is_flagged_after(queue, handler) == (end != "commit")


@only_sqlite
@pytest.mark.parametrize("ends", ["commit commit", "commit rollback", "rollback commit"])
def test_11_37_a_step_in_a_savepoint_needs_both_commits(queue, books, ends):
    def handler(_, task):
        with orm.Session(books) as session:
            savepoint = session.begin_nested()
            task.once(grant, session)
            for transaction, end in zip((savepoint, session), ends.split(), strict=True):
                getattr(transaction, end)()
        task.sleep(1)

    assert is_flagged_after(queue, handler) == ("rollback" in ends)


@pytest.mark.slow
@only_sqlite
@pytest.mark.parametrize("end", ["commit", "rollback", "except", "raise"])
def test_11_37_an_async_session_is_the_same(queue, books, end):
    from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine

    sessions = async_sessionmaker(
        create_async_engine(books.url.set(drivername="sqlite+aiosqlite"), poolclass=sa.NullPool)
    )

    async def update(session):
        await session.execute(sa.update(Credit).values(cents=7))

    async def handler(_, task):
        async with sessions.begin() as session:
            await task.once(update, session)
            try:
                await getattr(session, end)()
            except AttributeError:
                if end == "raise":
                    await task.sleep(1)
                await session.rollback()
        await task.sleep(1)

    assert is_flagged_after(queue, handler) == (end != "commit")


def test_11_37_a_step_that_raises_runs_again(queue, books):
    errors = [ValueError()]

    def flaky(session):
        grant(session)
        if errors:
            raise errors.pop()

    def handler(_, task):
        with orm.Session(books) as session, session.begin():
            task.once(flaky, session)
            return session.query(Credit).count()

    assert finished(queue, handler).result == 2


@pytest.mark.slow
@pytest.mark.timeout(60)
def test_11_37_sqlite_does_not_wait_for_a_steps_lock(open_queue, engine):
    Credit.metadata.create_all(engine)

    def handler(_, task):
        with orm.Session(engine) as session:
            task.once(CHANGES["flush"], session)
            task.sleep(1)

    queue = open_queue(principal="firm", busy_seconds=120)
    task = finished(queue, handler)
    assert "Commit inside the step" in task.reason


@only_sqlite
def test_11_37_a_session_of_app_around_counts(queue, books):
    app = App()
    session = orm.scoped_session(orm.sessionmaker(books))

    @app.around
    @contextmanager
    def with_session():
        session.get(Credit, 1)
        try:
            yield
        finally:
            session.remove()

    @app.handler("default")
    def handler(_, task):
        task.once(lambda: bool(CHANGES["text"](session)))
        task.sleep(1)

    assert is_flagged(run_request(queue, app, queue.send("default", {}).task_id))


@only_sqlite
def test_11_37_a_step_that_returns_after_its_session_was_closed_counts(queue, books):
    is_closed = threading.Event()

    async def handler(_, task):
        running = asyncio.current_task()

        def slow():
            grant(session)
            running.get_loop().call_soon_threadsafe(running.cancel)
            is_closed.wait()

        try:
            with orm.Session(books) as session:
                await task.once(slow)
        finally:
            is_closed.set()

    assert is_flagged_after(queue, handler)


@pytest.mark.slow
@pytest.mark.parametrize("end", ["commit", "close"])
def test_11_37_with_a_token(queue, remote, books, end):  # noqa: F811
    def handler(_, task):
        with orm.Session(books) as session:
            task.once(grant, session)
            getattr(session, end)()
        task.sleep(0)

    task_id = remote.send("code", {}).task_id
    Worker(remote, handler, queues=["code"]).run(drain=True)
    assert is_flagged(queue.task(task_id)) == (end == "close")


@pytest.mark.parametrize("ids", [[], [1]], ids=["no match", "match"])
def test_11_37_an_update_with_returning_counts_unless_it_is_known_to_match_nothing(queue, engine, books, ids):
    database = books if engine.name == "sqlite" else engine
    Credit.metadata.create_all(database)

    def change(session):
        grant(session)
        session.commit()
        update = sa.update(Credit).where(Credit.id.in_(ids)).values(cents=7)
        assert session.scalars(update.returning(Credit.id)).all() == ids

    def handler(_, task):
        with orm.Session(database) as session:
            task.once(change, session)
        task.sleep(1)

    assert is_flagged_after(queue, handler) == (bool(ids) or engine.name == "sqlite")


def test_11_37_a_retry_repeats_even_a_named_cleanup_whose_changes_were_lost(queue, books):
    failures = [Permanent()]

    def ship(_):
        if failures:
            raise failures.pop()

    def handler(_, task, *, commits=False):
        try:
            task.call("ship", {})
        finally:
            with orm.Session(books) as session:
                task.named("credit").once(grant, session)
                if commits:
                    session.commit()

    task = run_request(queue, app_of(default=handler, ship=ship), queue.send("default", {}).task_id)
    mended = app_of(default=lambda _, task: handler(_, task, commits=True), ship=ship)
    assert not is_flagged(run_request(queue, mended, queue.retry(task.task_id, despite_cleanup=True).task_id))
    with orm.Session(books) as session:
        assert session.query(Credit).count() == 2


DIES = """
import os, sqlalchemy as sa, sqlalchemy.orm

def handler(payload, task):
    with sa.orm.Session(sa.create_engine(payload["url"])) as session:
        task.once(lambda: session.execute(sa.text("delete from credits")).rowcount)
        if session.in_transaction():
            getattr(session, payload["end"])()
            os._exit(9)
"""


@pytest.mark.slow
@pytest.mark.parametrize("end", ["flush", "commit"])
def test_11_37_a_crash_keeps_the_mark_even_after_the_commit(queue, books, command, end):
    (command.folder / "dies.py").write_text(DIES)
    (task_id,) = command.send(line("a", payload={"url": str(books.url), "end": end}))
    ran = command.run("work", "--handler", "dies:handler", "--as", "firm", "--drain")
    assert ran.code == 1, ran.err
    assert is_flagged(queue.task(task_id))


@only_sqlite
def test_11_37_a_refused_commit_keeps_the_mark(queue, books):
    def handler(_, task):
        answer = "booked"
        with orm.Session(books) as session:
            task.once(lambda: session.add(Credit(id=1)))
            try:
                session.commit()
            except sa.exc.IntegrityError:
                session.rollback()
                answer = "taken"
        task.sleep(1)
        return answer

    assert is_flagged_after(queue, handler)


@only_sqlite
def test_11_37_loading_an_attribute_of_a_changed_row_is_no_change(queue, books):
    def handler(_, task):
        with orm.Session(books, autoflush=False) as session:
            credit = session.get(Credit, 1)
            session.expire(credit)
            credit.cents = 2
            task.once(lambda: credit.id)
        task.sleep(1)

    assert not is_flagged_after(queue, handler)


@only_sqlite
def test_11_37_assigning_the_value_that_a_row_has_is_no_change(queue, books):
    def handler(_, task):
        with orm.Session(books) as session:
            task.once(lambda: session.merge(Credit(id=1, cents=1)).id)
        task.sleep(1)

    assert not is_flagged_after(queue, handler)
