"""The checker's input: the recorded operations and table rows of a test run, with lookups that the rules share.

Task ids and hashes are deliberately reimplemented here, so that the checker does not inherit a bug from the library.
"""

from __future__ import annotations

import hashlib
import json
import math
from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Final, NamedTuple

from recovery.testing.history import ENDINGS, OK, UNKNOWN, Operation
from recovery.testing.tables import QueueRows, ReceiverRows, Row

TASK: Final = "task"
REPLY: Final = "reply"
ENDED: Final = ("done", "failed", "cancelled", "expired", "hop_limit")
MAX_HOPS: Final = 16
CLAIMING: Final = ("claim", "finish_and_claim", "resume", "claim_reply")
FINISHING: Final = ("finish", "finish_and_claim")
GIVING_UP: Final = ("fail", "release", "settle")
RETRY_PREFIX: Final = "recovery:retry:"
NOT_REFUSED: Final = (OK, UNKNOWN)


@dataclass(frozen=True, slots=True)
class Violation:
    """A broken rule, with the affected task, reply or database, and what was observed."""

    rule: str
    subject: str
    seen: str

    def __str__(self) -> str:
        return f"{self.rule}: {self.subject}: {self.seen}"


class ClaimKey(NamedTuple):
    """Identifies one claim on a task or on its reply."""

    subject: str
    task_id: str
    fence: int

    @property
    def name(self) -> str:
        return f"{self.subject} {self.task_id}"


class Grant(NamedTuple):
    """A claim that a test process received, as recorded in its history file."""

    key: ClaimKey
    owner: str
    attempt: int
    lease_until: float
    operation: Operation


@dataclass(frozen=True)
class Evidence:
    """The input to the checker's rules: the recorded operations and the final table rows of a test run."""

    operations: Sequence[Operation]
    queue: QueueRows
    receiver: ReceiverRows
    max_hops: int = MAX_HOPS
    drained: bool = False

    def named(self, *names: str, events: Collection[str] = ENDINGS) -> Iterator[Operation]:
        """Return the recorded operations with the given names and outcomes."""
        return (call for call in self.operations if call.name in names and call.event in events)

    def answered(self, *names: str) -> Iterator[Operation]:
        """Return the recorded operations with the given names that succeeded."""
        return self.named(*names, events=(OK,))

    @cached_property
    def message_by_id(self) -> dict[str, Row]:
        return {row["task_id"]: row for row in self.queue.inbox}

    @cached_property
    def task_by_id(self) -> dict[str, Row]:
        return {row["task_id"]: row for row in self.queue.tasks}

    @cached_property
    def reply_by_task(self) -> dict[str, Row]:
        return {row["task_id"]: row for row in self.queue.outbox}

    @cached_property
    def receipt_by_id(self) -> dict[str, Row]:
        return {row["reply_id"]: row for row in self.receiver.receipts}

    @cached_property
    def effect_counts(self) -> Counter[str]:
        """How many times the receiving application processed each reply, by reply id.

        This counts the rows of the table passed as `check(own_effects=...)`, or by default of the `receipts` table.
        """
        effects = self.receiver.own_effects
        return Counter(self.receipt_by_id.keys() if effects is None else effects)

    @cached_property
    def stored_claims(self) -> dict[ClaimKey, Row]:
        """The database row of every claim that was ever made on a task or a reply."""
        # The latest claim comes from the row of the task or reply, and earlier claims come from the journal.
        rows = [(TASK, row) for row in self.queue.tasks] + [(REPLY, row) for row in self.queue.outbox]
        rows += [(row["subject"], row) for row in self.queue.journal if row["subject"] in (TASK, REPLY)]
        claims = {
            ClaimKey(subject, row["task_id"], row["fence"]): row
            for subject, row in rows
            if row["number"] and row["claimed_at"] is not None
        }
        return dict(sorted(claims.items()))

    def was_put_off_again(self, key: ClaimKey) -> bool:
        """Whether a claim is missing from the journal only because the task's function was paused.

        During a pause, workers claim a task and put it back over and over. The journal keeps only the last such claim.
        """
        later = (row for other, row in self.stored_claims.items() if other[:2] == key[:2] and other.fence > key.fence)
        return key not in self.stored_claims and next(later, {}).get("kind") == "function_paused"

    @cached_property
    def earlier_chunks(self) -> set[ClaimKey]:
        """The claims that are missing from the journal because it keeps only the last chunk of a job.

        A job that has more such gaps than earlier chunks has no excuse for any of them.
        """
        counts = {row["task_id"]: row.get("chunks", 0) for row in self.queue.tasks}
        excused: set[ClaimKey] = set()
        for last in (key for key, row in self.stored_claims.items() if row.get("kind") == "chunk"):
            earlier = {last._replace(fence=fence) for fence in range(self.first_fence, last.fence)}
            gaps = [key for key in earlier - self.stored_claims.keys() if not self.was_put_off_again(key)]
            excused.update(gaps if len(gaps) < counts[last.task_id] else ())
        return excused

    def may_be_missing(self, key: ClaimKey) -> bool:
        """Whether the queue has deleted a claim's journal entry on purpose."""
        return key in self.earlier_chunks or self.was_put_off_again(key)

    @cached_property
    def first_fence(self) -> int:
        """The fence of a new task's first claim. A deletion or a restore raises it."""
        return 1 + max((int(row["fence"]) for row in self.queue.journal if not row["number"]), default=0)

    @cached_property
    def grants(self) -> list[Grant]:
        """Every claim that a process reported receiving during the test."""
        return [
            Grant(
                ClaimKey(subject_of(call), claim["task_id"], claim["fence"]),
                call.asked["owner"],
                claim["attempt"],
                claim["lease_until"],
                call,
            )
            for call in self.answered(*CLAIMING, "handle")
            for claim in call.answered["claims"]
        ]

    @cached_property
    def maybe_resumed(self) -> set[ClaimKey]:
        """The claims that `queue.resume()` may have created, even if the worker never received the response."""
        keys = set()
        for call in self.named("resume"):
            # Include calls that raised Fenced. A call whose response was lost is retried, and the retry can fail
            # although the first try succeeded.
            if call.event in NOT_REFUSED or call.answered["error"] == "Fenced":
                last = call.answered["claims"][0]["fence"] if call.event == OK else math.inf
                key = ClaimKey(TASK, task_of(call), call.asked["fence"] + 1)
                while key.fence <= last and self.stored_claims.get(key, {}).get("owner") == call.asked["owner"]:
                    keys.add(key)
                    key = key._replace(fence=key.fence + 1)
        return keys

    @cached_property
    def lease_ends(self) -> dict[ClaimKey, float]:
        """When each claim's lease was due to expire, counting the renewals that the test recorded."""
        # Leave out the claims that handlers recorded, because workers renew and release them without recording it.
        ends = {grant.key: grant.lease_until for grant in self.grants if grant.operation.name != "handle"}
        for call in self.answered("renew", "renew_reply"):
            ends[claim_key(call)] = max(ends.get(claim_key(call), 0), call.answered["lease_until"])
        return ends

    @cached_property
    def requests(self) -> dict[tuple[str, str], list[Operation]]:
        """The recorded queue operations that could explain each change to a task, keyed by `(task_id, change)`.

        `change` is "received" (the task was created), "done" or "cancelled".
        """
        requests = defaultdict(list)
        for call in self.named("receive", "cancel", "answer", "handle", *FINISHING):
            if self.is_stored(call):
                change = {"receive": "received", "cancel": "cancelled"}.get(call.name, "done")
                requests[task_of(call), change].append(call)
                if call.asked.get("if_open"):
                    for task_id in self._cancelled_by(call):
                        requests[task_id, "cancelled"].append(call)
        return dict(requests)

    @cached_property
    def _cancelled_for(self) -> defaultdict[str, list[str]]:
        """The ids of the cancelled tasks, grouped by the reason for their cancellation."""
        task_ids = defaultdict(list)
        for task_id, reply in self.reply_by_task.items():
            if self.task_by_id.get(task_id, {}).get("state") == "cancelled":
                task_ids[json.loads(reply["result"])].append(task_id)
        return task_ids

    def _cancelled_by(self, call: Operation) -> list[str]:
        """Return the ids of the tasks that a recorded `send(if_open=...)` may have cancelled.

        `if_open` settles a clash with an open task that has the same key. "skip" and "unique" cancel the new task,
        whereas "replace" and "debounce" cancel older ones.
        """

        def sender_queue_and_key(task_id: str) -> tuple[object, ...]:
            task = self.task_by_id[task_id]
            return self.message_by_id.get(task_id, {}).get("sender"), task["queue"], task["key"]

        own_id = task_of(call)
        others = (
            [own_id]
            if call.asked["if_open"] in ("skip", "unique")
            else self._cancelled_for[f"replaced by task {own_id}"]
        )
        # Only unclaimed tasks with the same sender, queue and key as the message qualify.
        return [
            other
            for other in others
            if sender_queue_and_key(other) == sender_queue_and_key(own_id) and self.task_by_id[other]["owner"] is None
        ]

    def with_retries(self, task_id: str) -> Iterator[Row]:
        """Yield a task's row, then the rows of the tasks created by retrying it (contract clause 5.8)."""
        while task_id in self.task_by_id:
            yield self.task_by_id[task_id]
            task_id = digest([self.message_by_id.get(task_id, {}).get("sender"), RETRY_PREFIX + task_id])

    def is_stored(self, call: Operation) -> bool:
        """Return whether the tables contain the change that an operation asked for."""
        if call.name == "accept":
            receipt = self.receipt_by_id.get(call.asked["reply_id"])
            return receipt is not None and sha256(receipt["payload"]) == call.asked["payload"]
        task = self.task_by_id.get(task_of(call))
        if task is None:
            return False
        if call.name == "receive":
            return self._is_received(call)
        if call.name == "cancel":
            return any(row["state"] == "cancelled" for row in self.with_retries(task["task_id"]))
        if call.name == "retry":
            return any(row["task_id"] == call.answered.get("task_id") for row in self.with_retries(task["task_id"]))
        if call.name in GIVING_UP:
            return self.stored_claims.get(claim_key(call), {}).get("ended_at") is not None
        return self._is_finished(call, task)

    def _is_received(self, call: Operation) -> bool:
        message = self.message_by_id.get(task_of(call))
        if message is None:
            return False
        content = {"payload": digest(json.loads(message["payload"])), "fingerprint": message["fingerprint"]}
        return all(call.asked.get(name, value) == value for name, value in content.items())

    def _is_finished(self, call: Operation, task: Row) -> bool:
        reply = self.reply_by_task.get(task["task_id"])
        if reply is None or task["state"] != "done" or digest(json.loads(reply["result"])) != call.asked["result"]:
            return False
        if call.name == "answer":
            return bool(task["owner"] == call.asked["owner"])
        # A worker may resume its handler's claim, which raises the fence.
        resumes = max(0, task["resumes"]) if call.name == "handle" else 0
        return bool(task["owner"] == call.asked["owner"] and 0 <= task["fence"] - call.asked["fence"] <= resumes)


def subject_of(call: Operation) -> str:
    """Return the constant TASK if a recorded operation acts on a task, or REPLY if it acts on a reply."""
    return REPLY if call.name in ("claim_reply", "renew_reply", "settle") else TASK


def claim_key(call: Operation) -> ClaimKey:
    """Identify the claim that was passed to a recorded call, such as `finish(claim)`."""
    return ClaimKey(subject_of(call), call.asked["task_id"], call.asked["fence"])


def task_of(call: Operation) -> str:
    """Return the id of the task that a recorded operation acts on."""
    return call.asked.get("task_id") or digest([call.asked["principal"], call.asked["message_id"]])


def canonical(value: Any) -> str:
    """Serialize a value as canonical JSON (contract clause 2.9)."""
    return json.dumps(value, sort_keys=True, separators=(",", ":"), ensure_ascii=False)


def sha256(text: str) -> str:
    """Return the SHA-256 hex digest of a string."""
    return hashlib.sha256(text.encode()).hexdigest()


def digest(value: Any) -> str:
    """Return the SHA-256 hex digest of a value's canonical JSON."""
    return sha256(canonical(value))
