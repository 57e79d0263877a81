"""A send with a key locks the caller's changed rows first, as a running task does (clause 9.4)."""

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import Session

from recovery import InboxRepository, Message
from recovery.storage.log import warn_once
from tests.plugins.databases import only_postgresql
from tests.worker.shop import Base, Point


@pytest.fixture
def shop(open_queue):
    return open_queue(principal="shop")


@pytest.fixture
def session(engine):
    warn_once.cache_clear()
    Base.metadata.create_all(engine)
    with Session(engine) as session:
        session.add(Point(id=1, order_id=7))
        session.commit()
        yield session


@pytest.mark.parametrize("key", [None, "7"])
@pytest.mark.parametrize("change", ["update", "delete"])
def test_9_4_a_keyed_send_flushes_changes_to_existing_rows(shop, session, backend, caplog, key, change):
    point = session.get_one(Point, 1)
    if change == "update":
        point.order_id = 8
        shop.on(session).send("default", {}, key=key)
    else:
        session.delete(point)
        InboxRepository(session, shop.settings).send_all([Message("default", {}, key=key)])
    assert (not session.dirty and not session.deleted) == (backend == "postgresql" and key is not None)
    assert not caplog.text


@only_postgresql
@pytest.mark.parametrize("obstacle", ["new object", "no autoflush", "before_flush", "after_flush"])
def test_9_4_a_keyed_send_warns_if_it_must_not_flush(shop, session, caplog, obstacle):
    def send(*_):
        for _ in range(2):
            shop.on(session).send("default", {}, key="7")
        assert session.dirty

    session.get_one(Point, 1).order_id = 8
    session.autoflush = obstacle != "no autoflush"
    if obstacle == "new object":
        session.add(Point())  # It is incomplete, so a flush would fail.
    if obstacle.endswith("_flush"):
        sa.event.listen(session, obstacle, send)
        session.flush()
    else:
        send()
    assert caplog.text.count("session.flush()") == (obstacle != "after_flush")  # By then, the row is locked.


@only_postgresql
def test_9_4_a_keyed_send_leaves_new_objects_alone(shop, session, caplog):
    session.add(Point())
    shop.on(session).send("default", {}, key="7")
    assert (len(session.new), caplog.text) == (1, "")


@only_postgresql
def test_9_4_an_error_of_the_flush_stays_the_applications(shop, session):
    session.get_one(Point, 1).order_id = None
    with pytest.raises(sa.exc.IntegrityError):
        shop.on(session).send("default", {}, key="7")
