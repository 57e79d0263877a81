"""A function returns `Retry`, `Later` or `Permanent`, and its session is committed with that ending (clause 4.51)."""

from contextlib import contextmanager
from contextvars import Context
from threading import Thread

import pytest
import sqlalchemy as sa

from recovery import Later, NextChunk, Permanent, Retry, progress, report_cost
from recovery.testing import run_claimable, sent
from tests.plugins.commands import wait_for
from tests.worker.running import running
from tests.worker.sessions.shop import Point, plain
from tests.worker.sessions.shop import shop as shop

ENDINGS = {"Retry": lambda: Retry(why="down"), "Later": lambda: Later(30, "busy"), "Permanent": lambda: Permanent("no")}


def seen(shop, task):
    """Return all that an operator and the hooks can see of a task's last attempt."""
    timeline = shop.queue.explain(task.task_id).timeline
    history = [(entry.to_state, str(entry.reason).partition(" (at test_")[0]) for entry in timeline]
    outcomes = [(each.kind, each.state, each.attempt, each.cost_usd, each.discarded_count) for each in shop.outcomes]
    log = shop.queue.logs(task.task_id).progress
    failures, shop.failures[:] = shop.failures[:], []
    return task.state, task.attempts, task.last_error, task.cost_usd, history, outcomes, log, failures


@pytest.mark.slow
@pytest.mark.parametrize("max_attempts", [1, 3])
@pytest.mark.parametrize("name", ENDINGS)
def test_4_51_a_returned_ending_equals_a_raised_one_but_commits(shop, name, max_attempts):
    def end(is_raised):
        progress("half")
        report_cost(0.5)
        if is_raised:
            raise ENDINGS[name]()
        return ENDINGS[name]()

    @shop.task(max_attempts=max_attempts)
    def record(session, is_raised: bool) -> Retry | Later | Permanent | None:
        session.add(Point(order_id=int(is_raised)))
        if not is_raised:
            shop.queue.on(session).send("mail", {})
        return end(is_raised)

    @shop.app.task(max_attempts=max_attempts)
    def without_session():
        return end(False)

    raised = seen(shop, shop.run(record.message(True)))
    assert (shop.points(), sent(shop.queue, "mail")) == ([], [])
    assert seen(shop, shop.run(record.message(False))) == raised
    assert (shop.points(), len(sent(shop.queue, "mail"))) == ([0], 1)
    assert seen(shop, shop.run(without_session.message())) == raised


def test_4_51_each_attempt_commits_and_the_hooks_see_that(shop, clock):
    """The task keeps its key until it has used its attempts."""
    hooks = []
    shop.app.on_failure(lambda error, claim: hooks.append((str(error), len(shop.points()))))

    @shop.task(claim=True, max_attempts=2)
    def record(session, claim):
        session.add(Point(order_id=claim.attempt))
        return Retry(30, "down")

    first = shop.run(record.using(key="7").message())
    second = shop.queue.send("default", {}, key="7", delay=3_600).task_id
    assert (first.state, shop.queue.task(second).state) == ("pending", "blocked")
    clock.advance(31)
    run_claimable(shop.queue, shop.app)
    assert [shop.queue.task(task_id).state for task_id in (first.task_id, second)] == ["failed", "pending"]
    assert (shop.points(), hooks) == ([1, 2], [("down", 1), ("down", 2)])
    assert shop.failures == [("Retry", False), ("Retry", True)]


@pytest.mark.slow
def test_4_51_a_running_worker_gives_the_default_ten_attempts(shop):
    @shop.task(claim=True)
    def record(session, claim):
        session.add(Point(order_id=claim.attempt))
        return Retry(0)

    shop.queue.send(record.message())
    with running(shop.queue, shop.app):
        wait_for(lambda: len(shop.failures) == 10)
    assert (shop.points(), sorted(shop.failures)) == ([*range(1, 11)], [("Retry", False)] * 9 + [("Retry", True)])


@plain
def test_4_51_nothing_is_committed_after_a_cancel(shop):
    @shop.task(claim=True)
    def record(session, claim):
        shop.queue.cancel(claim.task_id)
        session.add(Point(order_id=7))
        return Retry()

    task = shop.run(record.message())
    assert (task.state, shop.outcomes[0].kind, shop.points(), shop.failures) == ("cancelled", "lost", [], [])


@plain
def test_4_51_the_ending_is_not_stored_without_the_changes(shop):
    @shop.task()
    def record(session):
        session.add(Point(order_id=None))
        return Permanent("no")

    assert (shop.run(record.message()).state, shop.failures) == ("pending", [("IntegrityError", False)])


@plain
def test_4_51_an_error_after_the_commit_changes_nothing(shop):
    @shop.app.around
    @contextmanager
    def breaks():
        yield
        raise KeyError

    record = shop.task(name="record")(lambda session: session.add(Point(order_id=7)) or Permanent("no"))
    assert (shop.run(record.message()).state, shop.points(), shop.failures) == ("failed", [7], [("Permanent", True)])


@plain
def test_4_51_a_conflict_runs_the_function_again_and_commits_once(shop):
    def write(statement):
        with shop.engine.begin() as connection:
            connection.execute(statement)

    write(sa.insert(Point).values(order_id=0))

    @shop.task()
    def record(session):
        point = session.get(Point, 1)
        if point.order_id == 0:
            rival = Thread(target=Context().run, args=(write, sa.update(Point).values(order_id=10)))
            rival.start()
            rival.join()
        point.order_id += 1
        return Retry(30)

    assert (shop.run(record.message()).attempts, shop.points(), shop.failures) == (1, [11], [("Retry", False)])


@plain
def test_4_51_later_pauses_the_tenant_and_warns_of_the_deadline(shop, caplog):
    shop.queue.limit("default", per_tenant=2)
    record = shop.task(name="record")(lambda session: session.add(Point(order_id=7)) or Later(90, whole_tenant=True))
    shop.queue.send(record.using(tenant="a", expires_in=60).message())
    assert (shop.run(record.using(tenant="a").message()).fence, shop.points()) == (0, [7])
    assert "beyond its deadline" in caplog.text


@plain
def test_4_51_a_chunk_keeps_its_position(shop):
    @shop.task(claim=True)
    def job(session, claim, after: int = 0):
        session.add(Point(order_id=after))
        if after == 0:
            return NextChunk(after=1)
        return Retry(0) if claim.attempt == 1 else None

    assert (shop.run(job.message()).state, shop.points()) == ("done", [0, 1, 1])


@plain
def test_4_51_a_call_fails_its_workflow_and_a_step_cannot_return_an_ending(shop):
    record = shop.task(name="record")(lambda session: session.add(Point(order_id=7)) or Permanent("no"))
    calls = shop.app.task(name="calls", steps=True)(lambda task: task.call(record.message()))
    steps = shop.app.task(name="steps", steps=True)(lambda task: task.once(ENDINGS["Retry"]))
    waits = shop.app.task(name="waits", steps=True)(lambda task: Later(30))
    assert (shop.run(calls.message()).state, shop.points()) == ("failed", [7])
    assert shop.run(waits.message()).state == "pending"
    task = shop.run(steps.message())
    assert (task.state, "Retry" in task.reason) == ("failed", True)


@plain
def test_4_51_a_batch_with_a_session_is_refused(shop):
    @shop.task(batch=10, queue="with")
    def record(session, ids: list[int]):
        session.add(Point(order_id=7))
        return Retry(30)

    @shop.app.task(batch=10, queue="without")
    def without_session(ids: list[int]):
        return Retry(30)

    for function, state in ((record, "failed"), (without_session, "pending")):
        other = shop.queue.send(function.message([1])).task_id
        assert (shop.run(function.message([2])).state, shop.queue.task(other).state) == (state, state)
    assert (shop.points(), "raise that instead" in sent(shop.queue, "with")[0].reason) == ([], True)


@plain
def test_4_51_an_ending_among_a_batchs_values_rolls_its_session_back(shop):
    @shop.task(batch=10)
    def record(session, ids: list[int]):
        session.add_all(Point(order_id=number) for number in ids)
        return [Retry(30) if number == 2 else None for number in ids]

    shop.queue.send(record.message([1]))
    assert (shop.run(record.message([2])).state, shop.points()) == ("pending", [1])


@plain
@pytest.mark.parametrize(("is_dropped", "state"), [(True, "done"), (False, "pending")])
def test_4_51_a_direct_call_returns_the_ending_and_dropping_it_warns(shop, caplog, backend, is_dropped, state):
    name = f"record_{backend}_{is_dropped}"  # Each text is logged once in a process.
    record = shop.task(name=name)(lambda session: session.add(Point(order_id=7)) or Retry(30))

    @shop.task()
    def calls(session):
        ending = record(session)
        return None if is_dropped else ending

    assert (shop.run(calls.message()).state, shop.points()) == (state, [7])
    assert ("which returned Retry" in caplog.text) == is_dropped


@plain
def test_4_51_a_batch_can_return_the_endings_of_direct_calls(shop, caplog):
    mailed = []
    mail = shop.app.task(name="mail")(lambda number: mailed.append(number) or (Permanent() if number == 2 else None))

    @shop.app.task(batch=10, queue="all")
    def mail_all(ids: list[int]):
        return [mail(number) for number in ids]

    shop.queue.send(mail_all.message([1]))
    assert (shop.run(mail_all.message([2])).state, mailed, "directly" in caplog.text) == ("failed", [1, 2], False)


@pytest.mark.parametrize("is_stored", [True, False])
def test_4_51_after_a_lost_commit_the_attempt_ends_once(shop, monkeypatch, is_stored):
    dialect = shop.used_engine.dialect
    commit = dialect.do_commit

    def lose(connection):
        (commit if is_stored else dialect.do_rollback)(connection)
        raise ConnectionResetError

    @shop.task()
    def record(session):
        session.add(Point(order_id=7))
        monkeypatch.setattr(dialect, "do_commit", lose)
        return Retry(30, "down")

    task = shop.run(record.message())
    assert (task.state, task.attempts, task.last_error == "down") == ("pending", 1, is_stored)
    expected = ([7], "lost", []) if is_stored else ([], "failed", [("ConnectionResetError", False)])
    assert (shop.points(), shop.outcomes[0].kind, shop.failures) == expected
