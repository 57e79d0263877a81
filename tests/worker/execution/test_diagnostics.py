"""Code that only warns, explains or classifies does not change what happens to a task."""

import pytest
import sqlalchemy as sa
from sqlalchemy import orm

from recovery import Permanent
from recovery.testing import run_claimable
from tests.plugins.databases import only_sqlite

pytestmark = only_sqlite


class Base(orm.MappedAsDataclass, orm.DeclarativeBase):
    pass


class Customer(Base):
    __tablename__ = "customers"
    id: orm.Mapped[int] = orm.mapped_column(primary_key=True)
    status: orm.Mapped[int]


class WithOwnArguments(Exception):
    args = None


class WithFields(Exception):
    def __getattr__(self, name):
        return {"code": 7}[name]


class WithOptionalFields(Exception):
    def __getattr__(self, name):
        return None


class Incomparable:
    def __eq__(self, other):
        raise ValueError("Arrays of different shapes cannot be compared.")


@pytest.fixture
def queue(open_queue):
    return open_queue(principal="shop")


@pytest.fixture
def session(engine):
    Base.metadata.create_all(engine)
    with orm.Session(engine) as session:
        yield session


@pytest.fixture
def customer(session):
    """A row whose attributes have expired."""
    customer = Customer(1, 200)
    session.add(customer)
    session.commit()
    return customer


def after_one_run(queue, handler):
    task_id = queue.send("default", {}).task_id
    run_claimable(queue, handler)
    return queue.task(task_id)


@pytest.mark.parametrize("kind", [WithOwnArguments, WithFields, WithOptionalFields])
def test_an_unusual_cause_does_not_replace_the_error(queue, kind):
    def handler(_):
        raise Permanent("declined") from kind()

    task = after_one_run(queue, handler)
    assert (task.state, task.reason.partition(" (at")[0]) == ("failed", "Permanent: declined")


def test_a_long_chain_of_errors_is_followed_in_linear_time(queue):
    visits = []

    class Counted(Exception):
        def __getattribute__(self, name):
            visits.append(name)
            return super().__getattribute__(name)

    def handler(_):
        error = None
        for _ in range(500):
            outer = Counted()
            outer.__cause__ = outer.__context__ = error
            outer.__suppress_context__ = False
            error = outer
        raise Permanent from error

    assert after_one_run(queue, handler).state == "failed"
    assert visits.count("__cause__") < 20 * 500


def test_a_row_in_an_error_is_not_loaded(queue, way, customer):
    @way.task(batch=10)
    def charge(numbers: list[int]):
        error = RuntimeError()
        error.response = customer
        raise error from LookupError(customer)

    queue.send(charge.message([1]))
    assert [outcome.state for outcome in run_claimable(queue, way.app)] == ["pending"]
    assert sa.inspect(customer).expired


def test_a_step_may_assign_a_value_that_cannot_be_compared(queue, session, customer):
    def handler(_, task):
        session.refresh(customer)
        customer.status = Incomparable()
        task.once(lambda: setattr(customer, "status", Incomparable()))
        session.rollback()

    assert after_one_run(queue, handler).state == "done"


@pytest.mark.slow
@pytest.mark.parametrize("is_detached", [False, True])
def test_the_deps_of_an_agent_are_not_loaded(queue, session, customer, is_detached):
    pydantic_ai = pytest.importorskip("pydantic_ai")
    from recovery.integrations.pydantic_ai import Durable

    agent = pydantic_ai.Agent("test", name="support", capabilities=[Durable()])
    agent.tool_plain(lambda: "sent", name="mail")
    if is_detached:
        session.close()

    async def handler(_, task):
        return (await agent.run("Go.", deps=customer)).output

    assert after_one_run(queue, handler).result == '{"mail":"sent"}'
    assert sa.inspect(customer).expired
