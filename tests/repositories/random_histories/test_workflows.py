"""The random walk with handlers that take steps, people who answer, events, keys and retries."""

import itertools

import pytest

from recovery import Envelope, Message
from recovery.worker import Worker
from tests.plugins.seeds import new_seeds
from tests.repositories.random_histories.model import BACKOFF_SECONDS, LEASE_SECONDS
from tests.repositories.random_histories.waiting import (
    PERSON,
    QUESTION_SECONDS,
    RETRY_SECONDS,
    SLEEP_SECONDS,
    WORKER,
    WaitingModel,
)
from tests.repositories.random_histories.walk import QUEUES, Walk

pytestmark = pytest.mark.long_module
WALKS = [(0, 120), *new_seeds(5, 400)]


class WaitingWalk(Walk):
    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.model = WaitingModel(self.clock.now)
        self.settled, self.seen = None, set()

    def script(self, depth=0):
        kinds = ["ask", "sleep", "once", "wait_for", *["call"] * (4 - 2 * depth)]
        return [
            [kind, self.event_name()]
            if kind == "wait_for"
            else [kind, *(self.script(depth + 1) for _ in range(self.random.choice((1, 2)) if kind == "call" else 0))]
            for kind in self.random.choices(kinds, k=self.random.choice((0, 0, 1) if depth else (0, 1, 2, 3)))
        ]

    def event_name(self):
        """Names come and go, so that events come early, late, twice and never."""
        return f"event {len(self.model.tasks) // 15 + self.random.randrange(2)}"

    def emit(self):
        waits = [task.sent for task in self.model.tasks.values() if "event" in task.sent.payload][-3:]
        name, to = self.random.choice(
            [*((wait.payload["event"], wait.queue) for wait in waits), (self.event_name(), "mail")]
        )
        payload = {"n": self.random.choice((1, 1, 2))}
        ack = self.call("emit", name, payload, to=to)
        assert getattr(ack, "duplicate", ack) == self.model.emit(name, to, payload)

    def message(self):
        choose = self.random.choice
        if self.random.random() < 0.1 and (known := [name for name in self.model.tasks if name.startswith("m-")]):
            return self.model.tasks[choose(known)].sent
        key = choose((None, "a", "a", "b"))
        options = {
            "key": key,
            "if_open": key and choose((None, None, "skip", "replace", "unique")),
            "priority": choose((0, 5)),
            "tenant": key and choose((None, "acme", "bolt")),
        }
        deadline, payload = self.clock.now + choose((0, 5, 12, 40, 1000, 1000)), {"script": self.script()}
        return Envelope(f"m-{next(self.numbers)}", "agent-a", payload, deadline, choose((1, 3)), **options)

    def claim(self):
        self.update_overdue()  # It can create calls, whose ids the walk must know.
        super().claim()

    def update_overdue(self):
        """Unlike `reconcile`, a claim makes no sweep, which would hide a lost wake-up."""
        self.model.update_overdue()
        assert self.call("claim", "w", ["empty"]) is None
        self.task_ids = {task.task_id: name for name, task in self.model.tasks.items()}

    def work(self):
        """Let a real worker run one handler. Its claim may be used again later."""
        self.update_overdue()
        claims, drawn = [], self.random.random()

        def handler(payload, claim, task):
            claims.append(claim)
            take = {
                "call": lambda *scripts: task.call_all([Message("mail", {"script": script}) for script in scripts]),
                "ask": lambda: [task.ask(PERSON, "Go on?", expires_in=QUESTION_SECONDS)],
                "sleep": lambda: task.sleep(SLEEP_SECONDS),
                "wait_for": lambda name: [
                    {"name": name, "payload": task.wait_for(name, sender=WORKER, expires_in=QUESTION_SECONDS)}
                ],
                "once": lambda: task.once(lambda: drawn),
            }
            return [take[kind](*scripts) for kind, *scripts in payload["script"]]

        ready = [task for task in self.model.open() if task.state == "pending" and task.available_at <= self.clock.now]
        assert Worker(self.queues[0], handler, queues=QUEUES[-1], owner="w-1").step() == bool(ready)
        for claim in claims:
            task = self.task_of(claim)
            assert task.task_id in [other.task_id for other in ready]
            task.claim(claim.owner, self.clock.now, "running")
            self.model.run(task, drawn)
        self.claims += claims * (self.random.random() < 0.2)

    def answer(self):
        if questions := [task for task in self.model.tasks.values() if task.sent.queue == PERSON]:
            (question,), text = self.some(questions), f"answer {next(self.numbers)}"
            assert self.call("answer", question.task_id, text, PERSON) is self.model.answer(question, text)

    def cancel_caller(self):
        if callers := [task for task in self.model.open() if task.state == "suspended"]:
            (task,) = self.some(callers)
            assert self.call("cancel", task.task_id) == self.model.cancel(task)

    def retry(self):
        ended = [task for task in self.model.tasks.values() if task.ended_at is not None and not task.retry]
        promising = [task for task in ended if task.steps and task.state != "done" and not task.caller]
        for task in self.some(promising or ended) if ended else ():
            ack = self.call("retry", task.task_id, expires_in=RETRY_SECONDS)
            assert getattr(ack, "task_id", ack) == self.model.retry(task)

    def reconcile(self):
        super().reconcile()
        for task in self.model.open():
            if task.caller and task.caller.ended_at is not None:
                self.model.cancel_calls(task.caller)

    def step(self):
        steps = [self.receive] * 3 + [self.work] * 9 + [self.wait, self.answer, self.retry] * 2
        steps += [self.claim, self.cancel_caller, self.reconcile, self.emit] + [self.cancel] * bool(self.task_ids)
        steps += [self.resume, self.finish, self.fail, self.release] * bool(self.claims)
        self.random.choice(steps)()
        self.model.move_on()
        self.task_ids = {task.task_id: name for name, task in self.model.tasks.items()}

    def check(self):
        """Compare all tasks that were open, or are new."""
        tasks = [
            task for task in self.queues[0].tasks(newest=False, after=self.settled, limit=1000) if not task.is_event
        ]
        assert {task.task_id for task in tasks} >= {task.task_id for task in self.model.open()}
        for task in tasks:
            model = self.task_of(task)
            assert (task.state, task.fence, task.attempts) == (
                self.model.seen_state(model),
                model.fence,
                model.attempts,
            )
            assert (task.reason or task.result, task.deadline) == (model.outcome, model.sent.deadline)
            assert task.state != "pending" or task.available_at == model.available_at
            self.seen.add(task.state)
        *_, self.settled = self.settled, *itertools.takewhile(lambda task: task.ended_at, tasks)


@pytest.mark.slow
@pytest.mark.parametrize(("seed", "steps"), WALKS)
def test_11_and_12_random_waits(open_queue, engine, clock, seed, steps):
    """After every call, each task is in the model's state. In the end, its timeline leads there without a gap."""
    queue = open_queue(principal=WORKER, lease_seconds=LEASE_SECONDS, backoff=BACKOFF_SECONDS)
    walk = WaitingWalk(seed, [queue], engine, None, clock)
    for _ in range(steps):
        walk.step()
        walk.check()
    assert walk.seen >= {"suspended", "asked", "blocked"}
    for story in map(queue.explain, walk.task_ids):
        changes = [change for change in story.timeline if change.subject == "task" and change.to_state != "retried"]
        assert [*(change.from_state for change in changes), story.task.state] == [
            "new",
            *(change.to_state for change in changes),
        ], str(story)
