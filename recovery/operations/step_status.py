"""Describe the status of a workflow's steps, for `Queue.explain` and `recovery show`."""

from __future__ import annotations

import json
from collections import Counter, defaultdict
from collections.abc import Hashable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from itertools import groupby
from typing import Final

from recovery.model import states
from recovery.model.cut_texts import masked_line
from recovery.model.durations import clock_time
from recovery.model.encoding.display import quoted_text
from recovery.model.fields import shortened
from recovery.model.labels import asked_text
from recovery.model.messages import function_of
from recovery.model.secrets import MASK, SECRET_NAME, masked_start, masked_urls
from recovery.model.workflows.steps import REMARKS, StepItem, StepKind, StepNote, step_title
from recovery.operations.repeats import Repeats, folded
from recovery.repositories.sql.common import Sql
from recovery.repositories.sql.queries import decoded
from recovery.repositories.sql.retries.retry_plans import RetryPlan
from recovery.repositories.sql.workflows.step_calls import TEXT_CHARACTERS, StepCallRow, step_rows
from recovery.short_ids import short_id

CALLS_SHOWN_MAX: Final = 5
VALUE_SHOWN_CHARACTERS: Final = 60
KEPT: Final = "kept"
ANEW: Final = "anew"


@dataclass(frozen=True, slots=True)
class StepStatus:
    """The status of one workflow step, or of one child task within a step.

    - `step`: the step's number. In a retried task, a negative number marks a step from the earlier run that is still
      waiting to be reused.
    - `target`: the queue, person, function or event that the step refers to.
    - `at`: when the child task or question ended, or when the sleep ends.
    - `question`, `answer`, `comment`: the first 200 characters of the question, its answer and the answer's comment.
    - `by`: the person who answered.
    - `in_retry`: what retrying the task would do with this step: `kept` (reuse it) or `anew` (run it again). It is set
      only for the steps after the one that made the task fail.
    - `remarks`: descriptions of how a replay differed from the stored step.
    - `taken_at`: when the step was stored.
    - `value`: the JSON that `once` stored, or a child task's result or failure reason. Long values are truncated.
    - `label`: a child task's title, or else the beginning of its prompt or the name of its function. For a `wait_for`
      step, the label names the event's sender.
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
        when = clock_time(self.at or 0)
        value = "" if self.value is None else f" {_excerpt(masked_start(self.value), VALUE_SHOWN_CHARACTERS)}"
        function = (self.label or "").partition("(")[0]
        is_secret = SECRET_NAME.search(f"{self.name} {self.target} {function}")  # Such as `task.once(get_token)`.
        if value and is_secret and self.state not in states.TASK_BAD_ENDS:
            value = f" {MASK}"
        if self.kind == StepKind.SLEEP:
            return f"sleep until {when}"
        if self.task_id is None:
            return f"{self.kind} {self.target!r}: stored{value}"
        subject = self.question or (self.label and masked_line(self.label))
        question, answer = ("" if text is None else f" {quoted_text(text)}" for text in (subject, self.answer))
        outcome = f"{self.by!r} answered{answer} at {when}" if self.by else self.state or "purged"
        outcome += "" if self.comment is None else f", with the comment {quoted_text(self.comment)}"
        return f"{self.kind} {self.target!r}{question}: {outcome}{value} (task {short_id(self.task_id)})"


def as_status(row: StepCallRow) -> StepStatus:
    """Convert a step's database row to a `StepStatus`."""
    is_answered = row.result is not None and row.state == states.DONE
    return StepStatus(
        step=row.step,
        kind=row.kind,
        target=StepItem(row.step, row.item, row.kind, row.content, row.called).target,
        task_id=row.called,
        state=row.state,
        at=row.ended_at if row.wake_at is None else float(row.wake_at),
        question=row.payload and _excerpt(json.loads(row.payload)["question"]),
        answer=_excerpt(json.loads(str(row.result))) if is_answered else None,
        by=row.owner if is_answered else None,
        name=row.name,
        comment=row.comment and _excerpt(row.comment),
        taken_at=row.taken_at,
        value=_start_of(row.value_start or row.result_start),
        label=_sender_label(row.payload_start)
        if row.kind == StepKind.WAIT
        else row.title or _label_from_payload(row.payload_start),
    )


def _start_of(value: str | None) -> str | None:
    return value if value is None or len(value) <= TEXT_CHARACTERS else f"{value[: TEXT_CHARACTERS - 1]}…"


def _excerpt(text: str, characters_max: int = TEXT_CHARACTERS) -> str:
    return shortened(masked_urls(text), characters_max)


def _sender_label(wait_payload: str | None) -> str | None:
    payload = decoded(wait_payload or "null")
    return f"from {payload['sender']}" if isinstance(payload, dict) else None


def _label_from_payload(payload_start: str | None) -> str | None:
    payload = decoded(payload_start or "null")
    function = function_of(payload)
    return asked_text(payload) if function is None else f"{function}()"


def statuses(rows: Sequence[StepCallRow], notes: Sequence[StepNote], plan: RetryPlan | None) -> tuple[StepStatus, ...]:
    """Build a `StepStatus` for each stored step, including any warnings and whether a retry would run it again."""
    remarks: dict[int, list[str]] = defaultdict(list)
    for note in notes:
        if note.kind in REMARKS:
            remarks[note.step].append(REMARKS[note.kind])
    retry_actions = {}
    if plan is not None:
        retry_actions = {number: ANEW if number in plan.raised else KEPT for number in plan.kept}
        retry_actions |= dict.fromkeys(plan.anew, ANEW)
    return tuple(
        replace(
            as_status(row), in_retry=retry_actions.get(row.step), remarks=() if row.item else tuple(remarks[row.step])
        )
        for row in rows
    )


def uncertain_calls(repository: Sql, plan: RetryPlan) -> Iterator[StepStatus]:
    """Yield the child tasks that were meant to run only once, but that retrying their workflow would run again."""
    uncertain = {call.task_id for call in plan.uncertain_calls()}
    for caller in plan.walk():
        if any(call.task.task_id in uncertain for call in caller.calls):
            yield from (as_status(row) for row in step_rows(repository, caller.task.number) if row.called in uncertain)


def step_lines(steps: Sequence[StepStatus]) -> Iterator[str]:
    """Yield a display line for each workflow step and child task, with repeated loop iterations collapsed."""
    groups = [list(group) for _, group in groupby(steps, lambda status: status.step)]
    width = len(str(max((status.step for status in steps), default=0)))
    for items in folded(groups, _comparison_key):
        if isinstance(items, Repeats):
            first, last = (step_title(items.items[place][0].step) for place in (0, -1))
            yield f"{items}, from {first} to {last}"
        else:
            yield from _lines_of_step(items, width)


def _comparison_key(items: Sequence[StepStatus]) -> Hashable:
    """Return a value that is equal for similar workflow steps, so that the display can collapse a loop."""
    # Ignore stored values, but include answers and remarks, so that steps which differ in these stay visible.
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


def _lines_of_step(items: Sequence[StepStatus], width: int) -> Iterator[str]:
    """Yield the display lines for one workflow step.

    If the step has many child tasks, show their counts by state, and list only the first few that are not done.
    """
    first = items[0]
    place = f"{first.step:>{width}}" if first.step > 0 else step_title(first.step)
    start = place if first.taken_at is None else f"{place}  {clock_time(first.taken_at)}"
    if len(items) > CALLS_SHOWN_MAX:
        counts = Counter(item.state or "purged" for item in items)
        name = "" if first.name is None else f"[{first.name}] "
        yield f"{start}  {name}{len(items)} calls: {', '.join(f'{n} {state}' for state, n in counts.items())}"
        items = [item for item in items if item.state != states.DONE][:CALLS_SHOWN_MAX]
    yield from (f"{start}  {item}" for item in items)
    retry_note = {KEPT: "a retry keeps it", ANEW: "a retry repeats it"}.get(first.in_retry or "")
    yield from (f"{' ' * len(place)}  ({text})" for text in (*first.remarks, retry_note) if text)


def waiting_for(steps: Sequence[StepStatus]) -> str:
    """Return a sentence that describes what a suspended task is waiting for."""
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
    return f"it waits for {what}; see: recovery show {short_id(str(first.task_id))}"
