"""Clause 9.4 under zope.sqlalchemy, which Pyramid uses: it rolls a session back unless it has seen an ORM write."""

import pytest
import sqlalchemy as sa
import transaction
import zope.sqlalchemy
from sqlalchemy.orm import (
    DeclarativeBase,
    Mapped,
    Session,
    mapped_column,
    scoped_session,
    sessionmaker,
    with_loader_criteria,
)

from recovery import InboxRepository, ReceiptRepository
from tests.plugins.queues import AUTH, envelope


@pytest.fixture
def manager():
    return transaction.TransactionManager(explicit=True)


@pytest.fixture(params=["factory", "scoped", "instance"])
def session(request, engine, manager):
    """A session that the manager commits, registered in each of the usual ways."""
    made = {"factory": sessionmaker, "scoped": lambda bind: scoped_session(sessionmaker(bind)), "instance": Session}
    target = made[request.param](engine)
    zope.sqlalchemy.register(target, transaction_manager=manager)
    return target() if request.param == "factory" else target


def test_9_4_the_manager_commits_what_only_the_queue_has_written(queue, receiver, session, manager):
    """That holds for `on` and for the repositories, also after a savepoint of the manager was rolled back."""
    with manager:
        task_id = queue.on(session).receive(envelope("a"), AUTH).task_id
    claim = queue.claim("w")
    with manager:
        queue.on(session).finish(claim, 5)
    with manager:
        inside = InboxRepository(session, queue.settings)
        nested = session.begin_nested()
        inside.receive(envelope("undone"), AUTH)
        nested.rollback()
        inside.receive(envelope("b"), AUTH)
    delivery = queue.claim_reply("d")
    with manager:
        ReceiptRepository(session).accept(delivery.reply_id, delivery.payload)
    assert (queue.task(task_id).result, receiver.seen(delivery.reply_id)) == (5, True)
    assert [task.message_id for task in queue.tasks()] == ["b", "a"]


def test_9_4_the_manager_rolls_back_an_abort_and_a_mere_read(queue, engine, session, manager):
    manager.begin()
    queue.on(session).receive(envelope(), AUTH)
    manager.abort()
    commits = []
    sa.event.listen(engine, "commit", commits.append)
    with manager:
        assert queue.on(session).tasks() == []
    assert commits == []


def test_9_4_a_listener_of_the_session_costs_no_statement_and_no_flush(queue, engine):
    """It sees an ORM write, which it may change as it does the application's own."""
    statements, writes = [], []
    sa.event.listen(engine, "before_cursor_execute", lambda *arguments: statements.append(arguments[2]))

    class Base(DeclarativeBase):
        pass

    class Note(Base):
        __tablename__ = "never_created"
        id: Mapped[int] = mapped_column(primary_key=True)

    def restrict(state):
        writes.append(state.is_orm_statement and state.is_update)
        state.statement = state.statement.options(with_loader_criteria(Note, Note.id > 0))

    def count_statements(session):
        with session:
            session.add(Note(id=1))
            inside = queue.on(session)
            inside.receive(envelope("first"), AUTH)  # It reads the backlog limits.
            statements.clear()
            inside.receive(envelope(), AUTH)
            count = len(statements)
            session.expunge_all()
            assert session.scalar(sa.select(1)) == 1
            return count

    watched = Session(engine)
    sa.event.listen(watched, "do_orm_execute", restrict)
    assert count_statements(watched) == count_statements(Session(engine))
    assert writes == [True, True, False]
