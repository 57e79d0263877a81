"""Arguments that many routes share, such as the task named in the URL, and their permission checks."""

from __future__ import annotations

from collections.abc import Callable
from typing import Annotated, Any, Final, TypeAlias

from recovery.http.context import Context
from recovery.http.fields import FLAG, Field, Parameter, checked_type, in_path, in_query, list_field
from recovery.http.problems import Problem
from recovery.http.requests import claim_of, message_of, number_of
from recovery.http.schemas import KEY, NUMBER, Schema, described, ref
from recovery.http.service import check_may_work
from recovery.model import options
from recovery.model.messages import Access, Task
from recovery.model.validation import checked_names, checked_text

WAIT_SECONDS_MAX: Final = 60.0
OPTIONAL_DURATION: Final[Schema] = {"type": ["number", "string", "null"]}
"""The type of a duration that may be null."""
PAYLOAD: Final[Schema] = {"type": "object", "description": "The JSON object passed to the worker."}
OPTIONS: Final[dict[str, Schema]] = {
    **{name: described(option.rule.schema, option.description) for name, option in options.OPTIONS.items()},
    "reply_to": {"type": ["string", "null"], "description": "null: create no reply. Fetch the task to get its result."},
}
"""The JSON schema of each message option."""


def task_in_path(check_right: Callable[[Task, Access], None] | None = None) -> Parameter:
    """Declare a route argument that loads the task named in the URL path.

    The caller must be allowed to see the task. To require more, pass a `check_right` function that raises Problem.
    """

    async def read(identity: str, _: str, context: Context) -> Task:
        task = await context.service.find_visible(identity, context.access)
        if check_right is not None:
            check_right(task, context.access)
        return task

    return in_path("task", "The task id, its first 8 or more characters, or your message id.", read)


def read_worked_queues(value: object, context: Context) -> tuple[str, ...]:
    """Validate and return a list of queue names. Raises Problem unless the token may work on all of them."""
    queues = checked_names(value, "queues")
    check_may_work(queues, context.access)
    return queues


def _read_wait(text: str, name: str, _: Context) -> float:
    seconds = number_of(text, name)
    if not 0 <= seconds <= WAIT_SECONDS_MAX:
        raise Problem(422, f"{name} must be from 0 to {WAIT_SECONDS_MAX:.0f} seconds.", name, WAIT_SECONDS_MAX)
    return seconds


def _read_worker(value: Any, name: str, _: Context) -> str:
    return checked_text(checked_type(value, name, str), name)


VisibleTask: TypeAlias = Annotated[Task, task_in_path()]
WAIT: Final = in_query(
    "wait",
    "How many seconds to wait if nothing is available yet (long polling).",
    NUMBER | {"minimum": 0, "maximum": WAIT_SECONDS_MAX},
    _read_wait,
)
WORKER: Final = Field(KEY, _read_worker)
OWN_CLAIM: Final = Field(ref("UsedClaim"), lambda value, name, context: claim_of(value, context.access, name))
"""The field for a claim, which must belong to a worker of the token's principal."""
FOLLOWING: Final = Field(ref("Following"), lambda value, _, context: message_of(value, context.access))
"""The field for a follow-up message of a task. The token must be allowed to send to the message's queue."""

# Options that the finish, fail and release routes share with the updates of an exchange.
THEN: Final = list_field(FOLLOWING).described("Follow-up messages, stored in the same transaction as the result.")
RETRYABLE: Final = FLAG.described("false: the failure is permanent, so make no further attempt.")
BEGAN: Final = FLAG.described("false: the worker never started the task.")
DELAY: Final = Field(OPTIONAL_DURATION | {"minimum": 0}).described("Seconds until it is claimable again.")
