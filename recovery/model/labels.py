"""Build human-readable labels for tasks.

A label can quote the payload, so it must never be logged. Use `logged_name` in logs.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Sequence
from itertools import islice
from typing import Any, Final, Protocol

from recovery.model.chunks import ChunkPosition, unchanged_text
from recovery.model.cut_texts import masked_line
from recovery.model.encoding.display import printable, quoted_text
from recovery.model.excerpts import SIZE, with_sizes
from recovery.model.fields import shortened
from recovery.model.messages import EVENT_PREFIX, FUNCTION_KEY, Claim, QueueStatus, Task
from recovery.model.secrets import masked, masked_urls
from recovery.model.states import DONE
from recovery.model.suggestions import in_quotes
from recovery.model.tenants import named_tenants
from recovery.short_ids import short_id

GENERATED_ID: Final = re.compile("[0-9a-f]{24}|recovery:(then|call):.*")
CALL_ID: Final = re.compile(r"recovery:call:\w+:(?:(?P<step>\d+)|named-[\w-]+):(?P<item>\d+)(:\d+)?")
TEXT_FIELDS: Final = ("prompt", "question")
ARGUMENT_CHARACTERS = 40
ARGUMENTS_CHARACTERS = 120


class Named(Protocol):
    """The attributes of a task that are safe to log."""

    @property
    def task_id(self) -> str: ...
    @property
    def message_id(self) -> str: ...
    @property
    def queue(self) -> str: ...
    @property
    def title(self) -> str | None: ...


def label(task: Task | Claim) -> str:
    """Return a human-readable label for a task.

    The label is the first of these that exists:

    - The title.
    - The name of the function or webhook event, followed by the message id if the sender chose it.
    - The message id, if the sender chose it.
    - An excerpt of the prompt, question or payload.
    """
    if task.title is not None:
        title = masked_line(task.title)
        return f"event {title} from {task.sender}" if task.message_id.startswith(EVENT_PREFIX) else title
    if (subject := _subject(task)) is not None:
        return subject if _has_generated_id(task) else f"{subject} {task.message_id}"
    if not _has_generated_id(task):
        return task.message_id
    if (text := asked_text(task.payload)) is not None:
        return text
    data = json.dumps(masked(with_sizes(task.payload), in_links=True), ensure_ascii=False) if task.payload else ""
    if call := CALL_ID.fullmatch(task.message_id):
        step = f"step {call['step']}" if call["step"] else "named step"
        return shortened(f"{masked_urls(task.queue)}: {step}, item {int(call['item']) + 1} {data}")
    return shortened(data) or f"task of {task.queue}"


def quoted_label(task: Task) -> str:
    """Return a task's label, quoted for display in a terminal. Message ids get shell quoting, for easy pasting."""
    text = label(task)
    if task.title is None and (subject := _subject(task)) is not None:
        return text if _has_generated_id(task) else f"{printable(subject)} {in_quotes(task.message_id)}"
    return in_quotes(text) if text == task.message_id else quoted_text(text)


def call_of(task: Task) -> str | None:
    """Format a task as a shortened function call, such as `export(user_id=7)`, or return None if it has no function.

    Secrets are masked, but other arguments can still be private. Use the result only in task lists and task details.
    """
    return None if task.function is None else printed_call(task.payload)


def printed_call(payload: dict[str, Any]) -> str:
    """Format the payload of a task function as a task list shows it."""
    named = ((name, value) for name, value in masked(payload, in_links=True).items() if name != FUNCTION_KEY)
    arguments = [f"{name}={printed_argument(value)}" for name, value in islice(named, ARGUMENTS_CHARACTERS)]
    return f"{payload.get(FUNCTION_KEY, '')}({shortened(', '.join(arguments), ARGUMENTS_CHARACTERS)})"


def chunks_of(task: Task, position: ChunkPosition) -> str:
    """Format the number of a job's stored chunks, and its current arguments, which are as private as `call_of`."""
    changed_first = position.arguments | task.payload | position.arguments  # A long call is cut off at its end.
    if task.state == DONE:
        return f"{position.chunks + 1:,} done; the last was {printed_call(changed_first)}"
    text = f"{position.chunks:,} done; now at {printed_call(changed_first)}"
    return f"{text}; {unchanged_text(position.unchanged_chunks)}" if position.unchanged_chunks else text


def printed_argument(value: object) -> str:
    """Format an argument as a task list shows it: as JSON, shortened if it is long. Binary data is its size."""
    value = with_sizes(value[:ARGUMENT_CHARACTERS] if isinstance(value, list) else value)
    if isinstance(value, str) and SIZE.fullmatch(value):
        return value
    text = json.dumps(value[:ARGUMENT_CHARACTERS] if isinstance(value, str) else value, ensure_ascii=False)
    return shortened(text, ARGUMENT_CHARACTERS)


def listed_label(task: Task, *, is_quoted: bool = False) -> str:
    """Return a task's label for a task list. For a task function, it includes the arguments."""
    text = quoted_label(task) if is_quoted else label(task)
    call = call_of(task)
    if call is None:
        return text
    return f"{text} {call}" if task.title is not None else call + text.partition("()")[2]


def subject_of(function: str | None, queue: str | None) -> str:
    """Return the display name for a group of tasks: its function, such as `export()`, or otherwise its queue."""
    return f"queue {queue!r}" if function is None else f"{function}()"


def asked_text(payload: object) -> str | None:
    """Return a one-line excerpt of the payload's `prompt` or `question` field, or None if it has neither."""
    fields = payload if isinstance(payload, dict) else {}
    for name in TEXT_FIELDS:
        if isinstance(text := fields.get(name), str) and text.strip():
            return shortened(masked_urls(text))
    return None


def logged_name(task: Named) -> str:
    """Return a name for a task that is safe for logs and error messages.

    It includes an id that commands accept, and nothing from the payload.
    """
    if task.title is not None:
        return f"{short_id(task.task_id)} {quoted_text(task.title)}"
    if not _has_generated_id(task):
        return in_quotes(task.message_id)
    return f"{short_id(task.task_id)} in {quoted_text(task.queue)}"


def _subject(task: Task | Claim) -> str | None:
    """Return the name of a task's function (`export()`) or webhook event (`issues.opened`), or else None."""
    if task.function is not None:
        return f"{task.function}()"
    payload = task.payload if isinstance(task.payload, dict) else {}
    if not isinstance(event := payload.get("event"), str) or "body" not in payload or _has_generated_id(task):
        return None
    action = payload["body"].get("action") if isinstance(payload["body"], dict) else None
    return shortened(masked_urls(f"{event}.{action}" if isinstance(action, str) else event)) or None


def _has_generated_id(task: Named) -> bool:
    return GENERATED_ID.fullmatch(task.message_id) is not None


def requests_of(tasks: Sequence[Task], find: Callable[[str], Task | None]) -> dict[str, str]:
    """Return `{child task id: label of its root task}`, to show which request each task belongs to.

    `find` looks up a root that is not in `tasks`. Roots that are missing or hidden from the user are left out.
    """
    roots = {task.task_id: task.root for task in tasks if task.parent and task.root}
    listed = {task.task_id: task for task in tasks}
    requests = (listed.get(root) or find(root) for root in set(roots.values()))
    labels = {request.task_id: label(request) for request in requests if request and request.payload is not None}
    return {task_id: labels[root] for task_id, root in roots.items() if root in labels}


def paused_tenants_in(status: QueueStatus) -> str:
    """Return a phrase that names the paused tenants of a queue. It is empty if there are none."""
    pauses = status.limit.paused_tenants if status.limit else ()
    return named_tenants([pause.tenant for pause in pauses]) if pauses else ""
