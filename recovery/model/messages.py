"""What callers hand in and get back. Payloads, results and error texts are left out of every `repr`."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import KW_ONLY, astuple, dataclass, field
from datetime import datetime, timedelta
from enum import Enum
from typing import Any, ClassVar, Final, Literal, Protocol, TypeVar

from recovery.compat.fields import complete_fields, former_field
from recovery.model.encoding import canonical
from recovery.model.queue_limits import QueueLimit

DEFAULT_QUEUE: Final = "default"
DEFAULT_QUEUES: Final = (DEFAULT_QUEUE,)
QUESTION_ATTEMPTS: Final = 0
"""Only questions and waits for events have this `max_attempts`, which keeps workers from attempting them."""
EVENT_PREFIX: Final = "recovery:event:"
"""The message id of an event goes on with a hash of its queue and its name."""
AWAITED_KEY: Final = "recovery:events"
"""The key of a wait's payload that lists the names of its events."""
FUNCTION_KEY: Final = "recovery:function"
"""The key of a payload that names a task function. No parameter can have this name."""
Duration = float | timedelta
T = TypeVar("T")


def as_seconds(value: T | timedelta) -> T | float:
    """Return the seconds of a timedelta, and anything else as it is."""
    return timedelta.total_seconds(value) if isinstance(value, timedelta) else value


class DefaultNumber(int):
    """The default of an option. Its type tells it from the same number as an argument."""


DEFAULT_MAX_ATTEMPTS: Final = DefaultNumber(3)


class Recipient(Enum):
    """Who gets the reply if nobody is named."""

    SENDER = "the sender"


SENDER: Final = Recipient.SENDER
ReplyTo = str | None | Literal[Recipient.SENDER]
IfOpen = Literal["skip", "replace", "unique", "debounce"] | None


class Dataclass(Protocol):
    """An instance of any dataclass."""

    __dataclass_fields__: ClassVar[dict[str, Any]]


class PydanticModel(Protocol):
    """An instance of any model of pydantic 2."""

    def model_dump(self) -> Any: ...


Payload = Mapping[str, Any] | Dataclass | PydanticModel
"""A mapping must be a dict. To a type checker, a TypedDict is none."""


def function_of(payload: object) -> str | None:
    """Return the name of the task function that a payload asks for, if it has one."""
    name = payload.get(FUNCTION_KEY) if isinstance(payload, dict) else None
    return name if type(name) is str and 0 < len(name) <= 128 and name.isprintable() else None


@dataclass(frozen=True, slots=True)
class Envelope:
    """A message that asks for work. It is checked when it is received.

    `payload` is a JSON object. Times are seconds since the epoch, or a datetime with a time zone. The task expires at
    its `deadline`, or `expires_in` seconds after it can be claimed (by default 7 days). It can be claimed after `delay`
    seconds, or at `run_at`. The reply goes to `reply_to`, and `None` asks for no reply. `traceparent` names the span
    that sends it (W3C Trace Context): by default, the current one of OpenTelemetry.

    Tasks of a queue with the same `key` run one at a time, in order. If one of the sender's is already blocked,
    `if_open="skip"` cancels the new task, and `"replace"` the blocked ones. `"unique"` cancels the new task if the
    sender has any open one, even a running one. `"debounce"` cancels the sender's tasks that have not begun, so that
    only the last of a burst runs: after its `delay`, and at the latest ten such delays after the first.

    Once the runs of the task, and of all tasks below it, have cost `budget_usd` US dollars, no further one begins.

    `title` is one line of up to 200 characters that names the task for people. A duplicate keeps the first one.
    """

    message_id: str
    sender: str
    payload: dict[str, Any] = field(repr=False, hash=False)
    deadline: float | datetime | None = None
    max_attempts: int = DEFAULT_MAX_ATTEMPTS
    hops: int = 0
    kind: str = "task"
    queue: str = field(default=DEFAULT_QUEUE, kw_only=True)
    priority: int = field(default=0, kw_only=True)
    expires_in: Duration | None = field(default=None, kw_only=True)
    delay: Duration | None = field(default=None, kw_only=True)
    run_at: float | datetime | None = field(default=None, kw_only=True)
    reply_to: ReplyTo = field(default=SENDER, kw_only=True)
    traceparent: str | None = field(default=None, kw_only=True)
    key: str | None = field(default=None, kw_only=True)
    if_open: IfOpen = field(default=None, kw_only=True)
    budget_usd: float | None = field(default=None, kw_only=True)
    title: str | None = field(default=None, repr=False, kw_only=True)


@dataclass(frozen=True, slots=True)
class Message:
    """A message for `send` or `send_all`, for a call, or for `finish(claim, result, then=[Message("a", {…})])`.

    The fields are those of `Queue.send`. In `then` it has no `message_id`, and by default its reply goes to whoever
    gets that of the task.
    """

    to: str
    payload: Payload = field(repr=False, hash=False)
    _: KW_ONLY
    deadline: float | datetime | None = None
    expires_in: Duration | None = None
    delay: Duration | None = None
    run_at: float | datetime | None = None
    priority: int = 0
    max_attempts: int = DEFAULT_MAX_ATTEMPTS
    reply_to: ReplyTo = SENDER
    message_id: str | None = None
    traceparent: str | None = None
    key: str | None = None
    if_open: IfOpen = None
    budget_usd: float | None = None
    title: str | None = field(default=None, repr=False)


@dataclass(frozen=True, slots=True)
class AuthContext:
    """The principal that the calling program has authenticated. Never take it from the request itself."""

    principal: str


Actor = str | AuthContext | None
"""Who cancels, retries, replays or waits: a name that is trusted, or a principal that needs the right to do it."""


@dataclass(frozen=True, slots=True)
class Ack:
    """The message is stored. This says nothing about the work."""

    ack: str
    task_id: str
    duplicate: bool


@dataclass(frozen=True, slots=True, eq=False)
class Retried(Ack):
    """The `Ack` of a retry, and equal to it. `warnings` say what the retry may repeat or leave out."""

    warnings: tuple[str, ...] = field(default=(), repr=False)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Ack) and astuple(self)[:3] == astuple(other)[:3]

    def __hash__(self) -> int:
        return Ack.__hash__(self)


class NoResult(Enum):
    """What `resolve` gets in place of a result to close a case."""

    NO_RESULT = "no result"


NO_RESULT: Final = NoResult.NO_RESULT


@dataclass(frozen=True, slots=True)
class Resolved:
    """A case is settled. `task_id` is the task that has the result, or the one that was closed.

    After a call's result, `request` is the retry of its request, with `warnings`. That is None while `failed_calls`,
    the ids of the other calls that the request has failed for, is not empty, and if the request was cancelled.
    """

    task_id: str
    duplicate: bool
    request: str | None = None
    warnings: tuple[str, ...] = field(default=(), repr=False)
    failed_calls: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Approval:
    """The yes under which a task runs: who gave it, when (in seconds since the epoch), and the id of the question.

    `comment` is what the person wrote beside it.
    """

    by: str
    at: float
    question: str
    comment: str | None = field(default=None, repr=False)


@dataclass(frozen=True, slots=True)
class Claim:
    """A worker's right to work on one task until `lease_until`. Pass it to renew, resume, finish, fail and release.

    `fence` is the number of the claim. Each later claim of the task has a higher one. `checkpoint` is what earlier
    attempts have stored with `Queue.checkpoint`. `approval` is set by a worker that insists on one.
    `budget_usd` is the budget of the task's request. `has_default_attempts` says that the sender gave no
    `max_attempts`. `is_final` is set only for `App.on_failure`, if the task has failed for good.
    """

    task_id: str
    owner: str
    fence: int
    attempt: int
    payload: Any = field(repr=False, hash=False)
    lease_until: float
    deadline: float
    sender: str = ""
    message_id: str = ""
    queue: str = DEFAULT_QUEUE
    checkpoint: Any = field(default=None, repr=False, hash=False)
    available_at: float = field(default=0.0, repr=False, compare=False, kw_only=True)
    traceparent: str | None = field(default=None, repr=False)
    key: str | None = field(default=None, repr=False)
    max_attempts: int = field(default=0, repr=False, compare=False, kw_only=True)
    budget_usd: float | None = field(default=None, repr=False, compare=False, kw_only=True)
    title: str | None = field(default=None, repr=False, compare=False, kw_only=True)
    approval: Approval | None = field(default=None, repr=False, compare=False, kw_only=True)
    has_default_attempts: bool = field(default=False, repr=False, compare=False, kw_only=True)
    is_final: bool = field(default=False, repr=False, compare=False, kw_only=True)

    @property
    def is_last_attempt(self) -> bool:
        """Whether the task has no attempt left after this one. Always False from a service that is too old to say."""
        return 0 < self.max_attempts <= self.attempt

    @property
    def function(self) -> str | None:
        """The name of the task function that the message asks for, if any."""
        return function_of(self.payload)

    @property
    def idempotency_key(self) -> str:
        """The id of the message's first task, for other systems. Unlike `task_id`, it is the same after `retry`."""
        return canonical.task_id(self.sender, self.message_id)


@dataclass(frozen=True, slots=True)
class Delivery:
    """A dispatcher's right to deliver one reply until `lease_until`. Pass it to renew_reply and settle."""

    reply_id: str
    owner: str
    fence: int
    attempt: int
    payload: str = field(repr=False)
    lease_until: float
    recipient: str | None = None


@dataclass(frozen=True, slots=True)
class Verdict:
    """What became of one item of a batch: the new state, or the error that this item alone raised."""

    identity: str
    state: str | None
    error: Exception | None = None

    @property
    def ok(self) -> bool:
        """Whether the item was stored."""
        return self.error is None


@dataclass(frozen=True, slots=True)
class Dispatched:
    """What became of one delivery: the reply's new state, and whether the receiver already had it."""

    reply_id: str
    state: str
    duplicate: bool


@dataclass(frozen=True, slots=True)
class Receipt:
    """A receiver's confirmation that it has stored a reply, now or (`duplicate`) earlier."""

    ack: str
    reply_id: str
    duplicate: bool


@dataclass(frozen=True, slots=True)
class Task:
    """A task as it is stored. Times are seconds since the epoch. `owner` is the worker that claimed it last.

    `retry_of` and `retried_as` are the ids of the task that it retries, and of the task that retries it. `parent` is
    the task from which it was sent, `root` the first task of the chain. `caller` is the task that waits for this call
    or question. The `owner` of a question is who has answered it. `resolved_at` is when a person closed the task, or
    gave it its result.

    `budget_usd` is the budget of its request. `cost_usd` is what its own runs have reported, and `unknown_cost_runs`
    counts those runs of agents that have reported nothing.

    `started_at` is when its latest attempt began. `progress` and `fraction` are the latest that it has reported.
    """

    task_id: str
    sender: str
    message_id: str
    fingerprint: str
    queue: str
    priority: int
    state: str
    payload: Any = field(repr=False, hash=False)
    result: Any = field(repr=False, hash=False)
    reason: str | None = field(repr=False)
    deadline: float
    hops: int
    max_attempts: int
    attempts: int
    fence: int
    available_at: float
    owner: str | None
    lease_until: float | None
    last_error: str | None = field(repr=False)
    received_at: float
    ended_at: float | None
    reply_to: str | None
    retry_of: str | None = None
    retried_as: str | None = None
    parent: str | None = None
    root: str | None = None
    traceparent: str | None = field(default=None, repr=False)
    caller: str | None = None
    key: str | None = None
    resolved_at: float | None = field(default=None, kw_only=True)
    budget_usd: float | None = field(default=None, kw_only=True)
    cost_usd: float | None = field(default=None, kw_only=True)
    unknown_cost_runs: int = field(default=0, kw_only=True)
    title: str | None = field(default=None, repr=False, kw_only=True)
    started_at: float | None = field(default=None, kw_only=True)
    progress: str | None = field(default=None, repr=False, kw_only=True)
    fraction: float | None = field(default=None, kw_only=True)
    principal: str = former_field()
    last_owner: str | None = former_field()

    def __post_init__(self) -> None:
        complete_fields(self, principal=self.sender, last_owner=self.owner)

    @property
    def is_question(self) -> bool:
        """Whether this is a question to the person whom `queue` names."""
        return self.max_attempts == QUESTION_ATTEMPTS and not self.awaited_events

    @property
    def awaited_events(self) -> tuple[str, ...]:
        """The names of the events, if this task is the wait of a `wait_for` step."""
        is_wait = self.max_attempts == QUESTION_ATTEMPTS and isinstance(self.payload, dict)
        return tuple(self.payload.get(AWAITED_KEY, ())) if is_wait else ()

    @property
    def is_event(self) -> bool:
        """Whether this is an event, which `emit` has stored. Its name is the `title`."""
        return self.message_id.startswith(EVENT_PREFIX)

    @property
    def function(self) -> str | None:
        """The name of the task function that the message asks for, if any."""
        return function_of(self.payload)


@dataclass(frozen=True, slots=True)
class Settlement:
    """Deprecated: the arguments of `settle`, as an item of `settle_batch`."""

    delivery: Delivery
    delivered: bool
    error: object = field(default=None, repr=False)
    permanent: bool = False


@dataclass(frozen=True, slots=True)
class Reply:
    """A reply as it is stored. `status` is how the task ended, `state` how the delivery stands."""

    reply_id: str
    task_id: str
    recipient: str
    status: str
    payload: str = field(repr=False)
    state: str
    attempts: int
    fence: int
    available_at: float
    owner: str | None
    lease_until: float | None
    last_error: str | None = field(repr=False)
    created_at: float
    settled_at: float | None
    max_attempts: int | None = former_field()
    last_owner: str | None = former_field()

    def __post_init__(self) -> None:
        complete_fields(self, last_owner=self.owner)


@dataclass(frozen=True, slots=True)
class Notice:
    """How the delivery of a question to its person stands. `state` is that of a reply, or `dropped`."""

    notice_id: str
    state: str
    attempts: int
    last_error: str | None = field(repr=False)


@dataclass(frozen=True, slots=True)
class Transition:
    """One state change of a task, its reply or its notice (`subject`): when, by whom, and why."""

    at: float
    subject: str
    from_state: str
    to_state: str
    owner: str | None
    fence: int
    attempt: int
    reason: str | None = field(repr=False)
    seq: int = former_field()
    task_id: str = former_field()
    why: str = former_field()

    def __post_init__(self) -> None:
        complete_fields(self, why=self.reason or "")


@dataclass(frozen=True, slots=True)
class Unsettled:
    """An overdue task or reply that `reconcile` could not update, and the class of the error."""

    subject: str
    identity: str
    error: str


@dataclass(frozen=True, slots=True)
class Reconciled:
    """How many overdue tasks and replies `reconcile` has updated, and those that failed."""

    tasks: int
    replies: int
    unsettled: tuple[Unsettled, ...] = ()


@dataclass(frozen=True, slots=True)
class WorkerPause:
    """A queue of which one worker claims nothing on purpose, and why. Without `until`, the end is not known."""

    queue: str
    reason: str
    until: float | None


@dataclass(frozen=True, slots=True)
class WorkerStatus:
    """A worker of the last hour: when it was last seen, and the ids of the tasks that it has claimed.

    It `ignores_limits` if it, or its service, is of a release without the limits of queues.
    """

    owner: str
    queues: tuple[str, ...]
    seen_at: float
    claims: tuple[str, ...]
    pauses: tuple[WorkerPause, ...] = ()
    is_alive: bool = True
    ignores_limits: bool = field(default=False, kw_only=True)


@dataclass(frozen=True, slots=True)
class Access:
    """What the owner of a token may do: send to queues, work on queues, and act on the tasks of others.

    `token_id` names the token, and is no secret. With `answers`, it may answer questions.
    """

    name: str
    token_id: str
    sends_to: tuple[str, ...]
    works_on: tuple[str, ...]
    operates: bool
    created_at: float
    expires_at: float | None
    answers: bool = False
    rate: str | None = None


@dataclass(frozen=True, slots=True)
class QueueStatus:
    """The tasks of one queue. `oldest_at` is when the oldest waiting task became claimable.

    `waiting` includes tasks whose lease has expired, `later` those that can only be claimed later. `paused` says who
    has paused the queue, and why. Tasks that are `suspended`, `asked` or `blocked` are in no other count. `limit` is
    set if the queue has limits, or is on hold.
    """

    queue: str
    waiting: int
    later: int
    running: int
    ended: int
    oldest_at: float | None
    paused: str | None
    suspended: int = 0
    asked: int = 0
    blocked: int = 0
    limit: QueueLimit | None = field(default=None, kw_only=True)
