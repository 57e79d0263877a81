"""The worker warns when a function with a session may lose an update (clauses 4.26 and 9.4)."""

from dataclasses import dataclass

import pytest
import sqlalchemy as sa

from recovery import App, InvalidEnvelope, Misconfigured, prepare_engine
from recovery.storage.log import warn_once
from tests.plugins.databases import only_sqlite
from tests.worker.sessions.shop import Point, plain
from tests.worker.sessions.shop import shop as shop

sqlmodel = pytest.importorskip("sqlmodel")


@pytest.fixture(autouse=True)
def forget_warnings():
    warn_once.cache_clear()


def test_9_4_a_lock_that_sqlite_ignores_causes_one_warning(shop, backend, caplog):
    @shop.task()
    def reward(session):
        session.get(Point, 1, with_for_update=True)

    assert [shop.run(reward.message()).state for _ in range(2)] == ["done", "done"]
    assert caplog.text.count("prepare_engine(engine, for_update=True)") == (backend == "sqlite")


@plain
@only_sqlite
@pytest.mark.parametrize("lock", ["option", "write", "send", "listener"])
def test_9_4_a_session_with_the_write_lock_causes_no_warning(shop, caplog, lock):
    engine = prepare_engine(sa.create_engine(shop.engine.url, poolclass=sa.NullPool), for_update=lock == "option")
    if lock == "listener":
        sa.event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN IMMEDIATE"))
    shop.app.session.configure(bind=engine)

    @shop.task()
    def reward(session):
        if lock == "write":
            session.execute(sa.delete(Point))
        if lock == "send":
            shop.queue.on(session).send("mail", {}, key="7")
        session.get(Point, 1, with_for_update=True)

    assert shop.run(reward.message()).state == "done"
    assert not caplog.text


class Bill(sqlmodel.SQLModel, table=True):
    id: int = sqlmodel.Field(primary_key=True)
    state: str = "new"


@plain
@pytest.mark.parametrize(
    ("actions", "warnings"),
    [
        ("", 0),
        ("change", 1),
        ("change merge", 0),
        ("merge change", 1),
        ("change add", 0),
        ("add flush expunge change", 0),
    ],
)
def test_4_26_a_change_to_a_copy_of_a_row_causes_one_warning(shop, caplog, actions, warnings):
    Bill.__table__.create(shop.engine)

    @shop.task()
    def confirm(session, bills: list[Bill]):
        for action in actions.split():
            if action == "change":
                bills[0].state = "confirmed"
            elif action == "flush":
                session.flush()
            else:
                getattr(session, action)(bills[0])

    assert [shop.run(confirm.message([Bill(id=number)])).state for number in (1, 2)] == ["done", "done"]
    assert caplog.text.count("class Bill") == caplog.text.count("Pass the id") == warnings


@pytest.mark.parametrize(("annotation", "row"), [(Point, Point()), (int, Point()), (object, [Point()]), (int, Bill())])
def test_4_20_the_refusal_of_a_row_says_to_pass_its_id(annotation, row):
    @App().task
    def confirm(order: annotation):
        pass

    with pytest.raises((InvalidEnvelope, Misconfigured), match="Pass the id"):
        confirm.message(row)


@dataclass
class Event:
    values: dict

    def __getattr__(self, name):
        return vars(self).get("values", {}).get(name)


@plain
def test_4_26_an_argument_that_has_every_attribute_is_no_row(shop):
    @shop.task()
    def handle(session, event: Event):
        return event.kind

    assert shop.run(handle.message(Event({"kind": "paid"}))).result == "paid"
