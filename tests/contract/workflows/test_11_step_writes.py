"""What a step leaves uncommitted in a session is not lost in silence (clause 11.37)."""

import asyncio
import threading
from contextlib import contextmanager, suppress

import pytest
import sqlalchemy as sa
from sqlalchemy import orm

from recovery import App, Later, Permanent
from recovery.handlers import Stopped
from recovery.testing import run_claimable, run_request
from recovery.worker import Worker
from tests.http.conftest import api, remote, token  # noqa: F401 - fixtures
from tests.plugins.commands import line
from tests.plugins.databases import only_sqlite
from tests.plugins.steps import app_of
from tests.worker.test_session_sends import _no_earlier_warnings  # noqa: F401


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


def is_lost(task):
    assert task.state == "done" or (task.fence, "A plain retry would skip it" in task.reason) == (1, True), task.reason
    return task.state == "failed"


CHANGES = {
    "add": grant,
    "flush": lambda session: (grant(session), session.flush()),
    "assign": lambda session: setattr(session.get(Credit, 1), "cents", 7),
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
def test_11_37_only_the_steps_own_changes_count(queue, books, caplog, name):
    def handler(_, task):
        with orm.Session(books) as session:
            session.get(Credit, 1).cents = 2
            grant(session)
            task.once(lambda: bool((CHANGES | HARMLESS)[name](session)))
            grant(session)
            task.sleep(1)

    assert is_lost(finished(queue, handler)) == caplog.text.count("left uncommitted changes") == (name in CHANGES)


@pytest.mark.slow
@pytest.mark.parametrize("slots", [1, 2])
@pytest.mark.parametrize("error", [ValueError, Permanent, Later(5), Stopped], ids=["error", "final", "later", "stop"])
def test_11_37_any_end_without_a_result_fails_the_task_and_names_the_step(queue, books, slots, error):
    def handler(_, task):
        with orm.Session(books) as session, session.begin():
            task.once(grant, session)
            worker.stop()
            raise error

    task_id = queue.send("default", {}).task_id
    worker = Worker(queue, handler, slots=slots)
    worker.run()
    assert is_lost(queue.task(task_id))
    assert "step 1, once(grant)" in queue.task(task_id).reason


@only_sqlite
@pytest.mark.parametrize("end", ["commit", "rollback", "close", "rollback after an error"])
def test_11_37_the_handler_may_commit_or_roll_back_on_purpose(queue, books, end):
    def handler(_, task):
        with orm.Session(books) as session:
            task.once(grant, session)
            try:
                getattr(session, end)()
            except AttributeError:
                session.rollback()
            session.commit()
        task.sleep(1)

    assert is_lost(finished(queue, handler)) == (end not in ("commit", "rollback"))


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
                    raise
                await session.rollback()
        await task.sleep(1)

    assert is_lost(finished(queue, handler)) == (end in ("except", "raise"))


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

    reason = finished(open_queue(principal="firm", busy_seconds=120), handler).reason
    assert ("Commit inside the step" in reason, "plain retry" in reason) == (True, engine.name != "sqlite")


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

    assert is_lost(run_request(queue, app, queue.send("default", {}).task_id))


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

    assert is_lost(finished(queue, handler))


@pytest.mark.slow
def test_11_37_with_a_token(queue, remote, books):  # noqa: F811
    def handler(_, task):
        with orm.Session(books) as session:
            task.once(grant, session)
            task.sleep(1)

    task_id = queue.send("code", {}).task_id
    run_claimable(remote, handler, queues=["code"])
    assert is_lost(queue.task(task_id))


@pytest.mark.parametrize("end", ["no match", "match", "connection", "text", "unflushed"])
def test_11_37_returning_and_commits_that_bypass_the_session(queue, engine, books, end):
    database = books if engine.name == "sqlite" else engine
    Credit.metadata.create_all(database)

    def change(session):
        grant(session)
        session.commit()
        ids = [] if end == "no match" else [1]
        update = sa.update(Credit).where(Credit.id.in_(ids)).values(cents=7)
        assert session.scalars(update.returning(Credit.id)).all() == ids
        if end == "unflushed":
            grant(session)
        if end == "text":
            session.execute(sa.text("commit"))
        elif "match" not in end:
            session.connection().commit()

    def handler(_, task):
        with orm.Session(database) as session:
            task.once(change, session)
        task.sleep(1)

    assert is_lost(finished(queue, handler)) == (end in ("match", "unflushed"))


@pytest.mark.parametrize("depth", [0, 1, 2])
def test_11_37_nothing_advises_a_plain_retry(queue, books, depth):
    def handler(payload, task):
        if (level := payload.get("level", 0)) < depth:
            task.call("default", {"level": level + 1})
        with orm.Session(books) as session:
            task.once(grant, session)
        task.sleep(1)

    task_id = finished(queue, handler).task_id
    assert str(queue.retry_warnings([task_id])).count("not committed") == 1
    assert "not committed" not in str(queue.retry_warnings([task_id], from_start=True))
    assert [group.retry_command for group in queue.overview().attention[-1].groups] == [None]
    assert queue.explain(task_id).next.endswith(f"{task_id[:12]} --from-start")
    assert "\\n" not in str(queue.explain(task_id))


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
def test_11_37_the_pool_knows_the_step_of_a_dead_process(queue, books, command, end):
    (command.folder / "dies.py").write_text(DIES)
    (task_id,) = command.send(line("a", payload={"url": str(books.url), "end": end}))
    ran = command.run("work", "--handler", "dies:handler", "--as", "firm", "--drain")
    assert ran.code == (end == "flush"), ran.err
    assert is_lost(queue.task(task_id)) == bool(queue.retry_warnings([task_id])) == (end == "flush")


@only_sqlite
@pytest.mark.parametrize("way", ["session", "connection", "text", "read", "other value", "own session", "flush"])
def test_11_37_an_attribute_counts_unless_the_step_has_saved_its_value_elsewhere(queue, books, caplog, way):
    statements = {
        "read": sa.select(Credit),
        "text": sa.text(f"update {Credit.__tablename__} set cents = 7 where id = 1"),
        "other value": sa.update(Credit).filter_by(id=1).values(cents=6),
        "own session": sa.update(Credit).where(Credit.id == 2).values(cents=7),
    }

    def save(session):
        credit = session.get(Credit, 1)
        with orm.Session(books) if way == "session" else books.connect() as other:
            writer = session if way == "own session" else other
            writer.execute(statements.get(way, sa.update(Credit).filter_by(id=1).values(cents=7)))
            writer.commit()
        credit.cents = 7
        if way == "flush":
            session.flush()

    def handler(_, task):
        with orm.Session(books) as session:
            task.once(save, session)
        task.sleep(1)

    is_saved = way in ("session", "connection", "text")
    assert is_lost(finished(queue, handler)) != is_saved
    assert ("left uncommitted changes" in caplog.text) != is_saved


@only_sqlite
def test_11_37_a_refused_commit_does_not_succeed_in_the_replay(queue, books):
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

    assert is_lost(finished(queue, handler))


@only_sqlite
@pytest.mark.parametrize("way", ["other row", "next step", "merge", "add", "increment", "no commit"])
def test_11_37_another_session_may_commit_an_attribute_later(queue, books, way):
    def save(credit):
        with orm.Session(books) as other:
            if way in ("increment", "other row"):
                row = sa.update(Credit).filter_by(id=1 if way == "increment" else 2)
                other.execute(row.values(cents=Credit.cents + 3 + 4))
            else:
                other.add(credit) if way == "add" else other.merge(credit)
            other.flush() if way == "no commit" else other.commit()

    def handler(_, task):
        with orm.Session(books) as session:
            credit = session.get(Credit, 1)
            task.once(lambda: setattr(credit, "cents", 7))
        task.once(lambda: save(credit)) if way == "next step" else save(credit)
        task.sleep(1)

    assert is_lost(finished(queue, handler)) == (way in ("no commit", "other row"))


@only_sqlite
@pytest.mark.parametrize("saved_cents", [7, 8])
def test_11_37_of_two_values_of_an_attribute_the_later_one_must_be_saved(queue, books, saved_cents):
    def handler(_, task):
        with orm.Session(books) as session:
            credit = session.get(Credit, 1)
            task.once(lambda: setattr(credit, "cents", 7))
            task.once(lambda: setattr(credit, "cents", 8))
        with books.begin() as connection:
            connection.execute(sa.update(Credit).filter_by(id=1).values(cents=saved_cents))
        task.sleep(1)

    assert finished(queue, handler).state == ("failed" if saved_cents == 7 else "done")
