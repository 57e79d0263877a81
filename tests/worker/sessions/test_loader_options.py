"""`get` applies its loader options to an object that the session has kept from an ended transaction (clause 4.26)."""

from contextvars import Context

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import (
    DeclarativeBase,
    Mapped,
    joinedload,
    lazyload,
    load_only,
    mapped_column,
    query_expression,
    raiseload,
    relationship,
    scoped_session,
    selectinload,
    sessionmaker,
    with_expression,
    with_loader_criteria,
)

from recovery.testing import run_claimable
from tests.worker.sessions.shop import plain
from tests.worker.sessions.shop import shop as shop


class Base(DeclarativeBase):
    pass


class Customer(Base):
    __tablename__ = "customers"
    id: Mapped[int] = mapped_column(primary_key=True)
    stock: Mapped[int] = mapped_column(default=0)


class Tag(Base):
    __tablename__ = "tags"
    name: Mapped[str] = mapped_column(primary_key=True)
    price: Mapped[int] = mapped_column(sa.ForeignKey("lines.price"))
    line: Mapped["Line"] = relationship(back_populates="tags")


class Line(Base):
    __tablename__ = "lines"
    price: Mapped[int] = mapped_column(primary_key=True)
    order_id: Mapped[int] = mapped_column(sa.ForeignKey("orders.id"))
    stock: Mapped[int] = mapped_column(default=0)
    tags: Mapped[list[Tag]] = relationship(back_populates="line", order_by=Tag.name)


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    state: Mapped[str] = mapped_column(default="new")
    rank: Mapped[int] = query_expression()
    lines: Mapped[list[Line]] = relationship(order_by=Line.price)
    customer_id: Mapped[int] = mapped_column(sa.ForeignKey("customers.id"))
    customer: Mapped[Customer] = relationship()


CHEAP = {
    "selectinload": selectinload(Order.lines.and_(Line.price < 50)),
    "joinedload": joinedload(Order.lines.and_(Line.price < 50)),
    "lazyload": lazyload(Order.lines.and_(Line.price < 50)),
    "criteria": with_loader_criteria(Line, Line.price < 50),
}
EARLIER = {
    "none": [],
    "all lines": [selectinload(Order.lines)],
    "other lines": [selectinload(Order.lines.and_(Line.price > 50))],
    "other criteria": [with_loader_criteria(Line, Line.price > 50)],
}


@pytest.fixture(autouse=True)
def _order(shop):
    Base.metadata.create_all(shop.engine)
    with sessionmaker(shop.engine).begin() as session:
        session.add(Order(id=1, customer=Customer(), lines=[Line(price=price) for price in (10, 20, 90)]))


def prices(order):
    return [line.price for line in order.lines]


@plain
@pytest.mark.parametrize("earlier", EARLIER)
def test_4_26_get_after_a_close_applies_its_options_and_not_earlier_ones(shop, earlier):
    @shop.task()
    def refund(session, option):
        order = session.get(Order, 1, options=EARLIER[earlier])
        session.close()
        assert session.get(Order, 1, options=[CHEAP[option]]) is order
        return prices(order)

    assert {option: shop.run(refund.message(option)).result for option in CHEAP} == {key: [10, 20] for key in CHEAP}


def test_4_26_get_after_a_close_loads_eagerly_so_that_a_coroutine_needs_no_lazy_load(shop):
    @shop.task()
    def total(session):
        order = session.get(Order, 1)
        session.close()
        session.get_one(Order, 1, options=[selectinload(Order.lines)])
        return len(vars(order)["lines"])

    assert shop.run(total.message()).result == 3


@plain
@pytest.mark.filterwarnings("ignore::sqlalchemy.exc.LegacyAPIWarning")
@pytest.mark.parametrize("case", ["changed", "changed without autoflush", "locked", "legacy query"])
def test_4_26_the_options_apply_to_a_changed_or_locked_row_and_in_a_legacy_query(shop, case):
    @shop.task()
    def refund(session, option):
        order = session.get(Order, 1)
        session.close()
        session.autoflush = case != "changed without autoflush"
        if case.startswith("changed"):
            order.state = option
        if case == "legacy query":
            session.query(Order).options(CHEAP[option]).get(1)
        else:
            session.get(Order, 1, options=[CHEAP[option]], with_for_update={"of": Order} if case == "locked" else None)
        return [prices(order), order.state]

    for option in CHEAP:
        assert shop.run(refund.message(option)).result == [[10, 20], option if case.startswith("changed") else "new"]


@plain
def test_4_26_the_options_that_a_listener_adds_still_apply(shop):
    @sa.event.listens_for(shop.app.session, "do_orm_execute")
    def hide_a_line(execution):
        if execution.is_select and not (execution.is_relationship_load or execution.is_column_load):
            execution.statement = execution.statement.options(with_loader_criteria(Line, Line.price != 10))

    @shop.task()
    def refund(session):
        order = session.get(Order, 1)
        session.close()
        session.get(Order, 1, options=[CHEAP["criteria"]])
        return prices(order)

    assert shop.run(refund.message()).result == [20]


@plain
def test_4_26_a_second_get_sends_no_query_and_a_deleted_row_is_not_found(shop):
    @shop.task()
    def refund(session):
        order = session.get(Order, 1, options=[selectinload(Order.lines)])
        line = order.lines[0]
        session.close()
        with shop.engine.begin() as connection:
            connection.execute(sa.delete(Line).filter_by(price=line.price))
        assert session.get(Line, 10, options=[lazyload("*")]) is None
        session.get(Order, 1, options=[CHEAP["selectinload"]])
        queries = []
        sa.event.listen(session, "do_orm_execute", queries.append)
        return [prices(session.get(Order, 1, options=[CHEAP["selectinload"]])), len(queries)]

    assert shop.run(refund.message()).result == [[20], 0]


@plain
def test_4_25_get_applies_its_options_to_a_row_that_a_helper_has_cached(shop):
    db = scoped_session(sessionmaker(shop.engine), scopefunc=lambda: None)
    cache = []
    remember = shop.app.task(lambda: cache.append(db.get(Order, 1)), name="remember")
    refund = shop.app.task(lambda: prices(db.get(Order, 1, options=[CHEAP["selectinload"]])), name="refund")
    shop.queue.send(remember.message())
    task_id = shop.queue.send(refund.message()).task_id
    run_claimable(shop.queue, shop.app)
    db.remove()
    assert shop.queue.task(task_id).result == [10, 20]


@plain
@pytest.mark.parametrize("read", ["get", "lock", "query"])
def test_4_26_the_filter_of_a_get_lasts_until_the_row_is_read_afresh_again(shop, read):
    @shop.task()
    def refund(session, option):
        order = session.get(Order, 1)
        session.close()
        session.get(Order, 1, options=[CHEAP[option]])
        session.close()
        filtered = prices(order)
        if read == "query":
            session.scalars(sa.select(Order)).one()
        else:
            session.get(Order, 1, with_for_update=read == "lock" or None)
        return [filtered, prices(order)]

    for option in CHEAP:
        assert shop.run(refund.message(option)).result == [[10, 20], [10, 20, 90]]


@plain
@pytest.mark.parametrize("commits", [False, True])
@pytest.mark.parametrize("read", ["get", "cache"])
def test_4_25_the_filter_of_a_get_does_not_reach_the_next_task_through_a_cached_row(shop, read, commits):
    db = scoped_session(sessionmaker(shop.engine), scopefunc=lambda: None)
    cache = []
    remember = shop.app.task(lambda: cache.append(db.get(Order, 1)), name="remember")
    total = shop.app.task(lambda: prices(db.get(Order, 1) if read == "get" else cache[0]), name="total")

    @shop.app.task
    def refund(option):
        cheap = prices(db.get(Order, 1, options=[CHEAP[option]]))
        if commits:
            db.commit()
        return cheap

    shop.queue.send(remember.message())
    acks = [shop.queue.send(message) for option in CHEAP for message in (refund.message(option), total.message())]
    run_claimable(shop.queue, shop.app)
    db.remove()
    assert [shop.queue.task(ack.task_id).result for ack in acks] == [[10, 20], [10, 20, 90]] * len(CHEAP)


@plain
@pytest.mark.parametrize("option", [selectinload(Order.lines), raiseload("*")], ids=["eager", "raiseload"])
@pytest.mark.parametrize("is_loaded", [True, False])
def test_4_25_a_get_without_a_filter_leaves_a_cached_row_readable(shop, option, is_loaded):
    """What was loaded stays so, because a coroutine cannot load it again."""
    db = scoped_session(sessionmaker(shop.engine), scopefunc=lambda: None)
    cache = []
    eagerly = [selectinload(Order.lines)] if is_loaded else []
    remember = shop.app.task(lambda: cache.append(db.get(Order, 1, options=eagerly)), name="remember")
    look = shop.app.task(lambda: db.get(Order, 1, options=[option]).id, name="look")
    total = shop.app.task(lambda: len(vars(cache[0])["lines"] if is_loaded else cache[0].lines), name="total")
    acks = [shop.queue.send(function.message()) for function in (remember, look, total)]
    run_claimable(shop.queue, shop.app)
    db.remove()
    assert shop.queue.task(acks[-1].task_id).result == 3


@plain
def test_4_26_get_with_options_reads_a_row_that_had_a_query_expression(shop):
    @shop.task()
    def total(session):
        order = session.get(Order, 1, options=[with_expression(Order.rank, Order.id + 1)])
        session.close()
        assert session.get(Order, 1, options=[selectinload(Order.lines)]) is order
        return prices(order)

    assert shop.run(total.message()).result == [10, 20, 90]


@plain
def test_4_26_get_ignores_its_options_as_usual_once_the_row_has_been_loaded_again(shop):
    @shop.task()
    def total(session, option):
        order = session.get(Order, 1)
        session.close()
        order = session.get(Order, 1)
        session.get(Order, 1, options=[CHEAP[option]])
        return prices(order)

    for option in CHEAP:
        assert shop.run(total.message(option)).result == [10, 20, 90]


@plain
def test_4_26_a_narrow_get_leaves_readable_what_the_row_had(shop):
    @shop.task()
    def total(session):
        order = session.get(Order, 1, options=[selectinload(Order.lines)])
        session.close()
        with shop.engine.begin() as connection:
            connection.execute(sa.update(Order).values(state="paid"))
        session.get(Order, 1, options=[load_only(Order.id, raiseload=True), raiseload("*")])
        return [vars(order)["state"], len(vars(order)["lines"])]  # A coroutine can read only what is loaded.

    assert shop.run(total.message()).result == ["paid", 3]


def related_row(order, name):
    return order.lines[0] if name == "lines" else order.customer


def restock(shop):
    """Set the stock of all related rows to 50, as another process would."""

    def update():
        with shop.engine.begin() as connection:
            connection.execute(sa.update(Line).values(stock=50))
            connection.execute(sa.update(Customer).values(stock=50))

    Context().run(update)


@pytest.mark.parametrize("name", ["lines", "customer"])
@pytest.mark.parametrize("load", [joinedload, selectinload, raiseload])
def test_4_49_a_get_with_options_hides_no_conflict_on_a_related_row(shop, name, load):
    runs = []

    @shop.task()
    def sell(session):
        order = session.get(Order, 1)
        row = related_row(order, name)
        runs.append(stock := row.stock)
        session.close()
        restock(shop)
        session.get(Order, 1, options=[load(getattr(Order, name))])
        row.stock = stock - 1
        return row.stock

    assert (shop.run(sell.message()).result, runs) == (49, [0, 50])


@plain
@pytest.mark.parametrize("name", ["lines", "customer"])
@pytest.mark.parametrize("reason", ["joined before", "locked", "populate_existing", "not held", "later query"])
def test_4_26_a_related_row_is_still_read_afresh_where_it_would_be_without_the_options(shop, name, reason):
    @shop.task(max_attempts=1)
    def sell(session):
        options = [joinedload(getattr(Order, name))]
        order = session.get(Order, 1, options=options if reason == "joined before" else [])
        held = [related_row(order, name)]
        if reason == "not held":
            held.clear()
        session.close()
        restock(shop)
        lock = {"of": Order} if reason == "locked" else None
        session.get(Order, 1, options=options, with_for_update=lock, populate_existing=reason == "populate_existing")
        if reason == "later query":
            session.scalars(sa.select(type(held[0]))).all()
        row = related_row(order, name)
        row.stock -= 1
        return row.stock

    assert shop.run(sell.message()).result == 49


@plain
@pytest.mark.parametrize("earlier", [lazyload, joinedload, selectinload])
@pytest.mark.parametrize("load", [joinedload, selectinload])
def test_4_26_the_options_of_a_get_apply_to_the_collections_of_related_rows(shop, earlier, load):
    def add_line(price):
        with sessionmaker(shop.engine).begin() as session:
            session.add(Line(order_id=1, price=price, tags=[Tag(name=f"{letter}{price}") for letter in "abc"]))

    @shop.task()
    def label(session):
        order = session.get(Order, 1, options=[earlier(Order.lines).options(earlier(Line.tags))])
        tags = [tag for line in order.lines for tag in line.tags if tag.line is line]
        session.close()
        Context().run(add_line, 2)
        session.get(Order, 1, options=[load(Order.lines).options(load(Line.tags.and_(Tag.name >= "b")))])
        return [len(tags), [tag.name for line in order.lines for tag in vars(line)["tags"]]]

    add_line(1)
    assert shop.run(label.message()).result == [3, ["b1", "c1", "b2", "c2"]]
