"""A call costs about the same beside ten times as many rows (clause 9.20). The rows are generated from a seed.

The cost is in steps on SQLite and in buffers on PostgreSQL. RECOVERY_TEST_GROWTH_SEEDS says how many seeds to try.
"""

from __future__ import annotations

import contextlib
import os
import random
import re
import time
from functools import partial
from types import SimpleNamespace
from typing import NamedTuple

import pytest
import sqlalchemy as sa

from recovery import InboxRepository, ManualClock, Message, OutboxRepository, Queue, TaskRepository, open_engine
from recovery.model.exchange import Action, Demand, Exchange, Update
from recovery.operations.totals import Totals
from recovery.repositories.sql.readiness import ReadinessSql
from recovery.repositories.sql.unit import Unit
from recovery.storage.transactions import SHORT_PATHS_VARIABLE
from recovery.worker.dispatcher import Dispatcher
from tests.contract.tasks.turns import pause_tenants
from tests.migrations.samples import run_script
from tests.plugins.databases import only_postgresql, only_sqlite
from tests.plugins.seeds import SEEDS_VARIABLE

pytestmark = [pytest.mark.fresh_database, pytest.mark.long_module]
ROWS = 500
"""Of each crowd, at first."""
STEPS_MAX = 10_000_000
"""SQLite gives up after so many, because a bad join can take minutes."""
LATER = "4e9"
QUEUES = ("a", "b", "paused", "empty")
"""Those of the worker. Other workers have the queue `other`."""
ENDED = ("done", "failed", "cancelled")
STATISTICS = ("fresh", "early", "missing", "before the crowds")
EXPLAIN = {"analyze": "on", "buffers": "on", "timing": "off", "level": "warning", "min_duration": "0"}


class Crowd(NamedTuple):
    """Rows that are all alike. Each field is SQL, in which `n` is the row's number."""

    state: str
    queue: str
    priority: str
    available_at: str = "n * 1e-6"
    deadline: str = LATER
    key: str = "NULL"
    reply: str | None = None
    recipient: str = "NULL"
    reply_at: str = "1"
    rows: int = ROWS


def through_repositories(queue, engine):
    """Make each call of a queue that a repository also offers through that repository, in a transaction of `engine`."""

    def call(kind, name, /, *arguments, **options):
        with engine.begin() as connection:
            return getattr(kind(connection, queue.settings), name)(*arguments, **options)

    for kind in (InboxRepository, TaskRepository, OutboxRepository):
        for name in dir(kind):
            if not name.startswith("_"):
                setattr(queue, name, partial(call, kind, name))


def crowds_of(seed):
    """Every third seed has an expired backlog. The others have half of all other kinds, and the next one the rest."""
    rng = random.Random(seed)

    def crowd(state, queues=("a", "b", "paused", "other"), **fields):
        queue = rng.choice(
            [*(f"'{name}'" for name in queues), f"CASE n % 2 WHEN 0 THEN '{queues[0]}' ELSE 'other' END"]
        )
        return Crowd(state, queue, rng.choice(["0", "5", "9", "n % 10"]), **fields)

    def replies(state, recipients=("'me'", "'you'", "'them'"), **fields):
        return crowd(rng.choice(ENDED), reply=state, recipient=rng.choice(recipients), **fields)

    ended = [
        replies("kept", ["NULL"]),
        replies("sent"),
        replies("dead"),
        replies("sending"),
        replies("pending", ["'them'"], rows=4 * ROWS),
        replies("pending", reply_at=LATER),
        replies("pending", ["'me'"], reply_at="2"),
    ]
    if seed % 3 == 2:  # Each claim stores 100 expiries, and some must be left for the last one.
        return [crowd("pending", ["a"], deadline="900", rows=4 * ROWS), *rng.sample(ended, 2)]
    kinds = [
        *ended,
        crowd("pending", ["a", "b"], available_at=rng.choice(["1", "n * 1e-6"])),
        crowd("pending", ["paused"])._replace(queue="'paused'"),
        crowd("pending", ["other"], key=rng.choice(["NULL", "'k' || n"])),
        crowd("pending", available_at="3e9"),
        crowd("running"),
        crowd("suspended"),
        crowd("asked", ["boss"]),
        crowd("blocked", key=rng.choice(["'line'", "'k' || (n % 50)"])),
    ]
    order = random.Random(seed // 3).sample(range(len(kinds)), len(kinds))
    return [kinds[place] for place in order[seed % 3 :: 2]]


def limits_of(crowds):
    """Name the calls of which the manual says that they read such rows."""
    if any(crowd.reply == "sending" for crowd in crowds):
        yield "has_open for ['nobody']"
    if any(crowd.state not in ENDED for crowd in crowds):
        yield "has_open without a pending task"
    if any(crowd.state in ("suspended", "asked", "blocked") for crowd in crowds):
        yield "has_open"  # One of its two queues has no pending task.


def inserts(crowd, first, count):
    """Return the statements that store so many rows of a crowd."""
    numbers = f"(WITH RECURSIVE s(n) AS (SELECT {first} UNION ALL SELECT n + 1 FROM s WHERE n < {first + count - 1})"
    numbers += " SELECT n FROM s) AS numbers;"
    script = f"""
        INSERT INTO inbox (number, task_id, sender, message_id, fingerprint, payload, hops)
        SELECT n, 'task ' || n, 'me', 'message ' || n, 'v1:none', '{{}}', 0 FROM {numbers}
        INSERT INTO tasks (number, queue, priority, max_attempts, received_at, deadline, state, available_at, key,
            ended_at, lease_until, owner, fence)
        SELECT n, {crowd.queue}, {crowd.priority}, 9, 0, {crowd.deadline}, '{crowd.state}', {crowd.available_at},
            {crowd.key}, {"1" if crowd.reply else "NULL"}, {"3e9" if crowd.state == "running" else "NULL"}, 'w', 1
        FROM {numbers}"""
    if crowd.reply:
        script += f"""
            INSERT INTO outbox (number, recipient, result, state, available_at, ended_at, lease_until, owner, fence)
            SELECT n, {crowd.recipient}, '"why"', '{crowd.reply}', {crowd.reply_at},
                {"1" if crowd.reply in ("sent", "dead") else "NULL"}, {"3e9" if crowd.reply == "sending" else "NULL"},
                'd', 1 FROM {numbers}"""
    return script


def add(url, crowds, times):
    """Store each crowd so many times over. SQLite numbers the next message after the highest one, so leave room."""
    run_script(
        url,
        "".join(
            inserts(crowd, (times * 20 + place) * 100_000, times * crowd.rows) for place, crowd in enumerate(crowds)
        ),
    )


class Meter:
    """Counts what the statements of an engine cost, without the listeners that would change how they are run."""

    def __init__(self, *engines):
        self.costs, self.plans = {}, {}
        self._cost, self._plans = 0, []
        self._slack = 300 if engines[0].dialect.name == "sqlite" else 12
        for engine in engines:
            sa.event.listen(engine.pool, "connect", self._watch)
            engine.dispose()

    def _watch(self, driver, _record):
        if hasattr(driver, "set_progress_handler"):
            driver.set_progress_handler(self._add_steps, 50)
            return
        driver.execute("LOAD 'auto_explain';" + "".join(f"SET auto_explain.log_{k} = {v};" for k, v in EXPLAIN.items()))
        driver.commit()
        driver.add_notice_handler(lambda notice: self._add_plan(notice.message_primary))

    def _add_steps(self):
        self._cost += 50
        return self._cost > STEPS_MAX

    def _add_plan(self, plan):
        if total := re.search(r"Buffers: shared(?: hit=(\d+))?(?: read=(\d+))?", plan):
            buffers = sum(int(count or 0) for count in total.groups())
            self._cost += buffers
            self._plans.append((buffers, plan))

    def __call__(self, name, call, *args, **kwargs):
        """Make a call, and note its cost."""
        self._cost, self._plans = 0, []
        answer = call(*args, **kwargs)
        self.costs[name], self.plans[name] = self._cost, max(self._plans, default=(0, ""))[1]
        return answer

    def check(self, before, *contents, factor=2):
        """No call costs over `factor` times as much as before. The slack is for those that cost next to nothing."""
        assert sum(before.values()) > 0
        limits = {name: factor * before[name] + self._slack for name in self.costs}
        grown = {name: (before[name], cost) for name, cost in self.costs.items() if cost > limits[name]}
        assert not grown, "\n\n".join([str(grown), *map(str, contents), *(self.plans[name] for name in grown)])


def send(measure, queue, name):
    ack = measure("send", queue.send, "a", {}, message_id=name)
    measure("send again", queue.send, "a", {}, message_id=name)
    measure("send_all", queue.send_all, [Message("ab"[number % 2], {}) for number in range(16)])
    for if_open in (None, "skip", "replace"):
        measure(f"send with a key, {if_open}", queue.send, "keyed", {}, key="line", if_open=if_open)
    for if_open in ("unique", "debounce"):
        measure(f"send with a key, {if_open}", queue.send, "bursts", {}, key="line", if_open=if_open, delay=10**6)
    measure("emit", queue.emit, name, to="a")
    measure("task", queue.task, ack.task_id)
    measure("logs", queue.logs, ack.task_id)
    measure("wait", queue.runtime.ended_task, ack.task_id)
    measure("cancel", queue.cancel, ack.task_id)
    return ack.task_id


def work(measure, queue, clock):
    claim = measure("claim", queue.claim, "w", ["a"])
    claim = measure("finish_and_claim", queue.finish_and_claim, claim, 1, ["a"])
    measure("checkpoint", queue.checkpoint, claim, 1)
    measure("steps", queue.runtime.steps, claim)
    measure("finish", queue.finish, measure("resume", queue.resume, measure("renew", queue.renew, claim)), 1)
    measure("has_open", queue.has_open, ["empty", "a"])
    assert not measure("has_open without a pending task", queue.has_open, ["empty"])
    claims = measure("claim_batch of several queues", queue.claim_batch, "w", 7, QUEUES)
    measure("fail", queue.fail, claims[0], "no")
    measure("release", queue.release, claims[1])
    measure("finish_batch", queue.finish_batch, [(claim, 1) for claim in claims[2:4]])
    updates = [Update(claims[4], Action.RENEW), Update(claims[5], Action.FINISH), Update(claims[6], Action.FINISH)]
    got = measure("exchange", queue.runtime.exchange, Exchange("w", updates, [Demand(QUEUES, 2)], QUEUES))
    updates = [Update(claim, Action.FINISH) for claim in got.claims]
    measure("usual exchange", queue.runtime.exchange, Exchange("w", updates, [Demand(("a",), 2)], numbers=got.numbers))
    separately = [Demand((name,), 1) for name in ("empty", "paused", "a")]
    measure("exchange for several queues", queue.runtime.exchange, Exchange("w", demands=separately))
    measure("finish with a key", queue.finish, measure("claim with a key", queue.claim, "w", ["keyed"]), 1)
    for names in (["paused"], ["empty"], ["paused", "empty"]):
        assert measure(f"claim of {names}", queue.claim, "w", names) is None
    queue.limit("limited", rate="100/second", running=5)
    queue.send_all([Message("limited", {}, priority=9)] * 2)
    for names in (["limited"], ["limited", "empty"]):
        queue.finish(measure(f"claim of {names}", queue.claim, "w", names), 1)
    measure("note_worker", queue.note_worker, "w", QUEUES)
    measure("fire_schedules", queue.fire_schedules)
    clock.advance(queue.settings.lease_seconds)
    measure("finish after a lease has ended", queue.finish, measure("claim after that", queue.claim, "w", ["a"]), 1)


def dispatch(measure, queue, clock):
    for names in (["me"], ["you", "me"]):
        delivery = measure(f"claim_reply for {names}", queue.claim_reply, "d", names)
        measure("settle", queue.settle, measure("renew_reply", queue.renew_reply, delivery), delivered=True)
    assert measure("claim_reply for nobody", queue.claim_reply, "d", ["nobody"]) is None
    queue.claim_reply("d")
    clock.advance(queue.settings.delivery_lease_seconds)
    delivery = measure("claim_reply after a lease has ended", queue.claim_reply, "d")
    measure("settle a failure", queue.settle, delivery, delivered=False)
    measure("recipients", queue.recipients)
    measure("claim_notice", queue.runtime.claim_notice, "d", ["boss"], "")
    for names in (["me"], ["nobody"]):
        measure(f"has_open for {names}", Dispatcher(queue, SimpleNamespace(accept=print), recipients=names).has_open)


def watch(measure, queue, task_ids):
    def look(method, names):
        def read(connection):
            return method(ReadinessSql(Unit(connection, queue.settings)), names)

        return queue.runtime.transactions.read(read, by_index=True)

    measure("watch queues", look, ReadinessSql.of_queues, QUEUES)
    measure("watch replies", look, ReadinessSql.of_recipients, ["", "me", "nobody"])
    measure("watch tasks", look, ReadinessSql.of_tasks, task_ids)


@pytest.fixture
def seconds(monkeypatch):
    """The monotonic clock, as a list of one number that only the test changes."""
    now = [time.monotonic()]
    monkeypatch.setattr(time, "monotonic", lambda: now[0])
    return now


def without_autovacuum(url):
    """Otherwise it replaces the statistics and removes the dead rows that a test has chosen."""
    if url.startswith("postgresql"):
        run_script(
            url, "".join(f"ALTER TABLE {t} SET (autovacuum_enabled = off);" for t in ("inbox", "tasks", "outbox"))
        )


def check_growth(url, seed, clock, seconds, plain_engine=None):
    """With `plain_engine`, the calls go through the repositories."""
    crowds, statistics = crowds_of(seed), STATISTICS[seed % len(STATISTICS)]
    without_autovacuum(url)
    with Queue.open(url, principal="me", backoff=2, delivery_backoff=2, clock=clock) as queue:
        engines = [queue.engine]
        if plain_engine is not None:
            engines.append(plain_engine)
            through_repositories(queue, plain_engine)
        measure = Meter(*engines)

        def call_everything(name):
            seconds[0] += 60
            queue.pause("paused")
            task_id = send(measure, queue, name)
            work(measure, queue, clock)
            dispatch(measure, queue, clock)
            watch(measure, queue, [task_id, "unknown"])
            return dict(measure.costs)

        def grow(more, times):
            if "pysqlite3" in url:  # Two copies of SQLite do not see each other's locks.
                queue.engine.dispose()
            add(url, more, times)

        def analyse(when):
            if statistics == when:
                with queue.engine.begin() as connection:  # What it stores depends on the version of SQLite.
                    connection.exec_driver_sql("ANALYZE")
                for engine in engines:
                    engine.dispose()  # SQLite reads statistics when it connects.

        queue.send_all([Message("other", {}) for _ in range(seed % 5)])
        analyse("early")
        call_everything("first")
        if statistics == "before the crowds":
            grow([Crowd("done", "'a'", "5", reply="sent", recipient="'me'")], 3)
            analyse(statistics)
        grow(crowds, 1)
        analyse("fresh")
        before = call_everything("second")
        grow(crowds, 9)
        analyse("fresh")
        call_everything("third")
        for name in limits_of(crowds):
            del measure.costs[name]
        measure.check(before, statistics, *crowds)


@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(n, marks=pytest.mark.slow) for n in range(1, int(os.environ.get(SEEDS_VARIABLE, "6"))))]
)
def test_9_20_no_call_grows_with_the_tables(database_url, clock, seconds, monkeypatch, seed):
    if seed // 3 % 2:
        monkeypatch.setenv(SHORT_PATHS_VARIABLE, "off")
    check_growth(database_url, seed, clock, seconds)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(int(os.environ.get(SEEDS_VARIABLE, "4"))))
def test_9_20_no_call_of_a_repository_grows(database_url, clock, seconds, plain_engine, monkeypatch, seed):
    if seed % 2:
        monkeypatch.setenv(SHORT_PATHS_VARIABLE, "off")
    check_growth(database_url, seed, clock, seconds, plain_engine)


@pytest.mark.slow
@only_sqlite
@pytest.mark.parametrize("seed", range(1, int(os.environ.get(SEEDS_VARIABLE, "6")), 2))
def test_9_20_no_call_grows_on_the_newest_sqlite(database_url, clock, seconds, seed):
    pytest.importorskip("pysqlite3")
    check_growth(database_url.replace("sqlite:", "sqlite+pysqlite3:"), seed, clock, seconds)


@pytest.mark.slow
@only_postgresql
@pytest.mark.parametrize("seed", range(int(os.environ.get(SEEDS_VARIABLE, "6")) // 3))
def test_9_20_no_busy_claim_grows_with_dead_rows(database_url, seconds, monkeypatch, seed):
    """Beside a transaction that keeps its snapshot. The worker has emptied one queue, and the other has a backlog."""
    if seed % 2:
        monkeypatch.setenv(SHORT_PATHS_VARIABLE, "off")
    rng = random.Random(seed)
    priority = rng.randrange(10)
    crowds = [
        Crowd("pending", "'a'", str(rng.randrange(priority, 10)), deadline="900"),
        Crowd("pending", "'b'", str(rng.randrange(priority + 1)), rows=5 * ROWS),
        Crowd("done", "'a'", "0", reply="pending", recipient="'me'"),
    ]
    without_autovacuum(database_url)
    with Queue.open(database_url, principal="me") as queue, contextlib.ExitStack() as stack:
        measure, other = Meter(queue.engine), open_engine(database_url)
        stack.callback(other.dispose)
        report = stack.enter_context(other.connect()).execution_options(isolation_level="REPEATABLE READ")
        report.exec_driver_sql("SELECT 1 FROM tasks")
        queue.send_all([Message(name, {}, priority=priority) for name in "b" + "a" * 330])
        for names in (QUEUES, ["a"]):
            queue.finish_batch([(claim, 1) for claim in queue.claim_batch("w", 100, names)])
        for _ in range(100):
            queue.claim_reply("d")
        costs = []
        for times in (1, 9):
            add(database_url, crowds, times)
            run_script(
                database_url,
                "UPDATE tasks SET state = 'done', ended_at = 1 WHERE number > 1e6 AND state = 'pending';"
                "UPDATE outbox SET state = 'sending', lease_until = 1 WHERE number > 1e6 AND state = 'pending';"
                "UPDATE outbox SET state = 'sent', lease_until = NULL, ended_at = 1 WHERE lease_until = 1;"
                + rng.choice(["", "ANALYZE;"]),
            )
            seconds[0] += 1
            for _ in range(2):  # The first one searches from the start.
                assert measure("claim", queue.claim, "w", ["a"])
                assert measure("claim_batch of several queues", queue.claim_batch, "w", 3, QUEUES)
                assert measure("claim_reply", queue.claim_reply, "d")
            costs.append(dict(measure.costs))
        measure.check(costs[0], *crowds)


@pytest.mark.slow
@only_postgresql
@pytest.mark.parametrize("priority", [0, 5])
def test_9_20_a_queue_that_others_have_emptied_is_not_read_at_each_claim(database_url, seconds, plain_engine, priority):
    """The emptied queue's dead rows have the busy queue's priority or a higher one. They cost only index reads."""
    without_autovacuum(database_url)
    with Queue.open(database_url, principal="me") as queue, plain_engine.connect() as report:
        report.execution_options(isolation_level="REPEATABLE READ").exec_driver_sql("SELECT 1 FROM tasks")
        add(database_url, [Crowd("pending", "'a'", str(priority))], 10)
        run_script(database_url, "UPDATE tasks SET state = 'done', ended_at = 1;")
        queue.send_all([Message("b", {}) for _ in range(110)])
        measure = Meter(queue.engine)
        for name, limit in (("warm up", 99), ("from the start", 1), ("from the bookmark", 1)):
            assert len(measure(name, queue.claim_batch, "w", limit, ["a", "b"])) == limit
    assert measure.costs["from the bookmark"] < measure.costs["from the start"] * 0.6


@pytest.mark.slow
@only_postgresql
def test_9_20_a_debounced_burst_does_not_read_what_it_has_replaced(database_url, clock, plain_engine):
    """Behind a running task, and in one transaction, so that PostgreSQL keeps the index entries of all of them."""
    with Queue.open(database_url, principal="me", clock=clock) as queue, plain_engine.begin() as connection:
        queue.send("a", {}, key="k")
        assert queue.claim("w", ["a"])
        for _ in range(30):
            queue.on(connection).send("a", {}, key="k", if_open="debounce", delay=60)
        entries_read = "SELECT pg_stat_get_xact_tuples_returned('ix_tasks_blocked'::regclass)"
        assert 0 < connection.exec_driver_sql(entries_read).scalar() <= 3 * 30


@pytest.mark.slow
@pytest.mark.parametrize("statistics", ["early", "fresh", "missing"])
def test_8_14_the_overview_grows_no_faster_than_what_it_counts(database_url, clock, seconds, statistics):
    """Each recipient has collected replies, and has more that have stalled."""
    without_autovacuum(database_url)
    with Queue.open(database_url, principal="me", clock=clock) as queue:
        measure, costs = Meter(queue.engine), []
        for times, recipients in ((1, 3), (30, 8), (270, 80)):
            name = f"'r' || (n % {recipients})"
            crowds = [Crowd("failed", "'a'", "0", reply=state, recipient=name, rows=8) for state in ("sent", "pending")]
            add(database_url, [*crowds, Crowd("running", "'a'", "0", rows=2)], times)
            if statistics == "fresh" or (statistics == "early" and times == 1):
                run_script(database_url, "ANALYZE;")
                queue.engine.dispose()
            seconds[0] += 60
            queue.send("a", {})
            assert measure("overview", queue.overview).attention
            costs.append(dict(measure.costs))
        measure.check(costs[1], factor=15)  # Deeper indexes cost a little more for each row.


@pytest.mark.slow
@pytest.mark.parametrize(
    "statistics", ["fresh", *(pytest.param(s, marks=pytest.mark.slow) for s in ("missing", "emptied"))]
)
def test_8_2_no_reader_grows_with_the_history(database_url, seconds, statistics):
    """What is polled, or has a time filter, costs about the same beside ten times as many ended tasks."""
    without_autovacuum(database_url)
    clock = ManualClock(1e8)
    done = Crowd("done", "'a'", "5", reply="sent", recipient="'me'")
    failed = Crowd("failed", "'a'", "5", reply="kept")
    if statistics == "emptied":
        run_script(database_url, inserts(done, 1, 500) + "DELETE FROM outbox; DELETE FROM tasks; DELETE FROM inbox;")
        run_script(database_url, "ANALYZE;")
    with Queue.open(database_url, principal="me", clock=clock) as queue:
        measure, costs = Meter(queue.engine), []
        queue.limit("b", backlog=1_000)
        for first, count in ((1, 6_000), (6_001, 54_000)):
            run_script(
                database_url,
                inserts(failed, first, count // 100)
                + inserts(done, first + count // 100, count - count // 100)
                + f"UPDATE tasks SET received_at = number * 100, ended_at = number * 100 + 1 WHERE number >= {first};"
                + "UPDATE tasks SET ended_at = received_at + 1 WHERE number = 700;"
                + "ANALYZE;" * (statistics == "fresh"),
            )
            queue.engine.dispose()
            end = (first + count) * 100
            period = {"since": end // 2, "until": end // 2 + 3_000}
            for name, criteria in {
                "since": {"since": end - 3_000},
                "ended since": {"ended_since": end - 3_000},
                "a period": period,
                "an ended period": {f"ended_{name}": at for name, at in period.items()},
                "since, by sender": {"since": end - 3_000, "sender": "me", "message_id": "message"},
            }.items():
                assert len(measure(f"list {name}", queue.tasks, **criteria)) == 30
                assert measure(f"count {name}", queue.count_tasks, with_retried=False, **criteria) == 30
            for state in ("failed", "pending", "open"):
                assert not measure(f"list {state} since", queue.tasks, since=end - 3_000, state=state)
            # Without statistics, PostgreSQL cannot know that few tasks are open.
            for state in ("running", "pending", "open", "retrying", "expired") if statistics == "fresh" else ():
                assert not measure(f"list {state}", queue.tasks, state=state)
                assert not measure(f"count {state}", queue.count_tasks, state=state, key="build-7")
            assert measure("reply", queue.replies, "task 777")
            run_script(database_url, f"UPDATE tasks SET ended_at = {end + 50} WHERE number = 700;")
            assert len(measure("list a late end", queue.tasks, ended_since=end + 10)) == 1
            assert measure("list", queue.tasks)
            assert measure("task", queue.task, "task 77")
            assert measure("wait", queue.runtime.ended_task, "task 77")
            measure("workload", queue.workload)
            totals = Totals(queue.settings)
            ended, replies = measure("totals", queue.runtime.transactions.read, totals.read, by_index=True)
            assert ended["a"] == pytest.approx(first + count, rel=0.02)
            assert replies["sent"] == pytest.approx(first + count, rel=0.05)
            costs.append(dict(measure.costs))
        measure.check(costs[0], statistics)


@pytest.mark.slow
@pytest.mark.parametrize("size", [500, pytest.param(10_000, marks=pytest.mark.release(part="soaks"))])
def test_17_10_a_claim_costs_the_same_however_many_tasks_and_tenants_wait(database_url, clock, size):
    waiting = {
        "few": [("big", None)] * (size // 10),
        "a flood": [("big", None)] * (size * 10),
        "many tenants": [(number // 2, None) for number in range(size * 2)],
        "delayed tenants": [*[("big", None)] * (size // 10), *((number, 3_600) for number in range(size))],
    }
    without_autovacuum(database_url)
    with Queue.open(database_url, principal="me", clock=clock) as queue:
        for name, tasks in waiting.items():
            queue.limit(name, per_tenant=4)
            for first in range(0, len(tasks), 10_000):
                part = tasks[first : first + 10_000]
                queue.send_all(Message(name, {}, tenant=tenant, delay=delay) for tenant, delay in part)
        measure = Meter(queue.engine)

        def work_on(name):
            for _ in range(5):
                claims = queue.claim_batch("w", 4, [name])
                assert len(claims) == 4
                queue.finish_batch([(claim, None) for claim in claims])

        for name in waiting:
            work_on(name)
            measure(name, work_on, name)
        measure.check(dict.fromkeys(waiting, measure.costs["few"]), factor=1.2)


@pytest.mark.slow
@pytest.mark.parametrize("is_analyzed_empty", [False, True])
def test_17_12_a_claim_costs_the_same_however_many_other_tenants_are_paused(database_url, clock, is_analyzed_empty):
    """Tenants that have no claimable task cost nothing, and those that have one only when their turn comes."""
    without_autovacuum(database_url)
    if is_analyzed_empty:
        run_script(database_url, "ANALYZE;")
    with Queue.open(database_url, principal="me", clock=clock) as queue:
        queue.limit("default", per_tenant=4)
        queue.send_all(Message("default", {}, tenant=f"a{number}") for number in range(500))
        measure = Meter(queue.engine)

        def work_on():
            for _ in range(10):
                claims = queue.claim_batch("w", 4)
                assert [claim.tenant[0] for claim in claims] == ["a"] * 4
                queue.finish_batch([(claim, None) for claim in claims])

        work_on()
        measure("claims", work_on)
        before = dict(measure.costs)
        tenants = [f"b{number}" for number in range(10_000)]
        pause_tenants(queue, tenants)
        queue.send_all(Message("default", {}, tenant=tenant) for tenant in tenants[:500])
        measure("claims", work_on)
        measure.check(before, factor=1.5)
