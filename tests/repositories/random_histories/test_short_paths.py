"""The short paths of PostgreSQL never decide otherwise than the repositories (9.17).

One random history runs on two databases, with the short paths and without. Answers and tables must be the same.
"""

from __future__ import annotations

import contextlib
import dataclasses
import random

import pytest
import sqlalchemy as sa

from recovery import ManualClock, Message, Queue, RecoveryError
from recovery.model.exchange import Action, Demand, Exchange, Update
from recovery.model.logs import Log
from recovery.model.workflows.steps import Note, StepNote
from recovery.storage.schema import tables
from recovery.storage.transactions import SHORT_PATHS_VARIABLE
from recovery.testing import run_claimable
from tests.plugins.databases import only_postgresql
from tests.plugins.queues import AUTH, LEASE_SECONDS, SETTINGS, envelope
from tests.plugins.seeds import new_seeds

pytestmark = only_postgresql
STEPS = 250
QUEUES = (("a",), ("a",), ("b",), ("a", "b"))
RESULTS = (None, 1, 0.1, "ü\x00\"'\\", {"list": [1e300, 2**70]})
TABLES = " UNION ALL ".join(f"SELECT '{name}' || row::text FROM {name} row" for name in tables().metadata.tables)

# A stored function that undoes its work would use up a number of the sequence.
WITHOUT_GAPS = """
CREATE FUNCTION next_number() RETURNS bigint LANGUAGE sql AS 'SELECT coalesce(max(number), 0) + 1 FROM inbox';
ALTER TABLE inbox ALTER number DROP IDENTITY IF EXISTS, ALTER number SET DEFAULT next_number()
"""


class InTransactions:
    """A queue that makes the calls that have stored functions in transactions of an application."""

    def __init__(self, queue, engine):
        self.queue = queue
        self.engine = engine

    def __getattr__(self, name):
        if name not in ("receive", "claim_batch", "finish", "finish_and_claim"):
            return getattr(self.queue, name)

        def call(*arguments, **options):
            with self.engine.connect() as connection:
                connection.begin()
                try:
                    return getattr(self.queue.on(connection), name)(*arguments, **options)
                finally:  # A call that raises has left nothing behind.
                    connection.commit()

        return call


def plain(answer):
    """Return all of an answer, including the fields that `==` leaves out."""
    if dataclasses.is_dataclass(answer):
        return type(answer), {field.name: plain(getattr(answer, field.name)) for field in dataclasses.fields(answer)}
    if isinstance(answer, Exception):
        return type(answer), str(answer)
    return list(map(plain, answer)) if isinstance(answer, list | tuple) else answer


class History:
    """Random calls, most of them usual. What it does next depends only on the seed and on earlier answers."""

    def __init__(self, queue, connection, seed):
        self.queue, self.clock, self.connection = queue, queue.settings.clock, connection
        self.calls = queue
        self.random = random.Random(seed)
        self.claims, self.earlier_claims, self.numbers, self.sent = [], [], {}, 0

    def step(self):
        """Make one call, and return its name, its answer and the rows of all tables."""
        weights = {self.send: 12, self.claim: 4, self.finish: 3, self.finish_batch: 2, self.exchange: 6, self.wait: 1}
        weights |= {self.call: 1, self.cancel: 0.5, self.pause: 0.5, self.damage: 0.3, self.spend: 0.3}
        weights |= {self.finish_and_claim: 3}
        (call,) = self.random.choices(list(weights), list(weights.values()))
        try:
            answer = call()
        except RecoveryError as error:
            answer = error
        return call.__name__, plain(answer), sorted(self.connection.exec_driver_sql(TABLES).scalars())

    def sometimes(self, **choices):
        return {name: self.random.choice(values) for name, values in choices.items() if self.random.random() < 0.1}

    def send(self):
        self.sent += 1
        now = self.clock.now
        options = {"deadline": None, "queue": self.random.choice("aab")}
        options["key"] = self.random.choice([None, None, None, None, "k", "l"])
        options |= self.sometimes(priority=[3, 9], max_attempts=[1, 2], reply_to=[None, "other"], hops=[3, 4])
        options |= self.sometimes(keep=[60], tenant=["t"])
        options |= self.sometimes(budget_usd=[1.0], title=["a title"], payload=[{"n": "ü\x00"}])
        options |= self.random.choice([self.sometimes(delay=[0.1, 5]), self.sometimes(run_at=[now - 5, now + 5])])
        options |= self.random.choice([self.sometimes(expires_in=[5]), self.sometimes(deadline=[now, now + 5])])
        return self.calls.receive(envelope(str(self.sent - (self.random.random() < 0.1)), **options), AUTH)

    def call(self):
        self.sent += 1
        self.queue.send("request", {}, message_id=f"request {self.sent}")
        run_claimable(self.queue, lambda _, task: task.call("a", {}), queues=["request"])

    def claim(self):
        claims = self.calls.claim_batch(self.random.choice("vw"), self.random.randint(1, 4), self.random.choice(QUEUES))
        self.claims += claims
        return claims

    def take(self, most):
        """Return some claims, a few of them used before or forged."""
        self.random.shuffle(self.claims)
        claims = [self.claims.pop() for _ in range(min(len(self.claims), self.random.randint(1, most)))]
        self.earlier_claims += claims
        if self.earlier_claims and self.random.random() < 0.2:
            claims.append(self.random.choice(self.earlier_claims[-8:]))
        forgeries = {"owner": ["x", "\x00"], "fence": [0, 2, 2**70], "task_id": ["0" * 64]}
        hidden = {"key": None, "message_id": ""}
        changes = (hidden, hidden, {}, {}, {}, {}, {}, {}, None, None, None)
        return [
            dataclasses.replace(claim, **(self.sometimes(**forgeries) if change is None else change))
            for claim, change in zip(claims, self.random.choices(changes, k=len(claims)), strict=True)
        ]

    def finish(self):
        for claim in self.take(1):
            self.calls.finish(claim, self.random.choice(RESULTS), **self.sometimes(then=[[Message("b", {})]]))

    def finish_and_claim(self):
        queues = self.random.choice(QUEUES)
        claims = [self.calls.finish_and_claim(claim, self.random.choice(RESULTS), queues) for claim in self.take(1)]
        self.claims += filter(None, claims)
        return claims

    def finish_batch(self):
        return self.queue.finish_batch([(claim, self.random.choice(RESULTS)) for claim in self.take(5)])

    def exchange(self):
        claims = list({claim.task_id: claim for claim in self.take(5) if claim.fence < 2**70}.values())
        actions = self.random.choices([Action.FINISH, Action.FAIL, Action.RENEW], [10, 1, 1], k=len(claims))
        unusual = {"log": [Log("half")], "notes": [[StepNote(1, Note.NOT_REACHED)]], "isolate": [True]}
        unusual["result"] = ['"ü\\t\\n"']
        updates = [
            Update(claim, action, **{"result": f'"{place}"', **self.sometimes(**unusual)})
            for place, (claim, action) in enumerate(zip(claims, actions, strict=True))
        ]
        demands = [Demand(queues, self.random.randint(1, 4)) for queues in QUEUES]
        demands = self.random.sample(demands, self.random.choice([0, 1, 1, 1, 2]))
        options = {"numbers": self.numbers, "is_idle": True}
        options |= self.sometimes(isolated_from=[("a", "b")], numbers=[{}, dict.fromkeys(self.numbers, 1)])
        answer = self.queue.runtime.exchange(Exchange("w", updates, demands, **options))
        self.claims += answer.claims
        self.numbers |= answer.numbers
        return answer

    def wait(self):
        self.clock.advance(self.random.choice([LEASE_SECONDS / 2, LEASE_SECONDS]))

    def cancel(self):
        return [self.queue.cancel(claim.task_id) for claim in self.claims[-1:]]

    def pause(self):
        self.random.choice([self.queue.pause, self.queue.unpause])("b")

    def damage(self):
        self.connection.exec_driver_sql("UPDATE inbox SET payload = '{' WHERE number = (SELECT max(number) FROM inbox)")

    def spend(self):
        self.connection.exec_driver_sql(
            "INSERT INTO task_costs SELECT number, 'run', number, task_id, 2 FROM inbox JOIN tasks USING (number)"
            " WHERE budget_usd IS NOT NULL ON CONFLICT DO NOTHING"
        )


@pytest.fixture(params=["statements", "stored functions"])
def histories(request, new_migrated, monkeypatch, seed):
    """The same history with the short paths and without."""
    with contextlib.ExitStack() as stack:
        both = []
        for switch in ("on", "off"):
            monkeypatch.setenv(SHORT_PATHS_VARIABLE, switch)
            queue = stack.enter_context(Queue.open(new_migrated(), **SETTINGS, principal="me", clock=ManualClock()))
            beside = sa.create_engine(queue.engine.url, isolation_level="AUTOCOMMIT", poolclass=sa.NullPool)
            history = History(queue, stack.enter_context(beside.connect()), seed)
            history.connection.exec_driver_sql(WITHOUT_GAPS)
            if switch == "on" and request.param == "stored functions":
                engine = sa.create_engine(queue.engine.url)
                stack.callback(engine.dispose)
                history.calls = InTransactions(queue, engine)
            both.append(history)
        yield both


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, *new_seeds(5)])
def test_9_17_both_paths_leave_the_same_tables(histories, monkeypatch):
    short, long = histories
    for number in range(STEPS):
        monkeypatch.setenv(SHORT_PATHS_VARIABLE, "on")
        with_short_paths = short.step()
        monkeypatch.setenv(SHORT_PATHS_VARIABLE, "off")
        assert with_short_paths == long.step(), f"step {number}"
    assert short.queue.counts().ended["done"] > 30


@pytest.mark.parametrize("seed", [0])
@pytest.mark.parametrize("start", [{}, {"delay": 5}, {"run_at": ManualClock().now + 5}], ids=["now", "delay", "run_at"])
def test_9_17_both_paths_plan_the_same_deletion_of_a_task_with_a_key(histories, monkeypatch, start):
    """A later send can replace such a task, which then ends before its time."""
    rows = []
    for history, switch in zip(histories, ("on", "off"), strict=True):
        monkeypatch.setenv(SHORT_PATHS_VARIABLE, switch)
        for number in range(2):  # A connection's first write uses no stored function.
            history.calls.receive(envelope(str(number), key=f"key {number}", keep=60, **start), AUTH)
        rows.append(sorted(history.connection.exec_driver_sql(TABLES).scalars()))
    assert rows[0] == rows[1]
