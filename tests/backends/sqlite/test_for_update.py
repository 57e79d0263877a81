"""`with_for_update` takes the write lock on SQLite if the engine asks for that (clause 9.4)."""

import asyncio
import sqlite3
from contextlib import closing, nullcontext

import pytest
import sqlalchemy as sa
from sqlalchemy import orm
from sqlalchemy.ext.asyncio import AsyncSession

from recovery import Message, Misconfigured, Queue, open_async_engine, open_engine, prepare_engine
from tests.plugins.commands import wait_for
from tests.plugins.databases import only_sqlite


class Base(orm.DeclarativeBase):
    id: orm.Mapped[int] = orm.mapped_column(primary_key=True)


class Visit(Base):
    __tablename__ = "visits"
    customer_id: orm.Mapped[int] = orm.mapped_column(sa.ForeignKey("customers.id"))


class Customer(Base):
    __tablename__ = "customers"
    points: orm.Mapped[int] = orm.mapped_column(default=0)
    visits: orm.Mapped[list[Visit]] = orm.relationship()


LOCKING = sa.select(Customer).with_for_update(of=Customer)
QUERIES = {
    "core": lambda session: session.connection().execute(Customer.__table__.select().with_for_update()).all(),
    "get": lambda session: session.get(Customer, 1, with_for_update=True),
    "refresh": lambda session: session.refresh(session.get(Customer, 1), with_for_update=True),
    "query": lambda session: session.query(Customer).with_for_update(read=True).count(),
    "joined": lambda session: session.scalar(LOCKING.options(orm.joinedload(Customer.visits)).limit(1)),
    "selectin": lambda session: session.scalar(LOCKING.options(orm.selectinload(Customer.visits))),
    "alias": lambda session: session.scalar(sa.select(orm.aliased(Customer, LOCKING.cte()))),
    "from_statement": lambda session: session.scalar(sa.select(Customer).from_statement(LOCKING)),
    "lambda": lambda session: session.scalar(sa.lambda_stmt(lambda: sa.select(Customer).with_for_update())),
}


@pytest.fixture
def engine(queue, database_url):
    engine = open_engine(database_url)
    Base.metadata.create_all(engine)
    with engine.begin() as connection:
        connection.execute(sa.insert(Customer).values(id=1))
    yield engine
    engine.dispose()


def is_locked(engine):
    with closing(sqlite3.connect(engine.url.database, timeout=0)) as other:
        try:
            other.execute("BEGIN IMMEDIATE")
        except sqlite3.OperationalError:
            return True
    return False


def points(engine):
    with engine.connect() as connection:
        return connection.scalar(sa.select(Customer.points))


@only_sqlite
@pytest.mark.parametrize("name", QUERIES)
def test_9_4_a_query_for_update_locks_only_with_the_option(engine, name):
    """The statement is cached before the option is set, and a later call without the option leaves it on."""
    with orm.Session(engine) as session:
        QUERIES[name](session)
        assert not is_locked(engine)
    prepare_engine(engine, for_update=True)
    prepare_engine(engine)
    for is_nested in (False, True):
        with orm.Session(engine) as session, session.begin_nested() if is_nested else nullcontext():
            session.scalar(sa.select(Customer))
            assert not is_locked(engine)
            QUERIES[name](session)
            assert is_locked(engine)
        assert not is_locked(engine)


@only_sqlite
def test_9_4_a_lock_is_found_at_the_bottom_of_many_subqueries(engine):
    query = LOCKING
    for _ in range(25):
        inner = query.cte()
        query = sa.select(inner.c.id).select_from(inner.join(Visit, Visit.id == inner.c.id))
    with prepare_engine(engine, for_update=True).connect() as connection:
        connection.execute(query).all()
        assert is_locked(engine)


def test_9_4_a_query_for_update_locks_a_file_that_has_no_queue(tmp_path):
    engine = prepare_engine(sa.create_engine(f"sqlite:///{tmp_path}/own.db"), for_update=True)
    Base.metadata.create_all(engine)
    with engine.connect() as connection:
        connection.execute(LOCKING).all()
        assert is_locked(engine)
    with engine.connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
        connection.execute(LOCKING).all()
        assert not is_locked(engine)
    with pytest.raises(Misconfigured, match="for_update must be True or False"):
        prepare_engine(engine, for_update="no")
    engine.dispose()


def test_9_4_coroutines_that_lock_a_row_lose_no_update(engine, database_url):
    async def add_point(own_engine):
        async with AsyncSession(own_engine) as session, session.begin():
            (await session.get_one(Customer, 1, with_for_update=True)).points += 1

    async def add_points():
        own_engine = open_async_engine(database_url, for_update=True)
        await asyncio.gather(*(add_point(own_engine) for _ in range(10)))
        await own_engine.dispose()

    asyncio.run(add_points())
    assert points(engine) == 10


JOBS = """
import recovery, sqlalchemy as sa
from sqlalchemy.orm import sessionmaker

app = recovery.App(session=sessionmaker(recovery.open_engine({url!r}, for_update=True)))
customers = sa.table("customers", sa.column("points"))

@app.task(session=True, max_attempts=1)
def reward(session):
    points = session.scalar(customers.select().with_for_update())
    session.execute(customers.update().values(points=points + 1))
"""


@pytest.mark.slow
def test_9_4_slots_processes_and_requests_that_lock_a_row_lose_no_update(engine, database_url, command):
    prepare_engine(engine, for_update=True)
    queue = Queue(engine, principal="shop")
    (command.folder / "jobs.py").write_text(JOBS.format(url=database_url))
    worker = command.start("work", "--app", "jobs:app", "--slots", "4", "--concurrency", "2")
    wait_for(lambda: len(queue.workers()) == 2)
    for _ in range(100):
        with orm.Session(engine) as session, session.begin():
            session.get_one(Customer, 1, with_for_update=True).points += 1
            queue.on(session).send_all([Message("default", {"recovery:function": "reward"}) for _ in range(4)])
    wait_for(lambda: len(queue.tasks(state="done", limit=400)) == 400)
    worker.terminate()
    assert command.end(worker).code == 0
    assert points(engine) == 500
