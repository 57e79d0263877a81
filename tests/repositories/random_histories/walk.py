"""A random walk that makes the same calls on the queue and on the model."""

import itertools
import random
from typing import Any

from recovery import Envelope, Fenced, PayloadCollision, WrongState
from tests.plugins.queues import AUTH
from tests.repositories.random_histories.model import BACKOFF_SECONDS, LEASE_SECONDS, MAX_HOPS, Model

OWNERS = ("w-1", "w-2")
QUEUES = (("default",), ("mail",), ("default", "mail"))
RESULTS = (1, {"a": [None]})


class Walk:
    """Makes random calls on two queues and on the model, and compares what they return."""

    def __init__(self, seed, queues, engine, receiver, clock):
        self.random = random.Random(seed)
        self.queues, self.engine, self.receiver, self.clock = queues, engine, receiver, clock
        self.model = Model(clock.now)
        self.numbers, self.task_ids, self.claims, self.deliveries = itertools.count(1), {}, [], []

    def call(self, name, *args, **kwargs):
        """Call a method of one of the queues, and return its answer, or the class of its refusal.

        Sometimes it is called in a transaction that is rolled back first. That must make no difference.
        """
        queue = self.random.choice(self.queues)
        if self.random.random() < 0.1 and name not in ("dispatch_once", "reconcile"):
            with self.engine.connect() as connection, connection.begin() as transaction:
                answer_of(getattr(queue.on(connection), name), *args, **kwargs)
                transaction.rollback()
        return answer_of(getattr(queue, name), *args, **kwargs)

    def task_of(self, claim):
        """The model's task of a claim or a delivery."""
        task_id = getattr(claim, "task_id", None) or claim.reply_id.removeprefix("reply:")
        return self.model.tasks[self.task_ids[task_id]]

    def some(self, items, count=1):
        """Some of the latest items, perhaps one of them twice."""
        return self.random.choices(items[-self.random.choice((2, 4, 8)) :], k=count)

    def message(self):
        """A new message, or one that is known, or one with a known id and other content."""
        choose = self.random.choice
        known = list(self.model.tasks.values())
        if known and self.random.random() < 0.2:
            return choose(known[-8:]).sent
        number = next(self.numbers) if self.random.random() < 0.95 else 1
        content: dict[str, Any] = {"queue": choose(("default", "default", "mail")), "priority": choose((0, 0, 5))}
        deadline = self.clock.now + choose((0, 5, 12, 40, 1000, 1000))
        hops = choose((0, 0, 0, 0, MAX_HOPS - 1, MAX_HOPS))
        return Envelope(f"m-{number}", "agent-a", {"n": number}, deadline, choose((1, 2, 3)), hops, **content)

    def receive(self):
        """Send one to three messages in one transaction."""
        messages = [self.message() for _ in range(self.random.choice((1, 1, 1, 2, 3)))]
        expected = self.model.receive(messages)
        acks = self.call("receive_all", messages, AUTH)
        assert (None if acks is PayloadCollision else [ack.duplicate for ack in acks]) == expected
        if expected is not None:
            self.task_ids |= {ack.task_id: message.message_id for message, ack in zip(messages, acks, strict=True)}

    def wait(self):
        """Let time pass, often until the very end of a lease or a backoff."""
        seconds = self.random.choice((1, 1, 2, BACKOFF_SECONDS, 5, LEASE_SECONDS))
        self.model.now = self.clock.advance(seconds)

    def claim(self):
        """Claim up to three tasks."""
        asked = self.random.choice(OWNERS), self.random.choice((1, 1, 3)), self.random.choice(QUEUES)
        expected = self.model.claim(*asked)
        claims = self.call("claim_batch", *asked)
        assert [(self.task_ids[claim.task_id], claim.fence, claim.attempt) for claim in claims] == expected
        self.claims += claims

    def renew(self):
        """Renew a claim."""
        (claim,) = self.some(self.claims)
        task, renewed = self.task_of(claim), self.call("renew", claim)
        if self.model.holds(task, claim):
            task.lease_until = self.clock.now + LEASE_SECONDS
            assert renewed.lease_until == task.lease_until
        else:
            assert renewed is Fenced

    def resume(self):
        """Resume a claim, perhaps a second time."""
        (claim,) = self.some(self.claims)
        task = self.task_of(claim)
        expected, resumed = self.model.resume(task, claim), self.call("resume", claim)
        if expected:
            assert (resumed.fence, resumed.attempt, resumed.lease_until) == (
                task.fence,
                task.attempts,
                task.lease_until,
            )
            self.claims.append(resumed)
        else:
            assert resumed is Fenced

    def finish(self):
        """Finish up to three tasks."""
        items = [
            (claim, self.random.choice(RESULTS)) for claim in self.some(self.claims, self.random.choice((1, 1, 3)))
        ]
        expected = [self.model.finish(self.task_of(claim), claim, result) for claim, result in items]
        if len(items) == 1:
            assert self.call("finish", *items[0]) is (None if expected[0] else Fenced)
        else:
            assert [verdict.ok for verdict in self.call("finish_batch", items)] == expected

    def fail(self):
        """End an attempt as failed."""
        (claim,) = self.some(self.claims)
        task, retryable = self.task_of(claim), self.random.random() < 0.7
        self.model.notice_end(task, claim)
        expected = self.model.fail(task, "no", retryable=retryable) if self.model.holds(task, claim) else Fenced
        assert self.call("fail", claim, "no", retryable=retryable) == expected

    def release(self):
        """Give a task back."""
        (claim,) = self.some(self.claims)
        task = self.task_of(claim)
        self.model.notice_end(task, claim)
        expected = self.model.release(task) if self.model.holds(task, claim) else Fenced
        assert self.call("release", claim) == expected

    def cancel(self):
        """Cancel a task."""
        (task_id,) = self.some(list(self.task_ids))
        expected = self.model.cancel(self.model.tasks[self.task_ids[task_id]])
        assert self.call("cancel", task_id) == expected

    def claim_reply(self):
        """Claim a reply."""
        owner = self.random.choice(OWNERS)
        expected = self.model.claim_reply(owner)
        delivery = self.call("claim_reply", owner)
        assert (delivery is None) == (expected is None)
        if delivery is not None:
            name = self.task_ids[delivery.reply_id.removeprefix("reply:")]
            assert (name, delivery.fence, delivery.attempt) == expected
            self.deliveries.append(delivery)

    def settle(self):
        """Store the outcome of a delivery."""
        (delivery,) = self.some(self.deliveries)
        outcome = {"delivered": self.random.random() < 0.3, "permanent": self.random.random() < 0.2}
        reply = self.task_of(delivery).reply
        expected = self.model.settle(reply, **outcome) if self.model.holds(reply, delivery) else Fenced
        assert self.call("settle", delivery, **outcome) == expected

    def dispatch(self):
        """Deliver a reply to the receiver."""
        expected = self.model.claim_reply("dispatcher")
        sent = self.call("dispatch_once", self.receiver)
        assert (sent is None) == (expected is None)
        if expected is not None:
            self.model.settle(self.model.tasks[expected[0]].reply, delivered=True, permanent=False)

    def reconcile(self):
        """Update all that is overdue."""
        expected = (self.model.update_overdue(), self.model.update_overdue_replies(), ())
        done = self.call("reconcile")
        assert (done.tasks, done.replies, done.unsettled) == expected

    def step(self):
        """Make one call."""
        steps = [self.receive] * 5 + [self.wait] * 3 + [self.claim] * 4 + [self.claim_reply] * 3
        steps += [self.cancel] if self.task_ids else []
        steps += (
            [self.renew, self.resume, self.finish, self.finish, self.finish, self.fail, self.release]
            if self.claims
            else []
        )
        steps += [self.settle] * 3 if self.deliveries else []
        self.random.choice([*steps, self.dispatch, self.reconcile])()

    def check(self):
        """Compare what a caller can read of the latest tasks."""
        queue = self.random.choice(self.queues)
        tasks = self.model.tasks
        states = [self.model.seen_state(task) for task in tasks.values()]
        counts = queue.counts()
        assert {name: number for name, number in (counts.open | counts.ended).items() if number} == {
            state: states.count(state) for state in states
        }
        for task_id, name in list(self.task_ids.items())[-12:]:
            story, expected = queue.explain(task_id), tasks[name]
            outcome = (expected.outcome, None) if expected.state == "done" else (None, expected.outcome)
            assert (story.task.result, story.task.reason) == outcome
            for subject, row, model in (("task", story.task, expected), ("reply", story.reply, expected.reply)):
                assert (row is None) == (model is None)
                if row is not None:
                    compare(row, model, [step for step in story.timeline if step.subject == subject])


def answer_of(method, *args, **kwargs):
    """What a call returned, or the class of the refusal that it raised."""
    try:
        return method(*args, **kwargs)
    except (Fenced, PayloadCollision, WrongState) as refusal:
        return type(refusal)


def compare(row, expected, steps):
    """A task or reply is as the model says, and its timeline leads there without a gap."""
    for column in ("state", "owner", "fence", "attempts", "available_at", "lease_until"):
        assert getattr(row, column) == getattr(expected, column), column
    assert steps[-1].to_state == row.state
    assert all(one.to_state == two.from_state for one, two in itertools.pairwise(steps))
    assert [step.fence for step in steps if step.to_state in ("running", "sending")] == list(range(1, row.fence + 1))
