"""A function with a session never overwrites a number, a JSON value or an array unseen (clause 4.49)."""

import contextvars
import threading
from contextlib import contextmanager, suppress
from decimal import Decimal

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.mutable import MutableDict
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column
from sqlalchemy.orm.attributes import flag_modified

from recovery.testing import run_claimable
from recovery.worker import Worker
from recovery.worker.sessions import overwrites
from tests.plugins.databases import only_postgresql
from tests.worker.sessions.mail import mail_of, mails
from tests.worker.sessions.shop import Point, plain
from tests.worker.sessions.shop import shop as shop


class Base(DeclarativeBase):
    pass


class Account(Base):
    __tablename__ = "accounts"
    id: Mapped[int] = mapped_column(primary_key=True)
    points: Mapped[int] = mapped_column(default=0)
    balance: Mapped[Decimal] = mapped_column(sa.Float(asdecimal=True), default=0)
    state: Mapped[str] = mapped_column(default="new")
    tags: Mapped[list] = mapped_column(sa.JSON, default=list)
    counts: Mapped[dict] = mapped_column(MutableDict.as_mutable(sa.JSON()), default=dict)


@pytest.fixture
def bank(shop, monkeypatch):
    """The shop with five accounts. No run counts as slow, however busy the machine is."""
    monkeypatch.setattr(overwrites, "RERUN_SECONDS_MAX", 100)
    Base.metadata.create_all(shop.engine)
    with shop.engine.begin() as connection:
        connection.execute(sa.insert(Account), [{"id": number} for number in range(1, 6)])
    shop.runs = []
    return shop


def interfere(bank, **values):
    """Count a run. In the first, change the first account in another transaction."""
    bank.runs.append(None)
    if len(bank.runs) == 1 and values:
        elsewhere(bank, **values)


def elsewhere(bank, **values):
    """Change the first account outside the task's context, as another program would."""

    def change():
        with bank.engine.begin() as connection:
            connection.execute(sa.update(Account).where(Account.id == 1).values(values))

    contextvars.Context().run(change)


def stored(bank, column=Account.points):
    with bank.engine.connect() as connection:
        return connection.scalars(sa.select(column).order_by(Account.id)).all()


@pytest.mark.parametrize("catches", [False, True])
def test_4_49_a_conflict_runs_the_function_again_in_the_same_attempt(bank, catches):
    """The second run gets the original arguments, and only its messages are stored."""
    mail = mail_of(bank.app)

    @bank.task(permanent=Exception)
    def reward(session, amounts: list):
        account = session.get_one(Account, 1)
        interfere(bank, points=5)
        mail.send(f"run {len(bank.runs)}")
        account.points += amounts.pop()
        with suppress(Exception if catches else ()):
            session.flush()

    task_id = bank.queue.send(reward.message([1, 10])).task_id
    run_claimable(bank.queue, bank.app, queues=["default"])
    task = bank.queue.task(task_id)
    assert (task.state, task.attempts, bank.failures) == ("done", 1, [])
    assert (stored(bank)[0], mails(bank.queue)) == (15, ["run 2"])


@plain
@pytest.mark.parametrize("style", ["mutable", "flagged", "copied", "changed and copied"])
def test_4_49_json_keeps_both_changes(bank, style):
    @bank.task()
    def label(session):
        account = session.get_one(Account, 1)
        interfere(bank, tags=["other"], counts={"other": 1})
        if style == "mutable":
            account.counts["own"] = 1
        elif style == "flagged":
            account.tags.append("own")
            flag_modified(account, "tags")
        elif style == "copied":
            account.tags = [*account.tags, "own"]
        else:
            account.tags.append("dropped")
            account.tags = [*account.tags[:-1], "own"]

    assert bank.run(label.message()).state == "done"
    assert list(stored(bank, Account.counts if style == "mutable" else Account.tags)[0]) == ["other", "own"]
    assert len(bank.runs) == 2
    assert bank.run(label.message()).state == "done"
    assert len(bank.runs) == 3


@plain
@pytest.mark.parametrize("first", ["state", "balance"])
def test_4_49_a_second_column_of_a_flushed_row_is_checked_too(bank, first):
    @bank.task()
    def reward(session):
        account = session.get_one(Account, 1)
        interfere(bank, points=5)
        setattr(account, first, "1" if first == "state" else 1)
        session.flush()
        account.points += 10

    assert (bank.run(reward.message()).state, stored(bank)[0]) == ("done", 15)


@plain
def test_4_49_an_update_through_the_orm_does_not_hide_a_conflict(bank):
    @bank.task()
    def reward(session):
        account = session.get_one(Account, 1)
        interfere(bank, points=5)
        session.execute(sa.update(Account).where(Account.id == 1).values(points=Account.points + 1))
        account.points += 10

    assert (bank.run(reward.message()).state, stored(bank)[0]) == ("done", 16)


@pytest.mark.parametrize("change", ["own SQL", "trigger", "another column", "twice", "new row"])
def test_4_49_the_functions_own_changes_are_no_conflict(bank, backend, change):
    add = "UPDATE accounts SET points = points + 1 WHERE id = 1"
    triggers = {
        "sqlite": [f"CREATE TRIGGER counting AFTER INSERT ON points BEGIN {add}; END"],
        "postgresql": [
            f"CREATE FUNCTION counting() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN {add}; RETURN NULL; END'",
            "CREATE TRIGGER counting AFTER INSERT ON points EXECUTE FUNCTION counting()",
        ],
    }
    with bank.engine.begin() as connection:
        for statement in triggers[backend] if change == "trigger" else ():
            connection.exec_driver_sql(statement)

    @bank.task(max_attempts=1)
    def settle(session):
        account = session.get_one(Account, 1)
        if change == "own SQL":
            session.execute(sa.text(add))
        elif change == "trigger":
            session.add(Point(order_id=7))
        elif change == "another column":
            interfere(bank, balance=5, state="seen")
        elif change == "twice":
            account.points += 1
        else:
            session.add(account := Account(id=6, points=1))
        session.flush()
        account.points = 10

    assert bank.run(settle.message()).state == "done"
    assert 10 in stored(bank)


@plain
@pytest.mark.parametrize("reason", ["slow", "own transaction", "one attempt"])
def test_4_49_a_function_that_must_not_run_again_fails_its_attempt(bank, monkeypatch, reason):
    """Its error shows the SQL that has no conflicts."""
    mail = mail_of(bank.app)
    if reason == "slow":
        monkeypatch.setattr(overwrites, "RERUN_SECONDS_MAX", 0)

    @bank.task(max_attempts=1 if reason == "one attempt" else 2, permanent=Exception)
    def reward(session):
        account = session.get_one(Account, 1)
        interfere(bank, points=5)
        if reason == "own transaction":
            mail.using(own_transaction=True).send("ada")
        account.points += 10

    task = bank.run(reward.message())
    assert (task.state, len(bank.runs), stored(bank)[0]) == ("failed" if reason == "one attempt" else "pending", 1, 5)
    assert "row.points = Account.points + 1" in (task.reason or task.last_error)


@plain
@pytest.mark.parametrize("advice", ["SQL", "refresh"])
def test_4_49_the_advice_avoids_the_conflict(bank, advice):
    @bank.task(max_attempts=1)
    def reward(session):
        account = session.get_one(Account, 1)
        interfere(bank, points=5)
        if advice == "SQL":
            account.points = Account.points + 10
        else:
            session.refresh(account, with_for_update=True)
            account.points += 10

    assert (bank.run(reward.message()).state, stored(bank)[0]) == ("done", 15)


@plain
@pytest.mark.parametrize(("change", "further"), [("SQL", 0), ("state", 0), ("number", 1)])
def test_4_49_a_flush_costs_at_most_one_further_statement_for_a_table(bank, change, further):
    """On SQLite, a pragma before that statement takes the lock, as for any `with_for_update`."""
    statements = []
    sa.event.listen(bank.engine, "before_cursor_execute", lambda *event: statements.append(event[2]))

    @bank.task()
    def reward(session):
        accounts = session.scalars(sa.select(Account)).all()
        statements.clear()
        for account in accounts:
            if change == "state":
                account.state = "seen"
            else:
                account.points = (Account if change == "SQL" else account).points + 1
        session.flush()
        return [statement for statement in statements if not statement.startswith(("UPDATE accounts", "PRAGMA"))]

    assert len(bank.run(reward.message()).result) == further


@plain
def test_4_49_an_object_from_another_session_is_compared_in_a_rerun_too(bank):
    @bank.task()
    def reward(session):
        with bank.app.session() as other:
            account = other.get_one(Account, 1)
        bank.runs.append(None)
        if len(bank.runs) < 3:
            elsewhere(bank, points=Account.points + 1)
        account.points += 10
        session.add(account)

    assert (bank.run(reward.message()).state, stored(bank)[0]) == ("done", 12)


@plain
@only_postgresql
@pytest.mark.parametrize("helper", [sa.select(Account), sa.insert(Point).values(order_id=7)], ids=["read", "audit"])
def test_4_49_a_helpers_transaction_does_not_keep_a_rerun_from_locking(bank, helper):
    @bank.task()
    def reward(session):
        account = session.get_one(Account, 1)
        interfere(bank, points=5)
        with bank.engine.begin() as connection:
            connection.execute(helper)
            free = connection.scalars(sa.select(Account.id).with_for_update(skip_locked=True)).all()
        account.points += 10
        return sorted(free)

    assert bank.run(reward.message()).result == [2, 3, 4, 5]


@plain
def test_4_49_a_function_that_changes_the_row_in_another_session_does_not_wait_for_itself(bank):
    @bank.task()
    def export(session):
        account = session.get_one(Account, 1)
        with bank.app.session.begin() as other:
            other.execute(sa.update(Account).values(points=Account.points + 1))
        account.points = 100

    task = bank.run(export.message())
    assert (task.state, stored(bank)[0], "update()" in task.last_error) == ("pending", 2, True)


@plain
def test_4_49_a_rerun_enters_the_hooks_again(bank):
    """What a hook has set up in the first transaction is gone with it."""
    seen = []

    @bank.app.around
    @contextmanager
    def tenant():
        seen.append("entered")
        try:
            yield
        except Exception:
            seen.append("rolled back")
            raise

    @bank.task()
    def reward(session):
        account = session.get_one(Account, 1)
        interfere(bank, points=5)
        account.points += 10

    assert (bank.run(reward.message()).state, seen) == ("done", ["entered", "rolled back", "entered"])


@plain
@only_postgresql
def test_4_49_a_rerun_locks_the_rows_of_the_functions_own_search_path(bank):
    with bank.engine.begin() as connection:
        connection.exec_driver_sql("CREATE SCHEMA acme")
        connection.exec_driver_sql("ALTER TABLE accounts SET SCHEMA acme")
    bank.engine = bank.engine.execution_options(schema_translate_map={None: "acme"})

    @bank.task()
    def reward(session):
        session.execute(sa.text("SET LOCAL search_path = acme, public"))
        account = session.get_one(Account, 1)
        interfere(bank, points=5)
        account.points += 10

    assert (bank.run(reward.message()).state, stored(bank)[0]) == ("done", 15)


def test_4_49_a_batch_runs_again_as_a_whole(bank):
    @bank.task(batch=10, queue="batches")
    def reward(session, ids: list[int]):
        accounts = session.scalars(sa.select(Account).where(Account.id.in_(ids))).all()
        interfere(bank, points=5)
        for account in accounts:
            account.points += 10

    bank.queue.send_all(reward.message([number]) for number in (1, 2, 3))
    Worker(bank.queue, bank.app).run(drain=True)
    assert (stored(bank), len(bank.runs)) == ([15, 10, 10, 0, 0], 2)


def test_4_49_with_for_update_locks(bank, backend):
    @bank.task()
    def reward(session):
        session.get_one(Account, 1, with_for_update=True)
        with bank.engine.connect() as other, pytest.raises(sa.exc.OperationalError, match="lock"):
            other.exec_driver_sql("PRAGMA busy_timeout = 1" if backend == "sqlite" else "SET LOCAL lock_timeout = 1")
            other.execute(sa.update(Account).values(points=5))

    assert bank.run(reward.message()).state == "done"


@pytest.mark.slow
@pytest.mark.parametrize("way", ["threads", "coroutines"], indirect=True)
@pytest.mark.parametrize("count", [60, pytest.param(1_000, marks=pytest.mark.release(part="soaks"))])
def test_4_49_concurrent_transfers_are_all_counted_and_never_deadlock(bank, count):
    """The second query flushes the first change, so the tasks lock their rows in opposite orders."""
    bank.app.queue("default", slots=10)
    has_ended = threading.Event()
    additions = []

    @bank.task()
    def transfer(session, source: int, target: int):
        session.get_one(Account, source).points -= 1
        session.get_one(Account, target).points += 11

    def add_in_sql():
        while not has_ended.wait(0.01):
            with bank.engine.begin() as connection:
                connection.execute(sa.update(Account).where(Account.id == 3).values(points=Account.points + 1))
            additions.append(1)

    pairs = [(source, target) for source in range(1, 6) for target in range(1, 6) if source != target]
    bank.queue.send_all(transfer.message(*pair) for pair in pairs * (count // len(pairs)))
    bank.app.on_failure(lambda error, claim: worker.stop())
    worker = Worker(bank.queue, bank.app)
    web = threading.Thread(target=add_in_sql)
    web.start()
    try:
        worker.run(drain=True)
    finally:
        has_ended.set()
        web.join()
    assert bank.failures == []
    assert stored(bank) == [2 * count + len(additions) * (number == 3) for number in range(1, 6)]
