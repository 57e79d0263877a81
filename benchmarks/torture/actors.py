"""Who uses the queue: senders, workers, dispatchers, receivers and a keeper, each with habits that make trouble.

Each is a process with several threads on one `Queue`. It lives for some seconds, if nobody kills it before.
"""

from __future__ import annotations

import contextlib
import dataclasses
import itertools
import json
import logging
import os
import random
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from multiprocessing.connection import Client, Listener
from pathlib import Path
from typing import Any, NoReturn

import sqlalchemy as sa

from recovery import (
    AuthContext,
    Busy,
    Claim,
    CommitUnknown,
    Delivery,
    Envelope,
    Fenced,
    NotFound,
    PayloadCollision,
    Queue,
    Receipt,
    Receiver,
    RecoveryError,
    Unavailable,
    migrate,
)
from recovery.model.messages import GeneratedId
from recovery.testing import History
from recovery.testing.recording import RecordedQueue, RecordedReceiver

from . import batches, chunks, deletions, quick_tasks
from .faults import FaultLog, exit_at_a_commit, shift_clock
from .limits import Limits

SENDER = "torture"
AUTH = AuthContext(SENDER)
PERSON = "boss"
REQUESTS = "commands"
"""The queue whose tasks may take steps."""
LIMITS = Limits("limited", per_second=10, running=2, per_tenant=1)
TENANTS = ("a", "b", "c")
QUEUES = ("default", "shared", LIMITS.queue)
COMMAND_QUEUES = ("shared", LIMITS.queue, REQUESTS)
"""Those of `recovery work`. It competes with the hand-written workers for two of them."""
LEASE_SECONDS = 3.0
"""On two cores, the actors can keep each other waiting for more than a second."""
SETTINGS: dict[str, Any] = {
    "allowed_sources": {SENDER},
    "lease_seconds": LEASE_SECONDS,
    "delivery_lease_seconds": LEASE_SECONDS,
    "backoff": 0.1,
    "delivery_backoff": 0.1,
    "delivery_attempts": 1000,
}
OUTAGES = (Busy, Unavailable, CommitUnknown)
EXPECTED = (*OUTAGES, Fenced, PayloadCollision)
"""What faults and competitors cause. Any other error is a violation."""
OPEN_MAX = 600
ANSWER_SECONDS = 1.0
LIFE_SECONDS = (2.0, 8.0)
BURST = 12
true_time = time.time
"""Stays right in a process whose clock is shifted."""


@dataclass(frozen=True)
class Plan:
    """What every process knows. Histories go to `folder`; receivers accept replies from `listener`."""

    url: str
    prefix: str
    folder: Path
    seed: int
    listener: Listener
    database_folder: Path | None
    log: FaultLog


@dataclass(frozen=True)
class Actor:
    """One thread of a process. `subject` is its queue or receiver."""

    name: str
    subject: Any
    chance: random.Random
    plan: Plan
    numbers: Iterator[int] = dataclasses.field(default_factory=itertools.count)


def send(actor: Actor) -> None:
    """Send a message until it is acknowledged; now and then send it again, changed, or with others, or cancel it."""
    queue, chance = actor.subject, actor.chance
    number = next(actor.numbers)
    if number % 20 == 0:
        while until_answered(backlog, queue.queue) > OPEN_MAX:
            time.sleep(0.2)
    envelope = message(f"{actor.name}:{number}", chance, chance.choices((*QUEUES, REQUESTS), (4, 2, 1, 2))[0])
    ack = until_answered(queue.receive, envelope, AUTH)
    habit = chance.random()
    if habit < 0.1:
        queue.receive(envelope, AUTH)
    elif habit < 0.15:
        queue.receive(dataclasses.replace(envelope, payload={"changed": True}), AUTH)
    elif habit < 0.2:
        queue.cancel(ack.task_id)
    elif habit < 0.25:
        more = [message(f"{actor.name}:{number}:{position}", chance, REQUESTS) for position in range(BURST)]
        until_answered(queue.receive_all, [envelope, *more], AUTH)
    elif habit < 0.3:
        batches.send_some(queue.queue, AUTH, f"{actor.name}:{number}", chance)
    elif habit < 0.35:
        chunks.send_one(queue.queue, AUTH, f"{actor.name}:{number}", chance)
    elif habit < 0.38:
        quick_tasks.send_some(queue.queue, AUTH, f"{actor.name}:{number}")
    time.sleep(chance.uniform(0, 0.15))


def backlog(queue: Queue) -> int:
    """How many tasks and replies are open."""
    counts = queue.counts()
    return sum(counts.open.values()) + counts.delivery["pending"] + counts.delivery["sending"]


def message(message_id: str, chance: random.Random, queue: str) -> Envelope:
    """A message of its own size and priority. A few expire within seconds, some have a key, and some take steps."""
    seconds = chance.uniform(0.5, 3) if chance.random() < 0.05 else 3600
    # Keys come and go, because a holder in its backoff can block one for the rest of the run.
    key = f"{true_time() // 3:.0f}-{chance.randrange(2)}" if chance.random() < 0.3 else None
    takes_steps = queue == REQUESTS and chance.random() < 0.25
    if_open: Any = chance.choice((None, None, None, None, "skip", "replace", "unique", "debounce")) if key else None
    keep = deletions.KEEP_SECONDS if not takes_steps and chance.random() < 0.3 else None
    return Envelope(
        message_id=message_id if keep is None else GeneratedId(message_id),
        keep=keep,
        sender=SENDER,
        payload={"message": message_id, "text": "é" * chance.randrange(500), "takes_steps": takes_steps},
        deadline=true_time() + seconds,
        max_attempts=chance.choice((1, 3, 10)),
        queue=queue,
        priority=3 if takes_steps else chance.randrange(3),
        key=key,
        if_open=if_open,
        tenant=chance.choice((None, *TENANTS)),
        delay=0.2 if if_open == "debounce" else None,
    )


def until_answered(verb: Callable[..., Any], *arguments: Any) -> Any:
    """Repeat a call that may be repeated."""
    while True:
        try:
            return verb(*arguments)
        except OUTAGES:
            time.sleep(0.05)


def work(actor: Actor) -> None:
    """Claim one task or some, and end each in one of the ways there are."""
    queue, chance = actor.subject, actor.chance
    if chance.random() < 0.3:
        claims = queue.claim(actor.name, 5, QUEUES)
        time.sleep(chance.uniform(0, 0.02))
        queue.finish_batch([(claim, result(claim)) for claim in claims])
    else:
        claims = queue.claim(actor.name, 1, QUEUES)
        for claim in claims:
            end(queue, claim, chance)
    if not claims:
        time.sleep(0.1)


def end(queue: Any, claim: Claim, chance: random.Random) -> None:
    """Work a little, sometimes past the end of the lease; then finish, or do something else."""
    time.sleep(chance.uniform(0, 0.02))
    if chance.random() < 0.01:
        time.sleep(LEASE_SECONDS * 1.1)
        claim = queue.resume(claim)
    if chance.random() < 0.15:
        claim = chance.choice((queue.renew, queue.resume))(claim)
    habit = chance.random()
    if habit < 0.1:
        queue.fail(claim, "not today")
    elif habit < 0.12:
        queue.fail(claim, "never", retryable=False)
    elif habit < 0.18:
        queue.release(claim)
    elif habit > 0.2:  # Otherwise the task is forgotten until its lease ends.
        until_answered(queue.finish, claim, result(claim))
        if habit > 0.95:
            queue.finish(claim, result(claim))


def result(claim: Claim) -> dict[str, Any]:
    """A result that says which claim it belongs to."""
    return {"owner": claim.owner, "fence": claim.fence}


def deliver(actor: Actor) -> None:
    """Deliver a reply with the library's own loop, or by hand."""
    queue, receiver = actor.subject, RemoteReceiver(actor.plan.listener)
    if actor.chance.random() < 0.5:
        delivered = queue.dispatch_once(receiver, actor.name)
    elif delivered := queue.claim_reply(actor.name):
        deliver_by_hand(queue, receiver, delivered[0], actor.chance)
    if not delivered:
        time.sleep(0.1)


def deliver_by_hand(queue: Any, receiver: RemoteReceiver, delivery: Delivery, chance: random.Random) -> None:
    """Deliver a reply, sometimes twice, or after the end of the lease."""
    if chance.random() < 0.1:
        delivery = queue.renew_reply(delivery)
    if chance.random() < 0.02:
        time.sleep(LEASE_SECONDS * 1.1)
    try:
        for _ in range(chance.choice((1, 1, 2))):
            receiver.accept(delivery.reply_id, delivery.payload)
    except (OSError, EOFError) as error:
        queue.settle(delivery, delivered=False, error=type(error).__name__)
    else:
        queue.settle(delivery, delivered=True)


@dataclass(frozen=True)
class RemoteReceiver:
    """A receiver in another process, which may be killed or frozen at any time."""

    listener: Listener

    def accept(self, reply_id: str, payload: str) -> Receipt:
        """Deliver a reply. Raises OSError or EOFError without an answer."""
        with Client(self.listener.address) as connection:
            connection.send_bytes(json.dumps([reply_id, payload]).encode())
            if not connection.poll(ANSWER_SECONDS):
                raise TimeoutError
            return Receipt("stored", reply_id, duplicate=json.loads(connection.recv_bytes()))


def accept(actor: Actor) -> None:
    """Store one reply and apply its effect; now and then lose the answer."""
    with contextlib.suppress(OSError, EOFError), actor.plan.listener.accept() as connection:
        receipt = actor.subject.accept(*json.loads(connection.recv_bytes()))
        if actor.chance.random() > 0.05:
            connection.send_bytes(json.dumps(receipt.duplicate).encode())


def keep(actor: Actor) -> None:
    """Do what a scheduler and a curious person do."""
    actor.subject.inspect(except_queues=[batches.QUEUE, chunks.QUEUE, quick_tasks.QUEUE])
    actor.subject.reconcile()

    def look() -> None:
        actor.subject.queue.counts()
        for reply in actor.subject.queue.replies(limit=3):
            with contextlib.suppress(NotFound):  # Its keep has just ended.
                actor.subject.queue.explain(reply.task_id)

    actor.subject.note("read", look, lambda _: {})
    actor.subject.queue.fire_schedules()
    if actor.chance.random() < 0.3:
        # SQLite would reuse the highest number if that task were deleted, and it could then not be put back.
        newest = message(f"{actor.name}:{next(actor.numbers)}", actor.chance, "default")
        actor.subject.receive(dataclasses.replace(newest, keep=None), AUTH)
        deletions.delete_due(actor.plan.url, actor.plan.prefix, true_time())
    time.sleep(actor.chance.uniform(0.1, 0.5))


def attend(actor: Actor) -> None:
    """Answer the oldest questions, as others do at the same time. Now and then, cancel or retry a request."""
    queue, chance = actor.subject, actor.chance
    time.sleep(chance.uniform(0.1, 0.4))
    state = chance.choice(("suspended", "blocked", "failed", "cancelled"))
    for task in queue.queue.tasks(queue=REQUESTS, state=state, limit=3):
        if task.payload.get("takes_steps") and chance.random() < 0.3:
            (queue.cancel if task.ended_at is None else queue.retry)(task.task_id)
    for question in queue.queue.questions(PERSON)[:5]:
        queue.answer(question.task_id, f"{actor.name} says {next(actor.numbers)}", PERSON)


STEPS: dict[str, tuple[Callable[[Actor], None], int]] = {
    "sender": (send, 6),
    "worker": (work, 4),
    "dispatcher": (deliver, 3),
    "receiver": (accept, 2),
    "keeper": (keep, 1),
    "person": (attend, 2),
}
"""What each role repeats, and in how many threads."""


def live(plan: Plan, role: str, name: str) -> NoReturn:
    """Be a process of that role, in a process that was just forked."""
    logging.disable()  # The driver logs each connection that was cut.
    try:
        _live(plan, role, name, random.Random(f"{plan.seed}:{name}"))
    except EXPECTED:
        pass  # It could not open its queue.
    except BaseException:  # noqa: BLE001 - the process ends here, and whatever it was is a finding
        (plan.folder / f"{name}.error").write_text(traceback.format_exc())
    os._exit(0)


def _live(plan: Plan, role: str, name: str, chance: random.Random) -> None:
    history = History(plan.folder / f"{name}.jsonl", name, true_time, sync=False)
    if plan.database_folder is None and chance.random() < 0.2:  # On SQLite, the host's clock is the queue's.
        shift_clock(plan.log, name, chance)
    if chance.random() < 0.3:
        sa.event.listen(sa.Engine, "engine_connect", partial(exit_at_a_commit, plan.log, name, chance), once=True)
    with opened(plan.url, plan.prefix, role, history) as subject:
        # A service may open its queue and then daemonize: the parent leaves the block, and the child goes on.
        child = os.fork() if chance.random() < 0.3 else 0
        if not child:
            _use(plan, role, name, subject, chance)
    if child:
        os.waitpid(child, 0)


@contextlib.contextmanager
def opened(url: str, prefix: str, role: str, history: History) -> Iterator[Any]:
    """What this role uses. A receiver's effect is a row in a table that takes a reply as often as it comes."""

    def apply(connection: sa.Connection, reply_id: str, _payload: str) -> None:
        connection.execute(sa.text(f"INSERT INTO {prefix}applied VALUES (:reply_id)"), {"reply_id": reply_id})

    if role == "receiver":
        with Receiver.open(url, table_prefix=prefix, apply=apply) as receiver:
            yield RecordedReceiver(receiver, history)
    else:
        with Queue.open(url, table_prefix=prefix, **SETTINGS) as queue:
            yield RecordedQueue(queue, history)


def _use(plan: Plan, role: str, name: str, subject: Any, chance: random.Random) -> None:
    """Let the threads of this role run for some seconds, and do beside them what other parts of a program do."""
    step, threads = STEPS[role]
    for number in range(threads):
        thread = f"{name}.{number}"
        actor = Actor(thread, subject, random.Random(f"{plan.seed}:{thread}"), plan)
        threading.Thread(target=_repeat, args=(plan, step, actor), daemon=True).start()
    until = time.monotonic() + chance.uniform(*LIFE_SECONDS)
    while time.monotonic() < until:
        time.sleep(chance.uniform(0.2, 2))
        with contextlib.suppress(*EXPECTED):
            chance.choice((_migrate, _read_files))(plan)


def _repeat(plan: Plan, step: Callable[[Actor], None], actor: Actor) -> None:
    while True:
        try:
            step(actor)
        except RecoveryError:  # It is in the history, and the checker knows which ones are expected.
            time.sleep(0.02)
        except Exception:  # noqa: BLE001 - as in `live`
            (plan.folder / f"{actor.name}.error").write_text(traceback.format_exc())
            return


def _migrate(plan: Plan) -> None:
    migrate(plan.url, table_prefix=plan.prefix)


def _read_files(plan: Plan) -> None:
    """Open every file beside the database: closing one drops the locks that this process has on it."""
    for file in plan.database_folder.iterdir() if plan.database_folder else ():
        with contextlib.suppress(FileNotFoundError):
            file.open("rb").close()
