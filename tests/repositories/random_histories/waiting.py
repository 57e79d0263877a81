"""The model with steps, questions, keys and retries. Calls and retries are named by their task ids.

A payload has the `script` of its handler: `["call", SCRIPT, …]`, `["ask"]`, `["sleep"]`, `["once"]`, and
`["wait_for", NAME]`.
"""

from dataclasses import dataclass, field, replace
from unittest.mock import ANY

from recovery import Envelope, PayloadCollision, WrongState
from recovery.testing.evidence import digest
from tests.repositories.random_histories.model import Model, Task

WORKER, PERSON = "firm", "boss"
SLEEP_SECONDS, QUESTION_SECONDS, RETRY_SECONDS = 3, 20, 500


@dataclass
class OneOf:
    """Equals each of the values, where the contract leaves a choice."""

    values: list
    __hash__ = None

    def __eq__(self, other):
        return other in self.values


@dataclass
class Step:
    calls: list = field(default_factory=list)
    value: object = None
    wake_at: float = 0


@dataclass
class WaitingTask(Task):
    task_id: str = ""
    received_at: float = 0
    caller: object = field(default=None, repr=False, compare=False)
    retry: object = None
    is_retry: bool = False
    has_ended_in_call: bool = False
    steps: list = field(default_factory=list)

    def latest(self):
        return self.retry.latest() if self.retry else self

    def last_calls(self):
        return self.steps[-1].calls if self.steps else []


class WaitingModel(Model):
    def __init__(self, now):
        super().__init__(now)
        self.events = {}

    def open(self):
        return [task for task in self.tasks.values() if task.ended_at is None]

    def line(self, sent):
        tasks = [task for task in self.tasks.values() if (task.sent.queue, task.sent.key) == (sent.queue, sent.key)]
        return [task for task in tasks if sent.key and (self.may_run(task) or self.waits_for_calls_to_stop(task))]

    def may_run(self, task):
        return task.ended_at is None or task.stopping_until is not None

    def has_running_calls(self, caller):
        calls = [task for task in self.tasks.values() if task.caller is caller]
        return any(self.may_run(call) or self.has_running_calls(call) for call in calls)

    def waits_for_calls_to_stop(self, task):
        return task.has_ended_in_call and self.has_running_calls(task)

    def open_calls(self, caller):
        return [task for task in self.open() if task.caller is caller]

    def _add(self, sent, task_id=None, caller=None, available_at=0):
        line, task_id = self.line(sent), task_id or digest([sent.sender, sent.message_id])
        state = "asked" if sent.queue == PERSON else "blocked" if line or "event" in sent.payload else "pending"
        own = {"task_id": task_id, "received_at": self.now, "caller": caller, "number": len(self.tasks)}
        task = self.tasks[sent.message_id] = WaitingTask(max(self.now, available_at), state, sent=sent, **own)
        blocked = [other for other in line[1:] if not self.is_late(other)]
        same_work = [other for other in line if len({other.sent.tenant, sent.tenant} - {None}) < 2]
        alike = [other for other in same_work if other.ended_at is None]
        is_last_alike = blocked and blocked[-1] in same_work
        blocked = [other for other in blocked if other in same_work]
        if self.is_late(task):
            self.end(task, "expired", "deadline reached")
        elif (sent.queue, sent.payload.get("event")) in self.events:
            self.end(task, "done", self.events[sent.queue, sent.payload["event"]])
        elif sent.if_open == "unique" and (others := [other for other in alike if not self.is_late(other)]):
            self.end(task, "cancelled", f"skipped for the open task {others[0].task_id}")
        elif is_last_alike and sent.if_open == "skip" and not blocked[-1].is_retry:
            reasons = [f"skipped for the blocked task {other.task_id}" for other in blocked if not other.is_retry]
            self.end(task, "cancelled", OneOf(reasons) if blocked[0].is_retry else reasons[0])
        elif sent.if_open == "replace":
            for other in blocked:
                self.end(other, "cancelled", f"replaced by task {task_id}")
        return task

    def emit(self, name, queue, payload):
        """Whether the event is a duplicate."""
        event = {"name": name, "payload": payload}
        if (queue, name) in self.events:
            return self.events[queue, name] == event or PayloadCollision
        self.events[queue, name] = event
        for wait in self.open():
            if (wait.sent.queue, wait.sent.payload.get("event")) == (queue, name) and not self.is_late(wait):
                self.end(wait, "done", event)
        return False

    def move_on(self):
        """End a transaction: nothing is left suspended without an open call, or blocked without a holder."""
        for task in self.open():
            if task.state == "suspended" and not self.open_calls(task):
                task.requeue(self.now)
            elif task.state == "blocked" and task.sent.key and self.line(task.sent)[0] is task:
                task.state = "pending"
                if not self.is_late(task):
                    self._retry_calls(task)

    def expire(self, task):
        task.has_ended_in_call = task.state == "suspended"
        super().expire(task)

    def update_overdue(self):
        updated = super().update_overdue()
        self.move_on()
        return updated

    def run(self, task, drawn):
        """Run the handler of a claimed task. A new `once` returns `drawn`."""
        results = []
        for number, (kind, *scripts) in enumerate(task.sent.payload["script"]):
            if number == len(task.steps):
                if kind != "once":
                    return self._wait(task, kind, scripts)
                task.steps.append(Step(value=drawn))
                task.attempts = 1
            step = task.steps[number]
            if any(call.state != "done" for call in step.calls):
                return self.end(task, "failed", ANY)
            results.append([call.outcome for call in step.calls] or step.value)
        return self.end(task, "done", results)

    def _wait(self, task, kind, scripts):
        step, deadline = Step(), task.sent.deadline
        if kind == "sleep":
            step.wake_at = self.now + SLEEP_SECONDS
            if step.wake_at >= deadline:
                return self.end(task, "failed", ANY)
        elif kind in ("ask", "wait_for"):
            scripts, deadline = scripts or [[]], min(deadline, self.now + QUESTION_SECONDS)
        task.steps.append(step)
        for item, script in enumerate(scripts):
            name = digest([WORKER, f"recovery:call:{task.task_id}:{len(task.steps)}:{item}"])
            sent = Envelope(name, WORKER, {"script": script}, deadline, queue=PERSON if kind == "ask" else "mail")
            if kind == "wait_for":
                sent = replace(sent, payload={"event": script}, queue=task.sent.queue)
            step.calls.append(self._add(sent, name, task))
        task.requeue(step.wake_at or self.now)
        task.state, task.attempts, task.resumable = "suspended" if step.calls else "pending", 0, set()
        return task.state

    def answer(self, question, text):
        task = question
        while task is not None:
            if task.ended_at is not None or self.is_late(task):
                return WrongState
            task = task.caller
        question.owner = PERSON
        self.end(question, "done", text)
        return None

    def cancel(self, task):
        was_suspended = task.latest().state == "suspended"
        is_cancelled = super().cancel(task.latest())
        if is_cancelled:
            task.latest().has_ended_in_call = was_suspended
            self.cancel_calls(task.latest())
        return is_cancelled

    def cancel_calls(self, caller):
        for call in self.open_calls(caller):
            self._abandon(call)
            self.cancel_calls(call)

    def _abandon(self, call):
        if super().cancel(call):
            call.outcome = "its caller has ended"

    def _abandon_below(self, task):
        for call in task.last_calls():
            if call.state != "done":
                self._abandon(call)
                self._abandon_below(call)

    def retry(self, task):
        """The id of the retry of a task that has ended."""
        if task.caller or task.state == "done":
            return WrongState
        self._abandon_below(task)
        retry = self._copy(task, self.now + RETRY_SECONDS)
        if retry.state != "blocked":
            self._retry_calls(retry)
        return retry.task_id

    def _copy(self, task, deadline, caller=None):
        name = digest([task.sent.sender, f"recovery:retry:{task.task_id}"])
        wake_at = max(self.now, task.steps[-1].wake_at if task.steps else 0)
        deadline = min(deadline + wake_at - self.now, caller.sent.deadline if caller else 1e9)
        sent = replace(task.sent, message_id=name, deadline=deadline, if_open=None)
        task.retry = self._add(sent, name, caller, wake_at)
        task.retry.is_retry = True
        task.retry.steps = [replace(step, calls=[*step.calls]) for step in task.steps]
        return task.retry

    def _retry_calls(self, task):
        calls = task.last_calls()
        for item, call in enumerate(calls):
            if call.state != "done":
                has_own = call.sent.deadline < call.caller.sent.deadline
                seconds = call.sent.deadline - call.received_at if has_own else 1e9
                calls[item] = self._copy(call, self.now + seconds, task)
        for call in self.open_calls(task):
            task.state = "suspended"
            self._retry_calls(call)
