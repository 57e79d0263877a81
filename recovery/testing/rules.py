"""The rules that a recorded test run must satisfy. Each rule yields its violations as `(object, observation)` pairs.

Numbers in square brackets refer to clauses of `docs/reference/contract.md`.
"""

from __future__ import annotations

import json
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from itertools import pairwise
from typing import Final, TypeAlias

from recovery.testing.evidence import (
    CLAIMING,
    ENDED,
    FINISHING,
    GIVING_UP,
    NOT_REFUSED,
    REPLY,
    RETRY_PREFIX,
    TASK,
    ClaimKey,
    Evidence,
    canonical,
    claim_key,
    digest,
    sha256,
    subject_of,
    task_of,
)
from recovery.testing.history import FAIL, UNKNOWN

Findings: TypeAlias = Iterator[tuple[str, str]]
Rule: TypeAlias = Callable[[Evidence], Findings]
EXPECTED_ERRORS: Final = ("Busy", "CommitUnknown", "Fenced", "PayloadCollision", "Unavailable")
CLOCK_SECONDS: Final = 0.001
"""The tolerance for comparing timestamps, which are floats and can have rounding errors."""


def acknowledged_is_stored(run: Evidence) -> Findings:
    """Check that each acknowledged message is stored unchanged, and that resends count as duplicates [2.7, 2.10]."""
    new: Counter[str] = Counter()
    for call in run.answered("receive"):
        name = f"task {task_of(call)}"
        if call.answered["task_id"] != task_of(call):
            yield name, f"{call} returned another task id"
        if not run.is_stored(call):
            yield name, f"{call} was acknowledged, but the message is lost or changed"
        new[name] += not call.answered["duplicate"]
    yield from ((name, f"acknowledged as new {count} times") for name, count in new.items() if count > 1)


def task_has_inbox(run: Evidence) -> Findings:
    """Check that messages and tasks match one to one, and that each task id is derived from its message [2.9]."""
    for task_id in run.message_by_id.keys() ^ run.task_by_id.keys():
        yield f"task {task_id}", "only one of message and task is stored"
    for task_id, message in run.message_by_id.items():
        name = message["message_id"]  # A retry's message id has a suffix after the original task's id.
        name = name[: len(RETRY_PREFIX) + len(task_id)] if name.startswith(RETRY_PREFIX) else name
        # A task's id is the hash of its sender and message id.
        if task_id != digest([message["sender"], name]):
            yield f"task {task_id}", "this is not the id of its message"


def one_terminal_state(run: Evidence) -> Findings:
    """Check that tasks and replies never leave a final state, such as `done` or `sent` [5.4, 7.9]."""
    for call in run.answered(*GIVING_UP):
        rows = run.task_by_id if subject_of(call) == TASK else run.reply_by_task
        confirmed = call.answered["state"]
        stored = rows.get(task_of(call), {}).get("state")
        if confirmed in (*ENDED, "sent") and stored != confirmed:
            yield claim_key(call).name, f"it was {confirmed}; now it is {stored}"


def terminal_has_one_reply(run: Evidence) -> Findings:
    """Check that every ended task has a reply, and that no open task has one [7.1]."""
    ended = {task_id for task_id, task in run.task_by_id.items() if task["state"] in ENDED}
    for task_id in ended ^ run.reply_by_task.keys():
        yield f"task {task_id}", "it has ended without a reply" if task_id in ended else "it has a reply and no end"


def reply_says_the_state(run: Evidence) -> Findings:
    """Check that each delivered reply is the JSON of its task's id, state and result [7.1, 7.4]."""
    for task_id, reply in run.reply_by_task.items():
        receipt = run.receipt_by_id.get(f"reply:{task_id}")
        task = run.task_by_id.get(task_id)
        if receipt and task:
            result = json.loads(reply["result"])
            expected = {"kind": "result", "result": result, "status": task["state"], "task_id": task_id}
            # The reply of a task in a chain has additional fields.
            if run.message_by_id.get(task_id, {}).get("root") is not None:
                expected = json.loads(receipt["payload"]) | expected
            if canonical(json.loads(receipt["payload"])) != canonical(expected):
                yield f"reply {task_id}", "what was delivered differs from the end of the task"


def reply_bytes_never_change(run: Evidence) -> Findings:
    """Check that all dispatchers and the receiver got the same bytes for each reply [7.1]."""
    hashes = defaultdict(set)
    for call in run.answered("claim_reply"):
        for delivery in call.answered["claims"]:
            hashes[delivery["task_id"]].add(delivery["payload"])
    for reply_id, receipt in run.receipt_by_id.items():
        hashes[reply_id.removeprefix("reply:")].add(sha256(receipt["payload"]))
    yield from ((f"reply {task_id}", f"{len(seen)} versions") for task_id, seen in hashes.items() if len(seen) > 1)


def fence_handed_out_once(run: Evidence) -> Findings:
    """Check that no two claims on the same task or reply got the same fencing token [3.4]."""
    for key, count in Counter(grant.key for grant in run.grants).items():
        if count > 1:
            yield key.name, f"fence {key.fence} was given {count} times"


def _successive_claims(run: Evidence) -> Iterator[tuple[ClaimKey, ClaimKey]]:
    return ((before, after) for before, after in pairwise(run.stored_claims) if before.name == after.name)


def fences_increase(run: Evidence) -> Findings:
    """Check that each claim on a task or reply has a higher fencing token than the claims before it [3.4]."""
    for before, after in _successive_claims(run):
        if run.stored_claims[after]["claimed_at"] < run.stored_claims[before]["claimed_at"] - CLOCK_SECONDS:
            yield after.name, f"fence {after.fence} is older than fence {before.fence}"


def leases_never_overlap(run: Evidence) -> Findings:
    """Check that no task or reply was claimed while an earlier lease on it was still valid [3.2, 4.3]."""
    given_up = {claim_key(call) for call in run.named(*GIVING_UP, events=NOT_REFUSED)}
    resumed = {grant.key for grant in run.grants if grant.operation.name == "resume"}
    for before, after in _successive_claims(run):
        owner = run.stored_claims[before]["owner"]
        claim = run.stored_claims[after]
        if claim["owner"] == owner and after in run.maybe_resumed:
            continue
        early = run.lease_ends.get(before, 0) - claim["claimed_at"]
        if after in resumed:
            yield after.name, f"resumed by {claim['owner']} after {owner} had claimed it"
        elif early > CLOCK_SECONDS and before not in given_up:
            yield after.name, f"claimed by {claim['owner']} {early:.3f} s before the lease of {owner} expired"


def nothing_after_the_lease(run: Evidence) -> Findings:
    """Check that each successful task was finished before its lease expired and before its deadline [4.1]."""
    maybe_renewed = {claim_key(call) for call in run.named("renew", events=(UNKNOWN,))}
    for task_id, task in run.task_by_id.items():
        key = ClaimKey(TASK, task_id, task["fence"])
        limit: float = task["deadline"]
        if key not in maybe_renewed:
            limit = min(limit, run.lease_ends.get(key, limit))
        if task["state"] == "done" and task["ended_at"] > limit + CLOCK_SECONDS:
            yield key.name, f"finished by {task['owner']} {task['ended_at'] - limit:.3f} s too late"


def no_start_after_deadline(run: Evidence) -> Findings:
    """Check that no task was claimed after its deadline."""
    for task_id, task in run.task_by_id.items():
        if task["claimed_at"] is not None and task["claimed_at"] > task["deadline"] + CLOCK_SECONDS:
            yield f"task {task_id}", f"claimed {task['claimed_at'] - task['deadline']:.3f} s after its deadline"


def attempts_in_bounds(run: Evidence) -> Findings:
    """Check that no task got more attempts than its `max_attempts`."""
    for grant in run.grants:
        task = run.task_by_id.get(grant.key.task_id)
        if task and grant.key.subject == TASK and not 1 <= grant.attempt <= task["max_attempts"]:
            yield grant.key.name, f"attempt {grant.attempt} of {task['max_attempts']}"


def hops_in_bounds(run: Evidence) -> Findings:
    """Check that no task ran at a depth of `max_hops` or more. A child task is one level deeper than its parent."""
    for task_id, message in run.message_by_id.items():
        state = run.task_by_id.get(task_id, {}).get("state")
        if message["hops"] >= run.max_hops and state not in ("hop_limit", "expired"):
            yield f"task {task_id}", f"it is {state} after {message['hops']} hops"


def one_effect(run: Evidence) -> Findings:
    """Check that the receiver applied each accepted reply exactly once, and applied nothing else [7.13]."""
    for reply_id in run.receipt_by_id.keys() | run.effect_counts.keys():
        replies = int(reply_id.removeprefix("reply:") in run.reply_by_task)
        receipts = int(reply_id in run.receipt_by_id)
        effects = run.effect_counts[reply_id]
        if (replies, receipts, effects) != (1, 1, 1):
            yield reply_id, f"{replies} replies, {receipts} receipts and {effects} effects"


def sent_has_one_effect(run: Evidence) -> Findings:
    """Check that each reply in the state `sent` took effect exactly once at the receiver [7.13]."""
    for task_id, reply in run.reply_by_task.items():
        if reply["state"] == "sent" and (effects := run.effect_counts[f"reply:{task_id}"]) != 1:
            yield f"reply {task_id}", f"it is sent, and has {effects} effects"


def answered_is_recorded(run: Evidence) -> Findings:
    """Check that every operation that reported success is reflected in the database [3.4, 5.1, 5.6]."""
    for grant in run.grants:
        if run.stored_claims.get(grant.key, {}).get("owner") != grant.owner and not run.may_be_missing(grant.key):
            yield grant.key.name, f"claimed by {grant.owner} with fence {grant.key.fence}, and no table says so"
    for call in run.answered(*FINISHING, "cancel", "retry", "answer", "accept"):
        if call.answered.get("cancelled", True) and not run.is_stored(call):
            yield call.asked.get("reply_id") or f"task {task_of(call)}", f"{call} is not stored"


def moves_are_asked_for(run: Evidence) -> Findings:
    """Check that no task was created, finished or cancelled unless a test process asked for it."""
    for task_id, task in run.task_by_id.items():
        # For tasks that have a root task, only results are checked.
        is_in_chain = run.message_by_id.get(task_id, {}).get("root") is not None
        changes = {"done"} if is_in_chain else {"received", "done", "cancelled"}
        for change in changes & {"received", task["state"]}:
            # A result counts only if it was submitted under the stored claim.
            if (task_id, change) not in run.requests:
                yield f"task {task_id}", f"it is {change}, and no history asks for what is stored"


def refused_changed_nothing(run: Evidence) -> Findings:
    """Check that an operation that the queue rejected with an error changed nothing in the database."""
    for (task_id, change), calls in run.requests.items():
        # A call can be cancelled through its caller, and a retry through the id of an earlier task.
        is_indirect = change == "cancelled" and run.message_by_id.get(task_id, {}).get("root") is not None
        is_stored = change in ("received", run.task_by_id[task_id]["state"])
        # Another operation may have asked for the same change successfully.
        if is_stored and not is_indirect and all(call.event == FAIL for call in calls):
            yield f"task {task_id}", f"it is {change}, although {calls[0]} was refused"


def unknown_is_one_of_two(run: Evidence) -> Findings:
    """Check that every claim in the database reached the worker that asked for it.

    A claim is excused if the response may have been lost, for example through a broken connection.
    """
    allowed = {call.asked["owner"]: 0 for call in run.named(*CLAIMING, "dispatch_once")}
    for call in (*run.named(*CLAIMING, events=(UNKNOWN,)), *run.named("dispatch_once")):
        allowed[call.asked["owner"]] += call.asked["limit"]
    received = {grant.key for grant in run.grants} | run.maybe_resumed
    for owner, count in Counter(row["owner"] for key, row in run.stored_claims.items() if key not in received).items():
        if count > allowed.get(owner, count):
            yield f"owner {owner}", f"{count} claims that it never heard of; its calls explain {allowed[owner]}"


def no_other_error(run: Evidence) -> Findings:
    """Check that the recorded queue operations raised only errors that the contract allows [10.1]."""
    for call in run.operations:
        too_late = ("WrongState",) if call.name in ("answer", "retry") else ()
        if call.answered.get("error") not in (None, *EXPECTED_ERRORS, *too_late) and not call.answered.get("closed"):
            cause = f", caused by {call.answered['cause']}" if "cause" in call.answered else ""
            yield call.actor, f"{call} raised {call.answered['error']}{cause}"


def journal_replays(run: Evidence) -> Findings:
    """Check that the journal omits no claim, by looking for gaps in each task's fencing tokens [3.4, 8.3]."""
    for key in run.stored_claims:
        before = key._replace(fence=key.fence - 1)
        # The fences of a reply may have gaps [7.14].
        is_missing = key.subject == TASK and key.fence > run.first_fence and before not in run.stored_claims
        if is_missing and not run.may_be_missing(before):
            yield key.name, f"the claim with fence {before.fence} is missing"


def nothing_left(run: Evidence) -> Findings:
    """Check that a test that ran to completion left no claimable task or reply, and no expired lease."""
    for subject, rows in ((TASK, run.queue.tasks), (REPLY, run.queue.outbox)) if run.drained else ():
        for row in rows:
            is_open = row["state"] in ("pending", "running", "sending")
            if is_open and (row["lease_until"] or row["available_at"]) <= run.queue.now:
                yield f"{subject} {row['task_id']}", f"it is still {row['state']}"


ALL: Final[tuple[Rule, ...]] = (
    acknowledged_is_stored,
    task_has_inbox,
    one_terminal_state,
    terminal_has_one_reply,
    reply_says_the_state,
    reply_bytes_never_change,
    fence_handed_out_once,
    fences_increase,
    leases_never_overlap,
    nothing_after_the_lease,
    no_start_after_deadline,
    attempts_in_bounds,
    hops_in_bounds,
    one_effect,
    sent_has_one_effect,
    answered_is_recorded,
    moves_are_asked_for,
    refused_changed_nothing,
    unknown_is_one_of_two,
    no_other_error,
    journal_replays,
    nothing_left,
)
