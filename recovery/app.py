"""An application: a handler for each queue, and the functions that run at a worker's start, stop and failures."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final, TypeVar, get_origin

from recovery import handlers
from recovery.errors import Misconfigured
from recovery.model.canonical import canonical_json
from recovery.model.validation import NAMES_MAX, TIME_MAX, checked_int, checked_seconds, is_text_key
from recovery.storage.settings import Backoff

F = TypeVar("F", bound=Callable[..., Any])
SLOTS_MAX: Final = 10_000
"""Of one process, over all its queues."""


@dataclass(frozen=True, eq=False)
class Route:
    """A handler with its queues and limits. A limit that is None comes from the worker."""

    queues: tuple[str, ...]
    handler: handlers.Handler
    slots: int | None = None
    timeout_seconds: float | None = None
    backoff: Backoff | None = None
    pause_after: int | None = None
    validates: bool = False

    def __post_init__(self) -> None:
        handlers.wants_claim(self.handler)
        if self.slots is not None:
            checked_int(self.slots, "slots", 1, SLOTS_MAX, Misconfigured)
        if self.timeout_seconds not in (None, float("inf")):
            checked_seconds(self.timeout_seconds, "timeout_seconds", 0.0, TIME_MAX, Misconfigured)
        if self.pause_after is not None:
            checked_int(self.pause_after, "pause_after", 0, 1_000_000, Misconfigured)


class App:
    """Handlers for several queues. Run it with `recovery work --app MODULE:NAME`, or with `Worker(queue, app)`."""

    def __init__(self) -> None:
        self.routes: dict[str, Route] = {}
        self.start_hooks: list[Callable[[], Any]] = []
        self.stop_hooks: list[Callable[[], Any]] = []
        self.failure_hooks: list[Callable[..., Any]] = []

    def handler(
        self,
        queue: str,
        *,
        slots: int | None = None,
        timeout_seconds: float | None = None,
        backoff: Backoff | float | None = None,
        pause_after: int | None = None,
    ) -> Callable[[F], F]:
        """Register the decorated function as the handler of a queue. Raises Misconfigured.

        Each process runs up to `slots` of its tasks at once. It pauses the queue after `pause_after` tasks have failed
        in a row, or never if that is 0. What you leave out comes from the worker's options. If the first parameter is
        annotated with a pydantic model or a dataclass, the payload is validated and converted.
        """
        if not is_text_key(queue):
            raise Misconfigured('Name the queue of the handler, in 1 to 128 bytes: @app.handler("mail")')
        waits = backoff if backoff is None or isinstance(backoff, Backoff) else Backoff(backoff)

        def register(function: F) -> F:
            if queue in self.routes:
                raise Misconfigured(f"The queue {queue!r} already has a handler. Give each queue one.")
            if len(self.routes) == NAMES_MAX:
                raise Misconfigured(f"An App has at most {NAMES_MAX} queues. Put the others in a second App.")
            self.routes[queue] = Route((queue,), function, slots, timeout_seconds, waits, pause_after, validates=True)
            return function

        return register

    def on_start(self, function: F) -> F:
        """Register a function, plain or async, that each worker process calls before its first claim."""
        self.start_hooks.append(function)
        return function

    def on_stop(self, function: F) -> F:
        """Register a function, plain or async, that each worker process calls after its last task."""
        self.stop_hooks.append(function)
        return function

    def on_failure(self, function: F) -> F:
        """Register `function(error, claim)`, plain or async, which is called when an attempt fails."""
        try:
            inspect.signature(function).bind(None, None)
        except TypeError as error:
            raise Misconfigured("A function for on_failure takes two arguments: the error and the claim.") from error
        self.failure_hooks.append(function)
        return function


def payload_parser(handler: handlers.Handler) -> Callable[[Any], Any] | None:
    """Return the function that converts a payload to the handler's annotation, or None if it takes any payload."""
    annotation = _payload_annotation(handler)
    if annotation in (inspect.Parameter.empty, Any, object) or (get_origin(annotation) or annotation) is dict:
        return None
    try:
        import pydantic
    except ImportError as error:
        raise Misconfigured("Validating an annotated payload needs an extra: install recovery[pydantic].") from error
    try:
        adapter: pydantic.TypeAdapter[Any] = pydantic.TypeAdapter(annotation)
    except pydantic.PydanticUserError as error:
        raise Misconfigured(f"A payload cannot become {annotation}. Use a pydantic model or a dataclass.") from error

    def parse(payload: Any) -> Any:
        try:
            return adapter.validate_json(canonical_json(payload))  # Strict models take dates only from JSON.
        except pydantic.ValidationError as error:
            problems = error.errors(include_input=False)[:10]
        # Deeper names can be keys of the payload, and messages can quote it: these are stored, but not printed.
        names = dict.fromkeys(str(problem["loc"][0]) for problem in problems if problem["loc"])
        details = "; ".join(f"{'.'.join(map(str, problem['loc']))}: {problem['msg']}" for problem in problems)
        raise handlers.Failed(f"invalid payload ({', '.join(names) or 'as a whole'})", details, retryable=False)

    return parse


def _payload_annotation(handler: handlers.Handler) -> Any:
    """Evaluate this annotation alone: the others may name types that are imported only for a type checker."""
    annotation = next(iter(inspect.signature(handler).parameters.values())).annotation
    if not isinstance(annotation, str):
        return annotation
    function = inspect.unwrap(getattr(handler, "func", handler))
    try:
        return eval(annotation, getattr(function, "__globals__", None) or vars(inspect.getmodule(function)))
    except (NameError, AttributeError) as error:
        raise Misconfigured(f"The payload's type {annotation} is unknown. Import it at module level.") from error
