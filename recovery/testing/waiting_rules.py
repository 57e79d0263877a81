"""The checker's rules for steps, questions and keys (sections 11 and 12 of the contract)."""

from __future__ import annotations

import json
import math
from collections import Counter, defaultdict
from collections.abc import Sequence
from typing import Final

from recovery.repositories.sql.stopping import STOPPING
from recovery.testing.evidence import TASK, ClaimKey, Evidence, digest
from recovery.testing.rules import CLOCK_SECONDS, Findings, Rule
from recovery.testing.tables import Row


def stranded(open_tasks: Sequence[Row]) -> Findings:
    """Yield a violation for each open task that breaks one of two rules about waiting.

    A task must be suspended if, and only if, it has an open child task. Among open tasks with the same key, all but one
    must be blocked. `open_tasks` includes the cancelled tasks that have not stopped, because they keep their keys.
    """
    callers = {task["caller"] for task in open_tasks if task["ended_at"] is None}
    holders = Counter((task["queue"], task["key"]) for task in open_tasks if task["state"] != "blocked")
    for task in (task for task in open_tasks if task["ended_at"] is None):
        name = f"task number {task['number']}"
        is_calling = task["number"] in callers
        if is_calling != (task["state"] == "suspended"):
            yield name, f"it is {task['state']} {'with' if is_calling else 'without'} an open call"
        if task["key"] is not None and (count := holders[task["queue"], task["key"]]) != 1:
            yield name, f"it is {task['state']}, and its key has {count} holders"


def waits_for_something(run: Evidence) -> Findings:
    """Check that no task was left waiting for nothing, and that every task that had to wait for another did so."""
    stopping = {entry["fence"] for entry in run.queue.journal if entry["subject"] == STOPPING}
    yield from stranded([task for task in run.queue.tasks if task["ended_at"] is None or task["number"] in stopping])
    # Also check snapshots from during the run, because the sweep repairs a lost wake-up before the final tables are
    # read.
    yield from {(name, seen) for call in run.answered("inspect") for name, seen in call.answered["stranded"]}


def _claim_times(run: Evidence) -> defaultdict[int, list[float]]:
    times = defaultdict(list)
    for key, claim in run.stored_claims.items():
        if key.subject == TASK:
            times[claim["number"]].append(claim["claimed_at"])
    return times


def _end_of(task: Row) -> float:
    return math.inf if task["ended_at"] is None else float(task["ended_at"])


def _earliest_stops(run: Evidence) -> dict[str, float]:
    """Map each task that was cancelled while it ran to the earliest time at which its key can have passed on."""
    # A worker's own reports are not recorded, so only the claims of direct calls are known well enough.
    stops = {}
    for task in run.queue.tasks:
        key = ClaimKey(TASK, task["task_id"], task["fence"])
        was_running = task["state"] == "cancelled" and run.stored_claims.get(key) is task
        if was_running and key in run.lease_ends:
            stops[key.task_id] = run.lease_ends[key]
    for call in run.named("finish", "fail", "release"):
        if (task_id := call.asked["task_id"]) in stops:
            stops[task_id] = min(stops[task_id], call.begun)
    return stops


def key_runs_in_order(run: Evidence) -> Findings:
    """Check that a task is claimed only after all earlier tasks with the same key have ended, and have stopped."""
    stops = _earliest_stops(run)
    claimed_at = _claim_times(run)
    free_at: dict[tuple[str, str], float] = defaultdict(lambda: -math.inf)
    for task in sorted(run.queue.tasks, key=lambda task: task["number"]):
        # Skip debounced tasks, because they can take the place of an earlier task.
        if task["key"] is not None and task.get("burst_at") is None:
            queue_and_key = task["queue"], task["key"]
            if any(at < free_at[queue_and_key] - CLOCK_SECONDS for at in claimed_at[task["number"]]):
                yield f"task {task['task_id']}", "it was claimed while an earlier task of its key was open"
            free_at[queue_and_key] = max(free_at[queue_and_key], _end_of(task), stops.get(task["task_id"], 0))


def caller_waits_for_its_calls(run: Evidence) -> Findings:
    """Check that no task was claimed while one of its child tasks was still open."""
    claimed_at = _claim_times(run)
    for call in run.queue.tasks:
        began = call["received_at"] + CLOCK_SECONDS
        ended = _end_of(call) - CLOCK_SECONDS
        if any(began < at < ended for at in claimed_at[call["caller"]]):
            yield f"task {call['task_id']}", "its caller was claimed while it was open"


def steps_return_what_is_stored(run: Evidence) -> Findings:
    """Check that each workflow step returned its stored result every time that the handler was replayed."""
    stored = defaultdict(list)
    # The stored result is the value of a `once` step, or the results of the step's child tasks in their order.
    for item in sorted(run.queue.steps, key=lambda item: item["item"]):
        is_done = run.task_by_id.get(item["called"], {}).get("state") == "done"
        value = run.reply_by_task.get(item["called"], {}).get("result") if is_done else item["value"]
        stored[item["task_id"], item["step"]].append(digest(json.loads(value)) if value else "")
    for call in run.answered("step"):
        task_id = call.asked["task_id"]
        step = call.asked["step"]
        # A failed call deletes the steps after it.
        is_deleted = not stored[task_id, step] and run.task_by_id.get(task_id, {}).get("state") == "failed"
        if call.answered["results"] != stored[task_id, step] and not is_deleted:
            yield f"task {task_id}", f"step {step} returned something else in {call}"


ALL: Final[tuple[Rule, ...]] = (
    waits_for_something,
    key_runs_in_order,
    caller_waits_for_its_calls,
    steps_return_what_is_stored,
)
