"""Handlers: the functions that do the work of a task.

A handler is called with the payload and, if it has a parameter `claim`, with the Claim. What it returns is the result
of the task. If it raises, the attempt has failed. It may be a coroutine function.
"""

from __future__ import annotations

import inspect
import pkgutil
import sys
import sysconfig
import traceback
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from recovery.errors import Misconfigured
from recovery.model.messages import Claim, Message
from recovery.model.validation import safe_text
from recovery.storage.backends import is_database_error

Handler = Callable[..., Any]


@dataclass(frozen=True)
class Finish:
    """A handler may return this instead of its result, to send messages that follow from the task."""

    result: Any
    then: Sequence[Message] = ()


must_end: Callable[[], bool] | None = None
"""Answers `should_stop`. The worker of this process sets it."""


def should_stop() -> bool:
    """Whether the handler that asks should end: its worker stops, its claim was lost, or it took too long."""
    return must_end is not None and must_end()


claim: Claim | None = None
"""The claim on the task in hand. The worker of this process replaces it with each renewal."""


class Failed(Exception):
    """The attempt has failed for a reason that is no mistake in a handler: no traceback is printed.

    The reason is stored with the task; only its first part, `summary`, is printed.
    """

    def __init__(self, summary: str, details: str = "", *, retryable: bool = True) -> None:
        super().__init__(f"{summary}: {details}" if details else summary)
        self.summary = summary
        self.retryable = retryable


class Postponed(Exception):
    """The task cannot be done now, for a reason that holds for all tasks. It is given back, and the worker pauses."""


class Permanent(Exception):
    """Raise this in a handler if another attempt would fail in the same way. The task then fails at once."""


class Stopped(KeyboardInterrupt):
    """Raised in a handler that must end now. `except Exception` does not catch it."""


def load(name: str) -> Handler:
    """Import the handler `MODULE:FUNCTION`. The module may be in the current folder. Raises Misconfigured."""
    if not all(name.partition(":")):
        raise Misconfigured("A handler is written as MODULE:FUNCTION, for example reviews:check.")
    sys.path.insert(0, str(Path.cwd()))
    try:
        handler: Handler = pkgutil.resolve_name(name)
    except (Exception, SystemExit) as error:  # The module may raise anything while it is imported.
        reason = str(error) if isinstance(error, ImportError | AttributeError) else origin(error)
        raise Misconfigured(f"The handler {name} cannot be loaded: {reason}.") from error
    return handler


def wants_claim(handler: Handler) -> bool:
    """Whether a handler has a parameter `claim`. Raises Misconfigured if it cannot be called with a payload."""
    try:
        signature = inspect.signature(handler)
        options = {"claim": None} if "claim" in signature.parameters else {}
        signature.bind(None, **options)
    except (TypeError, ValueError) as error:
        raise Misconfigured("A handler is a function of the payload and, if you need it, of `claim`.") from error
    return bool(options)


def origin(error: BaseException) -> str:
    """The class of an exception and the last line of the user's code, but not its text, which may be secret."""
    frames = traceback.extract_tb(error.__traceback__)
    libraries = {str(Path(path).resolve()) for path in sysconfig.get_paths().values()}
    theirs = [frame for frame in frames if not (_is_ours(frame) or frame.filename.startswith((*libraries, "<")))]
    if isinstance(error, SyntaxError) and error.filename and not error.filename.startswith("<"):
        return f"{type(error).__name__} at {Path(error.filename).name}:{error.lineno}"
    frame = (theirs or frames)[-1]
    return f"{type(error).__name__} at {Path(frame.filename).name}:{frame.lineno}"


def reason(error: BaseException) -> str:
    """What is stored with the task and sent in the reply. The text of a database error could show other rows."""
    text = "from a database" if is_database_error(error) else safe_text(error)
    place = origin(error).partition(" at ")[2]
    return f"{type(error).__name__}: {text} (at {place})" if text else f"{type(error).__name__} (at {place})"


def trace(error: BaseException) -> str:
    """The traceback of an exception and of its causes, without their texts, which may be secret."""
    parts = []
    for cause in _with_causes(error):
        frames = [frame for frame in traceback.extract_tb(cause.__traceback__) if not _is_ours(frame)]
        lines = traceback.format_list(frames)
        parts.append(f"Traceback (most recent call last):\n{''.join(lines)}{type(cause).__name__}\n")
    return "\nwhich led to:\n\n".join(reversed(parts))


def _is_ours(frame: traceback.FrameSummary) -> bool:
    return frame.filename.startswith(str(Path(__file__).parent))


def _with_causes(error: BaseException) -> Iterator[BaseException]:
    seen: set[int] = set()
    current: BaseException | None = error
    while current is not None and id(current) not in seen:
        seen.add(id(current))
        yield current
        current = current.__cause__ or (None if current.__suppress_context__ else current.__context__)
