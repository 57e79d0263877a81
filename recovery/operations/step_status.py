"""How the steps of a task stand, for `explain`. Of a long value, only the start is read."""

from __future__ import annotations

import json
import time
from collections import Counter, defaultdict
from collections.abc import Hashable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from itertools import groupby
from typing import Final

from recovery.model import states
from recovery.model.encoding.display import quoted_text
from recovery.model.fields import shortened
from recovery.model.labels import asked_text
from recovery.model.messages import function_of
from recovery.model.secrets import masked_start
from recovery.model.workflows.steps import REMARKS, StepItem, StepKind, StepNote, step_title
from recovery.operations.repeats import Repeats, folded
from recovery.repositories.base import Repository
from recovery.repositories.tasks.queries import decoded
from recovery.repositories.tasks.retry_plans import RetryPlan
from recovery.repositories.workflows.step_calls import TEXT_CHARACTERS, StepCallRow, step_rows

CALLS_SHOWN_MAX: Final = 5
VALUE_SHOWN_CHARACTERS: Final = 60
KEPT: Final = "kept"
ANEW: Final = "anew"


@dataclass(frozen=True, slots=True)
class StepStatus:
    """A step of a task, or one of its calls. `target` is the queue, the person, the function or the event.

    `at` is when the call or question ended, or when the sleep ends. `question` and `answer` have the first 200
    characters, and `by` is who answered. For a step after the one that has failed the task, `in_retry` is `kept` or
    `anew`. A negative `step` is one that this retry has kept, and not yet reached. `remarks` say where a later run
    differed. `comment` has the first 200 characters of what was written beside the answer.

    `taken_at` is when the step was stored. `value` is the start of the JSON that `once` has stored, or of a call's
    result or reason. `label` is a call's title, or else the start of its prompt or the name of its function.
    For a wait, it names the sender of the event.
    """

    step: int
    kind: str
    target: str
    task_id: str | None = None
    state: str | None = None
    at: float | None = None
    question: str | None = field(default=None, repr=False)
    answer: str | None = field(default=None, repr=False)
    by: str | None = None
    name: str | None = None
    in_retry: str | None = None
    remarks: tuple[str, ...] = ()
    comment: str | None = field(default=None, repr=False, kw_only=True)
    taken_at: float | None = field(default=None, kw_only=True)
    value: str | None = field(default=None, repr=False, kw_only=True)
    label: str | None = field(default=None, repr=False, kw_only=True)

    def __str__(self) -> str:
        return self._outcome() if self.name is None else f"[{self.name}] {self._outcome()}"

    def _outcome(self) -> str:
        when = _clock_time(self.at or 0)
        value = "" if self.value is None else f" {shortened(masked_start(self.value), VALUE_SHOWN_CHARACTERS)}"
        if self.kind == StepKind.SLEEP:
            return f"sleep until {when}"
        if self.task_id is None:
            return f"{self.kind} {self.target!r}: stored{value}"
        question, answer = (
            "" if text is None else f" {quoted_text(text)}" for text in (self.question or self.label, self.answer)
        )
        outcome = f"{self.by!r} answered{answer} at {when}" if self.by else self.state or "purged"
        outcome += "" if self.comment is None else f", with the comment {quoted_text(self.comment)}"
        return f"{self.kind} {self.target!r}{question}: {outcome}{value} (task {self.task_id[:12]})"


def as_status(row: StepCallRow) -> StepStatus:
    """Return the record of such a row."""
    is_answered = row.result is not None and row.state == states.DONE
    return StepStatus(
        step=row.step,
        kind=row.kind,
        target=StepItem(row.step, row.item, row.kind, row.content, row.called).target,
        task_id=row.called,
        state=row.state,
        at=row.ended_at if row.wake_at is None else float(row.wake_at),
        question=row.payload and shortened(json.loads(row.payload)["question"], TEXT_CHARACTERS),
        answer=shortened(json.loads(str(row.result)), TEXT_CHARACTERS) if is_answered else None,
        by=row.owner if is_answered else None,
        name=row.name,
        comment=row.comment and shortened(row.comment, TEXT_CHARACTERS),
        taken_at=row.taken_at,
        value=_start_of(row.value_start or row.result_start),
        label=_sender_in(row.payload_start) if row.kind == StepKind.WAIT else row.title or _asked_in(row.payload_start),
    )


def _start_of(value: str | None) -> str | None:
    return value if value is None or len(value) <= TEXT_CHARACTERS else f"{value[: TEXT_CHARACTERS - 1]}…"


def _sender_in(wait_payload: str | None) -> str | None:
    payload = decoded(wait_payload or "null")
    return f"from {payload['sender']}" if isinstance(payload, dict) else None


def _asked_in(payload_start: str | None) -> str | None:
    payload = decoded(payload_start or "null")
    function = function_of(payload)
    return asked_text(payload) if function is None else f"{function}()"


def statuses(rows: Sequence[StepCallRow], notes: Sequence[StepNote], plan: RetryPlan | None) -> tuple[StepStatus, ...]:
    """Return the records of such rows, with what was noted about each, and what a retry would do with it."""
    remarks: dict[int, list[str]] = defaultdict(list)
    for note in notes:
        if note.kind in REMARKS:
            remarks[note.step].append(REMARKS[note.kind])
    fates = {} if plan is None else dict.fromkeys(plan.kept, KEPT) | dict.fromkeys(plan.anew, ANEW)
    return tuple(
        replace(as_status(row), in_retry=fates.get(row.step), remarks=() if row.item else tuple(remarks[row.step]))
        for row in rows
    )


def uncertain_calls(repository: Repository, plan: RetryPlan) -> Iterator[StepStatus]:
    """Yield the calls, at any depth, that a retry would repeat although they had begun their only attempt."""
    uncertain = {call.task_id for call in plan.uncertain_calls()}
    for caller in plan.walk():
        if any(call.task.task_id in uncertain for call in caller.calls):
            yield from (as_status(row) for row in step_rows(repository, caller.task.number) if row.called in uncertain)


def step_lines(steps: Sequence[StepStatus]) -> Iterator[str]:
    """Yield a line for each step and call, with the repeats of a loop folded."""
    groups = [list(group) for _, group in groupby(steps, lambda status: status.step)]
    cells = len(str(max((status.step for status in steps), default=0)))
    for items in folded(groups, _likeness):
        if isinstance(items, Repeats):
            first, last = (step_title(items.items[place][0].step) for place in (0, -1))
            yield f"{items}, from {first} to {last}"
        else:
            yield from _lines_of_step(items, cells)


def _likeness(items: Sequence[StepStatus]) -> Hashable:
    """Steps are alike whatever their values, but not if a person has answered differently or a run has differed."""
    return frozenset(
        (
            item.step < 0,
            item.kind,
            item.target,
            item.state,
            item.answer,
            item.comment,
            item.by,
            item.in_retry,
            item.remarks,
        )
        for item in items
    )


def _lines_of_step(items: Sequence[StepStatus], cells: int) -> Iterator[str]:
    """Many calls are counted, and only the first that are not done are named."""
    first = items[0]
    place = f"{first.step:>{cells}}" if first.step > 0 else step_title(first.step)
    start = place if first.taken_at is None else f"{place}  {_clock_time(first.taken_at)}"
    if len(items) > CALLS_SHOWN_MAX:
        counts = Counter(item.state or "purged" for item in items)
        name = "" if first.name is None else f"[{first.name}] "
        yield f"{start}  {name}{len(items)} calls: {', '.join(f'{n} {state}' for state, n in counts.items())}"
        items = [item for item in items if item.state != states.DONE][:CALLS_SHOWN_MAX]
    yield from (f"{start}  {item}" for item in items)
    fate = {KEPT: "a retry keeps it", ANEW: "a retry repeats it"}.get(first.in_retry or "")
    yield from (f"{' ' * len(place)}  ({text})" for text in (*first.remarks, fate) if text)


def _clock_time(seconds: float) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(seconds))


def waiting_for(steps: Sequence[StepStatus]) -> str:
    """Say what a suspended task waits for."""
    calls = [status for status in steps if status.state in states.TASK_OPEN]
    if not calls:
        return "its calls have ended; a worker or the service wakes it within a minute"
    first = calls[0]
    if first.kind == StepKind.ASK:
        what = f"an answer from {first.target!r}"
    elif first.kind == StepKind.WAIT:
        what = f"the event {first.target!r} {first.label or ''}".strip()
    else:
        what = f"{'its call' if len(calls) == 1 else f'{len(calls)} calls, the first'} to {first.target!r}"
    return f"it waits for {what}; see: recovery show {str(first.task_id)[:12]}"
