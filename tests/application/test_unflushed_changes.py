"""A send with a key also locks the caller's changed rows, and so cannot deadlock over them (clause 9.4)."""

from concurrent.futures import ThreadPoolExecutor

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from recovery import InboxRepository, Message
from recovery.testing import sent
from tests.plugins.commands import wait_for
from tests.plugins.databases import only_postgresql

pytestmark = only_postgresql


class Base(DeclarativeBase):
    pass


class Account(Base):
    __tablename__ = "accounts"
    region: Mapped[str] = mapped_column(primary_key=True)
    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str]
    email: Mapped[str | None] = mapped_column(unique=True)


class Loan(Account):
    __tablename__ = "loans"
    __table_args__ = (sa.ForeignKeyConstraint(["region", "id"], ["accounts.region", "accounts.id"]),)
    region: Mapped[str] = mapped_column(primary_key=True)
    id: Mapped[int] = mapped_column(primary_key=True)
    debt: Mapped[int]


@pytest.fixture
def shop(open_queue):
    return open_queue(principal="shop")


@pytest.fixture
def session(engine):
    Base.metadata.create_all(engine)
    with Session(engine, autoflush=False) as session:
        session.add_all(Loan(region="eu", id=number, name="ada", debt=0) for number in (1, 2, 3))
        session.commit()
        yield session


def unlocked_loans(engine):
    with engine.connect() as other:
        return other.exec_driver_sql("SELECT id FROM loans ORDER BY id FOR UPDATE SKIP LOCKED").scalars().all()


@pytest.mark.parametrize("key", [None, "7"])
def test_9_4_a_keyed_send_locks_changed_rows_without_a_flush(shop, session, engine, key):
    first, second, third = session.scalars(sa.select(Loan).order_by(Loan.id))
    session.add(Account())  # Like the next change, this is incomplete, so a flush would fail.
    first.debt = None
    third.debt = 0  # This is no change.
    shop.on(session).send("default", {}, key=key)
    assert unlocked_loans(engine) == ([2, 3] if key else [1, 2, 3])
    session.delete(second)
    InboxRepository(session, shop.settings).send_all([Message("default", {}, key=key)])
    assert unlocked_loans(engine) == ([3] if key else [1, 2, 3])
    assert (session.is_modified(first), len(session.new), len(session.deleted)) == (True, 1, 1)


def test_9_4_a_row_is_locked_against_foreign_keys_only_if_its_flush_will_be(shop, session, engine):
    first, second, third = session.scalars(sa.select(Loan).order_by(Loan.id))
    first.name = "bob"
    second.email = "bob@example.com"
    session.delete(third)
    shop.on(session).send("default", {}, key="7")
    with engine.connect() as other:
        assert other.exec_driver_sql("SELECT id FROM accounts FOR KEY SHARE SKIP LOCKED").scalars().all() == [1]


def test_9_4_a_row_that_cannot_be_locked_does_not_stop_the_send(shop, session):
    session.get_one(Account, ("eu", 1)).name = "bob"
    session.execute(sa.text("ALTER TABLE accounts RENAME TO stored"))
    session.execute(sa.text("CREATE VIEW accounts AS SELECT DISTINCT * FROM stored"))
    assert shop.on(session).task(shop.on(session).send("default", {}, key="7").task_id)


@pytest.mark.slow
def test_9_4_requests_may_send_before_or_after_their_change(shop, session, engine):
    def requests(sends_first):
        for _ in range(100):
            with Session(engine) as own, own.begin():
                loan = own.get_one(Loan, ("eu", 1))
                if sends_first:
                    shop.on(own).send("default", {}, key="7")
                loan.debt = Loan.debt + 1
                if not sends_first:
                    shop.on(own).send("default", {}, key="7")

    with ThreadPoolExecutor(2) as threads:
        list(threads.map(requests, [True, False]))
    assert (session.get_one(Loan, ("eu", 1)).debt, shop.count_tasks()) == (200, 200)


def test_9_4_a_keyed_send_waits_for_a_changed_row_without_holding_the_key(shop, session, engine):
    waiting = "SELECT count(*) FROM pg_locks WHERE NOT granted AND :own = ANY(pg_blocking_pids(pid))"
    with engine.connect() as task, ThreadPoolExecutor(1) as thread:
        task.exec_driver_sql("UPDATE loans SET debt = 5 WHERE id = 1")
        own = task.scalar(sa.text("SELECT pg_backend_pid()"))
        session.get_one(Loan, ("eu", 1)).debt = 7
        request = thread.submit(lambda: shop.on(session).send("default", {"by": "request"}, key="7"))
        wait_for(lambda: task.scalar(sa.text(waiting), {"own": own}))
        shop.on(task).send("default", {"by": "task"}, key="7")
        task.commit()
        request.result()
    session.commit()
    assert [task.payload["by"] for task in sent(shop)] == ["task", "request"]


@pytest.mark.slow
def test_9_4_a_keyed_send_does_not_deadlock_with_a_flush_of_several_tables(shop, session, engine):
    session.add(Account(region="us", id=1, name="bob"))
    session.commit()

    def requests(sends):
        for _ in range(100):
            with Session(engine) as own, own.begin():
                accounts = [own.get_one(Account, ("us", 1)), own.get_one(Loan, ("eu", 2))]
                for account in accounts:
                    account.name = Account.name + "!"
                if sends:
                    shop.on(own).send("default", {}, key="7")

    with ThreadPoolExecutor(2) as threads:
        list(threads.map(requests, [True, False]))
    assert session.get_one(Loan, ("eu", 2)).name.count("!") == 200
