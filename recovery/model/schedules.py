"""The `Schedule` type that the API returns, and the validation of new schedules."""

from __future__ import annotations

import json
import time
from dataclasses import dataclass, field, replace
from typing import Any, Final

from recovery.errors import InvalidEnvelope
from recovery.model.encoding.canonical import canonical_json
from recovery.model.fields import one_of
from recovery.model.inputs.new_messages import Limits, listed_message
from recovery.model.intervals import Times
from recovery.model.messages import Message
from recovery.model.validation import checked_text

ONCE: Final = "once"
SKIP: Final = "skip"
MISSED: Final = "missed"
OVERLAP: Final = "overlap"
IDLE_KEEP: Final = (
    "The keep option of the schedule {name!r} deletes nothing until the replies are delivered. If nobody reads them, "
    "add --no-reply (reply_to=None). If you run `recovery deliver`, name their recipient with --reply-to (reply_to=)."
)
FUNCTION_PREFIX: Final = "cron:"
"""The name prefix of schedules that are declared on a task function with `cron=` or `every=`."""
LATE_SECONDS: Final = 60.0
"""A scheduled time counts as missed if no worker has fired it within this many seconds."""
NAME_BYTES_MAX: Final = 100
"""The maximum length of a schedule name. The name and a timestamp must fit into a message id together."""
OPTION_COLUMNS: Final = ("title", "keep", "tenant")
"""The options that are stored in a column of their own, and not in `options`."""


@dataclass(frozen=True, slots=True)
class Skip:
    """A period in which a schedule skipped `count` runs in a row.

    `reason` is `missed` if the schedule could not fire in time, or `overlap` if its previous task was still open.
    """

    first_at: float
    last_at: float
    count: int
    # If an `overlap` is due to a task that waits for a person's answer, `Schedule.question` has the question's id.
    reason: str


@dataclass(frozen=True, slots=True)
class Schedule:
    """A message that is sent on a schedule. Times are seconds since the epoch.

    - `cron`: the cron expression, or a text such as `@every 90s` for an interval.
    - `every`: the interval in seconds, if the schedule uses one.
    - `options`: the message's options that differ from their defaults, except for `title`.
    - `paused`: who paused the schedule, and why. A paused schedule has no `next_at`.
    - `last_at`: the latest scheduled time that created a task.
    - `skipped`: how many scheduled times created no task.
    - `skips`: the last ten periods in which scheduled times were skipped, each with its reason.
    - `error`: why the schedule cannot fire.
    - `question`: the id of an unanswered question that holds up the last task, and therefore the next one.
    """

    name: str
    cron: str
    zone: str
    missed: str
    overlap: bool
    sender: str
    queue: str
    payload: Any = field(repr=False, hash=False)
    reply_to: str | None
    options: dict[str, Any] = field(hash=False)
    paused: str | None
    next_at: float | None
    last_at: float | None
    last_task_id: str | None
    skipped: int
    skips: tuple[Skip, ...]
    error: str | None
    question: str | None = field(default=None, kw_only=True)
    every: float | None = field(default=None, kw_only=True)

    @property
    def skips_for_question(self) -> bool:
        """Whether the schedule is skipping runs because its last task is waiting for a person's answer."""
        return self.question is not None and bool(self.skips) and self.skips[-1].last_at > (self.last_at or 0)

    title: str | None = field(default=None, repr=False)


def check_firing(missed: object, overlap: object) -> None:
    """Validate a schedule's `missed` and `overlap` options. Raises InvalidEnvelope."""
    one_of((ONCE, SKIP)).check(missed, "missed")
    if type(overlap) is not bool:
        raise InvalidEnvelope("overlap must be True or False.", field="overlap")


def checked_schedule(
    name: str, times: Times, message: object, missed: str, overlap: bool, settings: Limits
) -> dict[str, Any]:
    """Validate a new schedule, and return the column values to store.

    Raises InvalidEnvelope for an invalid argument, or Misconfigured if the settings have no principal.
    """
    if len(checked_text(name, "name").encode()) > NAME_BYTES_MAX or name.startswith("recovery:"):
        sentence = f"name must be at most {NAME_BYTES_MAX} bytes, and not begin with 'recovery:'."
        raise InvalidEnvelope(sentence, field="name", limit=NAME_BYTES_MAX)
    check_firing(missed, overlap)
    if type(message) is not Message:
        raise InvalidEnvelope("message must be a Message(queue, payload).", field="message")
    for option in ("message_id", "deadline", "run_at", "traceparent"):
        if getattr(message, option) is not None:
            raise InvalidEnvelope(
                f"{option} cannot be set on a schedule, because all its tasks would share the value. Leave it out.",
                field=option,
            )
    checked = listed_message(message, "message", settings)
    checked = replace(checked, traceparent=None, carried=None, payload_hashes=None, aliases=None)
    checked.max_attempts = checked.unextended_attempts()  # A schedule skips its times while its last task is open.
    if checked.inherits_tenant:
        checked.tenant = None
    times.next_after(time.time())
    options = {name: value for name, value in checked.changed_options().items() if name not in OPTION_COLUMNS}
    details = options.pop("details", None)
    return {
        "name": name,
        "cron": times.expression,
        "zone": times.zone,
        "missed": missed,
        "overlap": overlap,
        "options": canonical_json(options),
        "payload": canonical_json(json.loads(checked.payload)),
        "details": details and f"[{checked.payload},{details}]",
        **{field: getattr(checked, field) for field in ("sender", "queue", "reply_to", *OPTION_COLUMNS)},
    }
