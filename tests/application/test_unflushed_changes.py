"""A send with a key locks the caller's changed rows first, as a running task does (clause 9.4)."""

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from recovery import InboxRepository, Message
from tests.plugins.databases import only_postgresql

pytestmark = only_postgresql


class Base(DeclarativeBase):
    pass


class Account(Base):
    __tablename__ = "accounts"
    region: Mapped[str] = mapped_column(primary_key=True)
    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str]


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


def test_9_4_a_row_that_cannot_be_locked_does_not_stop_the_send(shop, session):
    session.get_one(Account, ("eu", 1)).name = "bob"
    session.execute(sa.text("ALTER TABLE accounts RENAME TO stored"))
    session.execute(sa.text("CREATE VIEW accounts AS SELECT DISTINCT * FROM stored"))
    assert shop.on(session).task(shop.on(session).send("default", {}, key="7").task_id)
