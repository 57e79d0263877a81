"""Every filter gives the same rows on both databases, and by every way in: those that plain Python chooses (8.2)."""

import random
import re
from urllib.parse import urlencode

import pytest

from recovery import AuthContext, Envelope
from recovery.model.failures import cause_of
from recovery.model.filters import CRITERIA
from recovery.model.states import TASK_ENDED

PIECES = ("a", "A", "é", "É", "e\u0301", "%", "_", "\\", "*", "[a]", " ", "'", "1", "😀", "retry:")
NAMES = ("q", "Q", "q ", "q%", "é", "1", "1.0")
ERRORS = ("no", "KeyError: 'a%_' (at shop.py:3)", "KeyError: [A] (at shop.py:4)", "no; \\ *")
TEXTS = ("a", "A", "_", "\\", "*", "[a]", "'", "😀")
"""Pieces that are in no function's name."""
MEETS = {
    "argument": lambda task, value: task.payload.get("note") == value,
    "error": lambda task, part: part.lower() in error_of(task).lower(),
    "cause": lambda task, cause: error_of(task) and cause_of(error_of(task)) == cause,
    "text": lambda task, part: part in task.message_id or part.lower() in error_of(task).lower(),
    "search": lambda task, value: value in task.message_id,
    "state": lambda task, state: (
        task.state == state
        or (state == "retrying" and task.message_id == "again")
        or (state == "open" and task.ended_at is None)
    ),
    "message_id": lambda task, part: part in task.message_id,
    "root": lambda task, root: root in (task.root, task.task_id),
    "since": lambda task, since: task.received_at >= since,
    "until": lambda task, until: task.received_at < until,
    "ended_since": lambda task, since: task.ended_at is not None and task.ended_at >= since,
    "ended_until": lambda task, until: task.ended_at is not None and task.ended_at < until,
}
"""Any other criterion is equal to the field of its name."""


def error_of(task):
    return (task.last_error if task.ended_at is None else task.reason) or ""


def meets(task, wanted):
    return all(
        MEETS[name](task, value) if name in MEETS else getattr(task, name) == value for name, value in wanted.items()
    )


def fill(queue, clock, rng):
    """Store tasks in every state, with retries, children and expired leases."""
    clock.advance(1_700_000_000)
    for number in range(28):
        clock.advance(rng.choice([0, 0.1, 1 / 3]))
        sender, name = rng.choice(NAMES), rng.choice(NAMES)
        options = [{}, {}, {}, {}, {}, {"hops": 99}, {"deadline": 1}][number % 7]
        message_id = f"{number}{''.join(rng.choices(PIECES, k=4))}"
        payload = {"recovery:function": NAMES[number % 5], "inner": {"recovery:function": NAMES[number % 3]}}
        payload["note"] = TEXTS[number % len(TEXTS)]
        tenant = (None, *NAMES)[number % 5]
        queue.receive(Envelope(message_id, sender, payload, queue=name, tenant=tenant, **options), AuthContext(sender))
        if options:
            continue
        claim = queue.claim("w", [name])
        if number % 7 == 0:
            queue.send(name, {}, message_id=f"child {number}", parent=claim)
            queue.finish(claim, 1)
        elif number % 7 == 1:
            queue.fail(claim, ERRORS[number % 4], retryable=False)
            queue.retry(claim.task_id)
        elif number % 7 == 2:
            queue.cancel(claim.task_id)
    queue.send("again", {}, message_id="again")
    queue.fail(queue.claim("w", ["again"]), "no")
    clock.advance(7)


def random_filter(tasks, rng):
    task = rng.choice(tasks)
    values = {"root": task.root or task.task_id, "message_id": "".join(rng.choices(PIECES, k=rng.choice([1, 1, 2])))}
    values |= {name: rng.choice(tasks).received_at for name in CRITERIA if name.endswith(("since", "until"))}
    values["search"] = values["error"] = values["message_id"].strip() or "a"
    values["text"] = values["argument"] = rng.choice(TEXTS)
    values["cause"] = cause_of(rng.choice(ERRORS))
    names = rng.sample(list(CRITERIA), rng.randint(1, 3))
    chosen = {name: values[name] if name in values else getattr(task, name) for name in names}
    return {name: value for name, value in chosen.items() if value is not None}


@pytest.mark.slow
def test_8_2_any_filter(open_queue, clock, remote, api, token, command):
    rng, queue = random.Random(21), open_queue(principal="q", allowed_sources=NAMES)
    fill(queue, clock, rng)
    tasks = queue.tasks()
    assert {task.state for task in tasks} >= {"pending", "running", *TASK_ENDED}
    assert [status.queue for status in queue.queues()] == sorted({task.queue for task in tasks})
    filters = [random_filter(tasks, rng) for _ in range(60)] + [{"message_id": piece} for piece in PIECES]
    filters += [{name: piece} for name in ("error", "text", "argument") for piece in TEXTS]
    filters += [{"cause": cause_of(error)} for error in ERRORS]
    filters += [{"state": state} for state in CRITERIA["state"].rule.schema["enum"]]
    for number, wanted in enumerate(filters):
        expected = [task for task in tasks if meets(task, wanted)]
        assert queue.tasks(**wanted) == expected, wanted
        if expected:
            assert queue.tasks(**wanted, newest=False, limit=2, after=expected[-1]) == expected[::-1][1:3]
        if number % 5:
            continue
        assert remote.tasks(**wanted) == expected, wanted
        html = api.page(f"/tasks?{urlencode(wanted)}", Cookie=f"recovery={token}")[1]
        assert re.findall('id="t-(.{64})"', html) == [task.task_id for task in expected], wanted
        options = [f"{CRITERIA[name].usage.split()[0]}={value}" for name, value in wanted.items()]
        listed = command.run("list", "--json", "--limit", 99, "--url", api.url, *options).json_lines()
        bounds = {name.removeprefix("ended_") for name in wanted}
        is_period = "until" in bounds or ("since" in bounds and "state" not in bounds)
        expected_ids = [task.task_id for task in expected if is_period or not task.retried_as]
        assert [task["task_id"] for task in listed] == expected_ids
    for name in NAMES:
        assert queue.replies(recipient=name) == [reply for reply in queue.replies() if reply.recipient == name]
