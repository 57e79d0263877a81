"""An ORM object among the arguments is a copy, whose changes no session stores (clause 4.26)."""

from dataclasses import dataclass

import pytest

from recovery import App, InvalidEnvelope, Misconfigured
from tests.worker.sessions.shop import Point, plain
from tests.worker.sessions.shop import shop as shop

sqlmodel = pytest.importorskip("sqlmodel")


class Bill(sqlmodel.SQLModel, table=True):
    id: int = sqlmodel.Field(primary_key=True)
    state: str = "new"


@plain
@pytest.mark.parametrize(
    ("actions", "is_lost"),
    [
        ("", False),
        ("change", True),
        ("change merge", False),
        ("merge change", True),
        ("change add", False),
        ("add flush expunge change", False),
    ],
)
def test_4_26_a_change_to_a_copy_of_a_row_fails_the_task(shop, actions, is_lost):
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

    task = shop.run(confirm.message([Bill(id=1)]))
    assert task.state == ("failed" if is_lost else "done")
    assert not is_lost or ("class Bill" in task.reason and "Pass the id" in task.reason)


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
