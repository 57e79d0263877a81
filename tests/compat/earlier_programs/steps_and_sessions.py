"""Steps that leave changes in a session, without losing any, and a call that hides a harmless timeout."""

import os
from contextlib import suppress

import sqlalchemy as sa
from sqlalchemy import orm

import recovery
from recovery.worker import Worker


class Base(orm.DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"
    id: orm.Mapped[int] = orm.mapped_column(primary_key=True)
    cents: orm.Mapped[int] = orm.mapped_column(default=0)


recovery.migrate()
engine = sa.create_engine(os.environ["RECOVERY_URL"])
Base.metadata.create_all(engine)
Session = orm.sessionmaker(engine)
app = recovery.App(principal="shop")


def set_price(order):
    order.cents = 7
    return order.cents


def add_unless_there():
    with suppress(sa.exc.IntegrityError), Session.begin() as session:
        session.add(Order(id=1))


@app.handler("look-up")
def look_up(_payload):
    try:
        raise TimeoutError
    except TimeoutError:
        raise recovery.Permanent("The cache is down.") from None


@app.handler("orders")
def handle(_payload, task):
    with Session() as session:
        task.once(set_price, session.get(Order, 1))
        session.commit()
    task.once(add_unless_there)
    with Session() as session:
        session.get(Order, 4).cents = task.once(int, "7")
        with suppress(recovery.CallFailed):
            task.call("look-up", {}, max_attempts=1)
        session.commit()
    with Session() as session:
        task.once(set_price, session.get(Order, 2))  # A preview, after the last wait.
        session.rollback()
        task.once(lambda: session.add(Order(id=1)))
        try:
            session.commit()
        except sa.exc.IntegrityError:
            session.rollback()
        return session.scalars(sa.select(Order.cents).order_by(Order.id)).all()


with Session.begin() as first_session:
    first_session.add_all(Order(id=number) for number in range(1, 5))
queue = recovery.Queue.open(principal="shop")
task_id = queue.send("orders", {}).task_id
Worker(queue, app).run(drain=True)
assert queue.task(task_id).result == [7, 0, 0, 7], queue.task(task_id).reason
assert "outcome_unknown" not in {concern.kind for concern in queue.overview().attention}
