"""The usual call is one statement on PostgreSQL, and the queue's own connections run it without SQLAlchemy (9.17)."""

from __future__ import annotations

import contextlib
import itertools
import logging
import signal
import threading
from dataclasses import replace
from statistics import median

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import sessionmaker

from benchmarks.harness.databases import Tables
from benchmarks.torture.proxy import relaying
from recovery import (
    App,
    Fenced,
    Message,
    PayloadCollision,
    Queue,
    StatementFailed,
    TaskRepository,
    migrate,
    open_engine,
    prepare_engine,
)
from recovery.model.exchange import LOCKED, Action, Demand, Exchange, Update
from recovery.storage.transactions import SHORT_PATHS_VARIABLE
from recovery.testing import run_claimable
from recovery.worker import Worker
from tests.migrations.samples import run_script
from tests.plugins.databases import only_postgresql
from tests.plugins.queues import LEASE_SECONDS
from tests.plugins.steps import started

WARM_UP = 8
"""So many calls make psycopg prepare a statement."""


@pytest.fixture(autouse=True)
def short_paths(monkeypatch):
    monkeypatch.delenv(SHORT_PATHS_VARIABLE, raising=False)


@pytest.fixture
def queue(open_queue):
    return open_queue(principal="me")


@contextlib.contextmanager
def statements(queue):
    """Collect the text of each statement."""
    sent = []

    def keep(_connection, _cursor, statement, *_):
        sent.append(statement)

    sa.event.listen(queue.engine, "before_cursor_execute", keep)
    yield sent
    sa.event.remove(queue.engine, "before_cursor_execute", keep)


def exchange(queue, earlier=None, limit=3, *, failing=()):
    """Finish the claims of an earlier exchange, as a worker does, and claim the next tasks."""
    claims, numbers = (earlier.claims, earlier.numbers) if earlier else ((), {})
    updates = [Update(claim, Action.FAIL if at in failing else Action.FINISH) for at, claim in enumerate(claims)]
    return queue.runtime.exchange(Exchange("w", updates, [Demand(("default",), limit)], numbers=numbers))


def usual_calls(queue):
    """Make each usual call once, and yield its name after it."""
    for _ in range(5):
        queue.send("default", {}, deadline=2000.0)
        yield "send"
    claim = queue.claim("w", ["default", "other"])
    yield "claim"
    queue.finish(claim, 1)
    yield "finish"
    claims = queue.claim_batch("w", 2)
    yield "claim_batch"
    queue.finish_batch([(claim, 1) for claim in claims])
    yield "finish_batch"
    answer = exchange(queue, limit=1)
    yield "first exchange"
    answer = exchange(queue, answer)
    yield "exchange"
    assert not exchange(queue, answer).claims
    yield "last exchange"


@pytest.mark.slow
@only_postgresql
def test_9_17_the_usual_call_has_two_round_trips(database_url, clock):
    """BEGIN with the statement, and COMMIT, as a proxy counts them."""
    with relaying(Tables(database_url)) as relay, Queue.open(relay.url, principal="me", clock=clock) as queue:
        for _ in range(WARM_UP):
            list(usual_calls(queue))
        counts, before = {}, relay.round_trips
        for name in usual_calls(queue):
            counts[name], before = relay.round_trips - before, relay.round_trips
    assert counts == dict.fromkeys(counts, 2)


@pytest.mark.slow
@only_postgresql
def test_9_17_the_loop_of_a_repository_has_three_round_trips(database_url):
    """BEGIN, one stored function and COMMIT. That holds before and after bookmarks begin."""
    with relaying(Tables(database_url)) as relay, Queue.open(database_url, principal="me") as queue:
        engine = sa.create_engine(relay.url.replace("postgresql:", "postgresql+psycopg:"))
        queue.send_all([Message("default", {})] * 250)
        claim = queue.claim("w")
        counts = []
        while claim:
            before = relay.round_trips
            with engine.begin() as connection:
                claim = TaskRepository(connection).finish_and_claim(claim, 1)
            counts.append(relay.round_trips - before)
        engine.dispose()
    assert median(counts[:50]) == median(counts[-50:]) == 3
    assert sum(counts) <= 4 * 250  # This includes connecting, and preparing the statements.


@pytest.mark.slow
@only_postgresql
def test_9_17_the_round_trips_of_a_session(database_url, monkeypatch):
    """The example of the README: a request that sends, and a function with one statement. Both count their notice."""
    monkeypatch.setattr("recovery.storage.backends.postgresql.notify.NOTICES_MAX", 1000)
    monkeypatch.setattr("recovery.worker.sessions.checkouts.TRUST_SECONDS", 60)
    with relaying(Tables(database_url)) as relay, Queue.open(relay.url, principal="me") as queue:
        engine = sa.create_engine(relay.url.replace("postgresql:", "postgresql+psycopg:"))
        app = App(session=sessionmaker(engine), principal="me")
        at_start = []

        @app.task(session=True)
        def confirm(session):
            at_start.append(relay.round_trips)
            session.execute(sa.text("SELECT 1"))

        requests = []
        for _ in range(3 * WARM_UP):
            before = relay.round_trips
            with app.session.begin() as session:
                queue.on(session).send(confirm.message())
            requests.append(relay.round_trips - before)
        Worker(queue, app).run(drain=True)
        engine.dispose()
    assert min(requests) == 2 + 2  # The request has a BEGIN and a COMMIT anyway.
    assert min(later - earlier for earlier, later in itertools.pairwise(at_start)) == 4 + 1


@only_postgresql
def test_9_18_the_worker_restores_the_planner_before_it_commits(queue, engine):
    """The session's listeners and deferred triggers run after the task is finished."""
    app = App(session=sessionmaker(engine))
    settings = []

    def read_settings(session):
        # A connection lists the settings of PL/pgSQL only once it has run a stored function.
        query = sa.text("SELECT name, setting FROM pg_settings WHERE NOT starts_with(name, 'plpgsql.')")
        settings.append(session.execute(query).all())

    @app.task(session=True)
    def confirm(session):
        session.execute(sa.text("SET LOCAL enable_hashjoin = off"))
        read_settings(session)
        sa.event.listen(session.connection(), "commit", read_settings)

    queue.send(confirm.message())
    assert [outcome.state for outcome in run_claimable(queue, app)] == ["done"]
    assert settings == [settings[0]] * 2


@pytest.mark.slow
def test_9_17_the_usual_call_goes_straight_to_the_driver(queue, monkeypatch):
    """This also notices a release of SQLAlchemy that lacks a private part which that needs."""
    for _ in range(WARM_UP):
        list(usual_calls(queue))
    monkeypatch.delattr(sa.Connection, "execute")
    list(usual_calls(queue))
    monkeypatch.undo()
    assert queue.counts().ended["done"] == 5 * (WARM_UP + 1)


def test_9_17_a_listener_and_the_log_see_every_statement(backend, queue, caplog):
    """Also if they come after the statements were compiled."""
    for _ in range(2):
        list(usual_calls(queue))
    with statements(queue) as sent:
        calls = list(usual_calls(queue))
    assert len(sent) == len(calls) if backend == "postgresql" else len(sent) > 2 * len(calls)
    with caplog.at_level(logging.INFO, "sqlalchemy.engine"):
        list(usual_calls(queue))
    assert [message for message in caplog.messages if message in sent] == sent


@only_postgresql
@pytest.mark.parametrize("unusual", ["failed", "keyed", "cancelled", "locked"])
def test_9_17_an_unusual_task_leaves_the_rest_of_its_batch_on_the_short_path(queue, engine, database_url, unusual):
    """The long path would write a reply for each task, in a statement without the name `replies`."""
    run_script(
        database_url,
        "CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS"
        " $$ BEGIN NEW.last_error = current_query() ~ 'replies AS'; RETURN NEW; END $$;"
        "CREATE TRIGGER note BEFORE INSERT ON outbox FOR EACH ROW EXECUTE FUNCTION note();",
    )
    queue.send_all([Message("default", {}, key="k" if (unusual, at) == ("keyed", 1) else None) for at in range(6)])
    answer = exchange(queue)
    if unusual == "cancelled":
        queue.cancel(answer.claims[1].task_id)
    with engine.begin() as connection:
        if unusual == "locked":
            queue.on(connection).renew(answer.claims[1])
        answer = exchange(queue, answer, failing=[1] if unusual == "failed" else [])
        short = connection.exec_driver_sql("SELECT number FROM outbox WHERE last_error = 'true' ORDER BY 1").all()
    state = {"failed": "pending", "keyed": "done", "cancelled": "lost", "locked": LOCKED}[unusual]
    assert [updated.state for updated in answer.updated] == ["done", state, "done"]
    assert (short, len(answer.claims)) == ([(1,), (3,)], 3)


@only_postgresql
def test_9_17_a_batch_waits_for_a_row_only_while_it_has_none_of_the_later_ones(queue, engine):
    """Otherwise two batches could wait for each other. Its first try is rolled back, and the second one waits."""
    queue.send_all([Message("default", {}) for _ in range(2)])
    first, second = queue.claim_batch("w", 2)
    with engine.connect() as connection:
        connection.begin()
        queue.on(connection).renew(first)

        def lock_second_and_commit(_):
            queue.on(connection).renew(second)
            connection.commit()

        begun = []
        sa.event.listen(queue.engine, "begin", lambda it: begun.append(1) or begun == [1] or lock_second_and_commit(it))
        assert [verdict.state for verdict in queue.finish_batch([(first, 1), (second, 2)])] == ["done", "done"]
    assert begun == [1, 1]


@only_postgresql
@pytest.mark.parametrize("change", ["owner", "fence", "lease", "deadline", "number"])
def test_9_17_an_exchange_checks_each_claim(queue, clock, change):
    queue.send("default", {}, expires_in=5 if change == "deadline" else 60)
    queue.send("default", {})
    answer = exchange(queue, limit=2)
    claim, other = answer.claims
    clock.advance({"lease": LEASE_SECONDS, "deadline": 5}.get(change, 0))
    forged = replace(claim, **{"owner": {"owner": "x"}, "fence": {"fence": 2}}.get(change, {}))
    numbers = {claim.task_id: answer.numbers[(other if change == "number" else claim).task_id]}
    (updated,) = exchange(queue, replace(answer, claims=[forged], numbers=numbers)).updated
    expected = {"lease": ("done", 2), "number": ("done", 1)}.get(change, ("lost", forged.fence))
    assert (updated.state, updated.fence, queue.task(other.task_id).ended_at) == (*expected, None)


@only_postgresql
@pytest.mark.parametrize("slots", [1, 3])
@pytest.mark.parametrize("finishes_itself", [False, True])
def test_9_17_a_worker_tries_the_short_path_unless_its_handler_has_finished(queue, engine, slots, finishes_itself):
    app = App()

    @app.handler("default", slots=slots)
    def handle(_payload, claim):
        if finishes_itself:
            with engine.begin() as connection:
                queue.on(connection).finish(claim, 1)

    queue.send_all([Message("default", {}) for _ in range(6)])
    with statements(queue) as sent:
        assert [outcome.state for outcome in run_claimable(queue, app)] == ["done"] * 6
    ends = {"claimed AS" in statement for statement in sent if "INSERT INTO outbox" in statement}
    assert ends == (set() if finishes_itself else {True})


@only_postgresql
def test_9_17_the_row_says_whether_a_task_has_a_key_or_a_caller(queue):
    """A claim that was put together from its id, owner and fence says neither."""
    _, waiting = queue.send_all([Message("default", {}, key="k") for _ in range(2)])
    caller = started(queue, lambda _, task: task.call("default", {}))
    for claim in queue.claim_batch("w", 2):
        queue.finish(replace(claim, key=None, message_id=""), 1)
    assert [queue.task(task_id).state for task_id in (waiting.task_id, caller)] == ["pending", "pending"]


@pytest.mark.slow
@only_postgresql
@pytest.mark.parametrize("event", ["INSERT ON tasks", "UPDATE ON tasks", "INSERT ON outbox"])
def test_9_17_a_row_that_a_trigger_leaves_out_is_an_error(queue, database_url, unchanged, event):
    queue.send_all([Message("default", {}) for _ in range(2)])
    answer = exchange(queue, limit=1)
    run_script(
        database_url,
        "CREATE FUNCTION skip() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RETURN NULL; END $$;"
        f"CREATE TRIGGER skip BEFORE {event} FOR EACH ROW EXECUTE FUNCTION skip();",
    )
    ends = [lambda: queue.finish(answer.claims[0], 1), lambda: exchange(queue, answer)]
    calls = {
        "INSERT ON tasks": [lambda: queue.send("default", {})],
        "UPDATE ON tasks": [*ends, lambda: queue.claim("w")],
        "INSERT ON outbox": ends,
    }
    for call in calls[event]:
        with unchanged(), pytest.raises(StatementFailed):
            call()


@pytest.mark.slow
@only_postgresql
@pytest.mark.parametrize("fault", ["rollback", "trigger", "lost connection"])
def test_9_17_prepared_statements_go_on_after_a_fault(queue, database_url, caplog, fault):
    """Psycopg forgets them at a rollback. A connection that has died in the pool is replaced, even by `claim`."""
    for _ in range(WARM_UP):
        list(usual_calls(queue))
    queue.send("default", {})
    if fault == "lost connection":
        others = "FROM pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid();"
        run_script(database_url, f"SELECT pg_terminate_backend(pid, 5000) {others}")
    claim = queue.claim("w")
    if fault == "rollback":
        with pytest.raises(Fenced):
            queue.renew(replace(claim, fence=0))
    if fault == "trigger":
        run_script(database_url, "ALTER TABLE outbox ADD CHECK (result <> '\"secret\"');")
        with pytest.raises(StatementFailed) as refusal:
            queue.finish(claim, "secret")
        assert "secret" not in str(refusal.value.__cause__)
    queue.finish(claim, 1)
    list(usual_calls(queue))
    assert (queue.counts().ended["done"], caplog.records) == (5 * WARM_UP + 6, [])


@pytest.mark.slow
@only_postgresql
def test_9_17_compiled_statements_obey_a_schema_translate_map(queue, database_url):
    migrate(database_url, schema="tenant")
    for _ in range(WARM_UP):
        list(usual_calls(queue))
    before = queue.counts()
    queue.engine.update_execution_options(schema_translate_map={None: "tenant"})
    list(usual_calls(queue))
    assert queue.counts().ended["done"] == 5
    queue.engine.update_execution_options(schema_translate_map=None)
    assert queue.counts() == before


@only_postgresql
def test_9_17_the_drivers_autocommit_is_never_noticed(database_url):
    """The library begins its own transactions, which takes the driver's autocommit mode."""
    with Queue.open(database_url, principal="me") as queue:
        queue.send("default", {})
        pauses = queue.settings.tables.pauses

        def fail_after_executemany(connection):
            connection.execute(
                sa.update(pauses).where(pauses.c.queue == sa.bindparam("q")), [{"q": "a", "reason": "x"}] * 2
            )
            raise LookupError

        queue.pause("a", why="before")
        with pytest.raises(LookupError):
            queue.runtime.transactions.write(fail_after_executemany)
        with queue.engine.connect() as connection:
            assert connection.exec_driver_sql("DELETE FROM pauses RETURNING reason").scalar() == "before"
        raw = queue.engine.raw_connection()
        assert not raw.driver_connection.autocommit
        raw.close()
        assert queue.queues()[0].paused


@only_postgresql
@pytest.mark.parametrize("event", ["connect", "checkout"])
def test_9_17_a_listener_may_run_set_before_the_library_begins(database_url, event):
    engine = open_engine(database_url)
    with Queue(engine, principal="me") as queue:
        sa.event.listen(engine, event, lambda driver, *_: driver.execute("SET TIME ZONE 'UTC'").close())
        engine.dispose()
        assert queue.task(queue.send("default", {}).task_id)
    engine.dispose()


@only_postgresql
def test_9_17_a_failed_call_is_rolled_back_although_the_engine_skips_rollbacks_in_autocommit(database_url):
    url = database_url.replace("postgresql:", "postgresql+psycopg:")
    engine = prepare_engine(sa.create_engine(url, skip_autocommit_rollback=True))
    with Queue(engine, principal="me") as queue:
        queue.send("default", {}, message_id="m")
        with pytest.raises(PayloadCollision):
            queue.send("other", {}, message_id="m")
        with engine.connect() as connection:
            connection.exec_driver_sql("DELETE FROM tasks")
            connection.rollback()
        queue.send("default", {})
        assert queue.count_tasks() == 2
    engine.dispose()


@pytest.mark.slow
@only_postgresql
def test_9_17_an_interruption_of_a_waiting_send_is_raised_as_it_is(database_url, plain_engine):
    def interrupt(*_):
        raise LookupError("mine")

    with Queue.open(database_url, principal="me") as queue, plain_engine.connect() as other:
        queue.send("default", {})
        other.exec_driver_sql("LOCK inbox")
        before = signal.signal(signal.SIGUSR1, interrupt)
        timer = threading.Timer(0.3, signal.pthread_kill, [threading.get_ident(), signal.SIGUSR1])
        try:
            timer.start()
            with pytest.raises(LookupError, match="mine"):
                queue.send("default", {})
        finally:
            timer.join()
            signal.signal(signal.SIGUSR1, before)


@only_postgresql
def test_9_17_the_sql_of_a_statement_listener_runs_inside_the_transaction(database_url):
    run_script(database_url, "ALTER TABLE inbox ADD who text DEFAULT current_setting('app.who', true);")
    with Queue.open(database_url, principal="me") as queue:

        @sa.event.listens_for(queue.engine, "before_cursor_execute")
        def name_user(_connection, cursor, *_):
            cursor.execute("SET LOCAL app.who = 'ann'")

        for _ in range(3):
            queue.send("default", {})
        with queue.engine.connect() as connection:
            assert connection.exec_driver_sql("SELECT who FROM inbox").scalars().all() == ["ann"] * 3
