"""A worker leaves the rest of its process alone (clause 4.13)."""

import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import Session

from recovery import handlers
from tests.plugins.databases import only_sqlite
from tests.worker.sessions.shop import Point, plain
from tests.worker.sessions.shop import shop as shop

HOST = """
import sys, recovery, sqlalchemy as sa
from recovery.worker import Worker
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, sessionmaker

class Base(DeclarativeBase): ...
class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    points: Mapped[int] = mapped_column(default=0)
    tags = mapped_column(sa.JSON, default=list)

engine = sa.create_engine(sys.argv[1].replace("postgresql:", "postgresql+psycopg:"))
Session = sessionmaker(engine)
app = recovery.App(session=Session, principal="shop")
Base.metadata.create_all(engine)

@app.task(session=True)
def reward(session):
    session.get_one(Order, 1).points += 1

with Session.begin() as session:
    session.add_all(Order() for _ in range(50))
    task_id = reward.on(session).send().task_id

def core():
    with engine.connect() as connection:
        connection.exec_driver_sql("SELECT 1").all()
def one_row():
    with Session() as session:
        session.get(Order, 1)
def many_rows():
    with Session() as session:
        session.scalars(sa.select(Order)).all()
def write():
    with Session.begin() as session:
        session.get(Order, 1).points += 1

def count_calls(request):
    for _ in range(10):
        request()
    calls = []
    sys.setprofile(lambda _frame, event, _argument: event == "call" and calls.append(None))
    request()
    sys.setprofile(None)
    return len(calls)

requests = (core, one_row, many_rows, write)
before = list(map(count_calls, requests))
Worker(app.get_queue(), app).run(drain=True)
assert app.get_queue().task(task_id).state == "done"
print(*(count_calls(request) / count for request, count in zip(requests, before)))
"""


@pytest.mark.slow
def test_4_13_a_query_outside_a_task_makes_hardly_any_more_calls(open_queue, database_url):
    open_queue()
    ran = subprocess.run([sys.executable, "-c", HOST, database_url], capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stderr
    assert max(map(float, ran.stdout.split())) <= 1.06, ran.stdout


@plain
def test_4_13_nothing_listens_to_statements(shop):
    """Not even inside a task: `do_orm_execute` breaks `yield_per` in some releases of SQLAlchemy."""

    def listeners(session):
        connection = session.connection()
        events = (connection.dispatch.before_cursor_execute, connection.dispatch.after_cursor_execute)
        return [*session.dispatch.do_orm_execute, *events[0], *events[1], *connection.dispatch.commit]

    @shop.task()
    def look(session):
        with Session(shop.engine) as helper:
            helper.get(Point, 1)
            return len(listeners(session) + listeners(helper))

    assert shop.run(look.message()).result == 0
    assert not sa.create_engine("sqlite://").dispatch.before_cursor_execute


@plain
@only_sqlite
def test_4_13_a_pools_thread_is_started_without_the_tasks_context(shop, monkeypatch):
    """Since Python 3.14, the thread may inherit that context, and would keep it for the jobs of later tasks."""
    claims = []
    start = threading.Thread.start

    def record_and_start(thread):
        if thread.name.startswith("shared"):
            claims.append(handlers.current_claim())
        start(thread)

    monkeypatch.setattr(threading.Thread, "start", record_and_start)
    with ThreadPoolExecutor(1, "shared") as pool:
        charge = shop.app.task(lambda: pool.submit(handlers.report_cost, 1).result(), name="charge")
        assert [shop.run(charge.message()).cost_usd for _ in range(2)] == [1, 1]
    assert claims == [None]
