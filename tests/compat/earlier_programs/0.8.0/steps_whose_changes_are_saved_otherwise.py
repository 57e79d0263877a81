"""A step leaves a change in a session, and the handler saves its value in another way, after a wait or an error."""

import os
from concurrent.futures import ThreadPoolExecutor

import sqlalchemy as sa
from sqlalchemy import orm

import recovery
from recovery.worker import Worker


class Order(orm.declarative_base()):
    __tablename__ = "orders"
    id = sa.Column(sa.Integer, primary_key=True)
    cents = sa.Column(sa.Integer, default=0)


recovery.migrate()
engine = sa.create_engine(os.environ["RECOVERY_URL"])
Order.metadata.create_all(engine)
Session = orm.sessionmaker(engine)
app = recovery.App(principal="shop")
errors = [recovery.Retry(0)]


def set_price(order):
    order.cents = 7
    return order.cents


@app.task
def save(order_id, cents):
    with Session.begin() as session:
        session.get(Order, order_id).cents = cents


@app.task(steps=True)
def reprice(task):
    with Session() as session:
        previews = [task.once(set_price, order) for order in session.query(Order).order_by(Order.id).limit(4).all()]
    task.call(save.message(1, previews[0]))
    task.once(lambda: save(2, previews[1]))
    with ThreadPoolExecutor() as pool:
        pool.submit(save, 3, previews[2]).result()
    with engine.begin() as connection:
        connection.execute(sa.update(Order).where(Order.id * 2 == 8).values(cents=previews[3]))
    with Session.begin() as session:
        order = session.get(Order, 5)
        order.cents = task.once(set_price, order)
        if errors:
            raise errors.pop()
    with Session() as session:
        task.once(lambda: session.add(Order(id=1)))
        try:
            session.commit()
        except sa.exc.IntegrityError:
            session.rollback()
        task.sleep(0)
        return session.scalars(sa.select(Order.cents)).all()


with Session.begin() as first_session:
    first_session.add_all(Order(id=number) for number in range(1, 6))
queue = recovery.Queue.open(principal="shop")
task_id = queue.send(reprice.message()).task_id
Worker(queue, app).run(drain=True)
assert queue.task(task_id).result == [7] * 5, queue.task(task_id).reason
