"""Tells from a handler's exception what has become of its request to another system (clauses 4.46 and 11.36)."""

from __future__ import annotations

import csv
import sys
import traceback
from collections import defaultdict
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any, Final

from recovery import handlers
from recovery.model.encoding.comparison import is_mapped

_HTTPX: Final = ("ConnectError ConnectTimeout PoolTimeout ProxyError", "ReadError WriteError RemoteProtocolError")
CLASSES: Final = {
    "builtins": ("ConnectionRefusedError", "ConnectionResetError ConnectionAbortedError BrokenPipeError"),
    "socket": ("gaierror", ""),
    "ssl": ("", "SSLEOFError"),
    "http": ("", "BadStatusLine IncompleteRead"),
    "asyncio": ("", "IncompleteReadError"),
    "urllib3": ("ConnectTimeoutError EmptyPoolError", "ProtocolError"),
    "requests": ("ConnectTimeout", "ChunkedEncodingError"),
    "httpx": _HTTPX,
    "httpx2": _HTTPX,
    "aiohttp": (
        "ClientConnectorError ConnectionTimeoutError",
        "ServerDisconnectedError ClientOSError ClientPayloadError",
    ),
}
"""For each package, the errors that come before a request is sent, and those that can come after, besides timeouts."""
CONNECTING: Final = {
    ("socket", "create_connection"),
    ("http.client", "connect"),
    ("urllib3.connection", "connect"),
    ("aiohttp.connector", "connect"),
}
"""The functions that open a connection. They raise the same `TimeoutError` as a read does."""
CLIENT_PACKAGES: Final = {*CLASSES, *sys.stdlib_module_names, "httpcore", "httpcore2", "anyio", "aiohappyeyeballs"}
BUSY_STATUSES: Final = (429, 503, 529)
SERVER_BUSY: Final = "server busy"
"""What `kind_of_error` returns if the server is rate limiting or overloaded."""


def kind_of_error(error: BaseException) -> str:
    """Return `SERVER_BUSY`, or else the error's class, with the HTTP status if it has one."""
    statuses: list[int] = []
    with suppress(Exception):  # These attributes may be properties of any class.
        layers = _reachable([error], _wrapped_by)
        owners = (owner for layer in layers for owner in (layer, getattr(layer, "response", None)))
        plain_owners = (owner for owner in owners if not is_mapped(type(owner)))
        values = (getattr(owner, name, None) for owner in plain_owners for name in ("status_code", "status"))
        statuses.extend(value for value in values if isinstance(value, int))
    if any(status in BUSY_STATUSES for status in statuses):
        return SERVER_BUSY
    return f"{type(error).__name__} {statuses[0]}" if statuses else type(error).__name__


def may_have_been_sent(error: BaseException, handler: object = None) -> bool:
    """Return whether this error of a handler, or one that led to it, leaves the outcome of a request unknown."""
    # A library that retries by itself raises only its last error.
    of_libraries = (each for each in _reachable([error], _shown_by) if _is_of_other_library(each, handler))
    if any(map(_is_before_sending, _reachable(of_libraries, _linked_to))):
        return True
    unsent_ids = set(map(id, _failures_to_connect(error)))

    def shown_unless_unsent(outer: BaseException) -> list[object]:
        return [] if id(outer) in unsent_ids else _shown_by(outer)

    # A client's inner errors describe the same failure. One that the handler caught is an earlier request's.
    unsent = (each for each in _reachable([error], shown_unless_unsent) if id(each) in unsent_ids)
    earlier = filter(_was_caught_by_user, _reachable(unsent, _linked_to))
    errors = _reachable([error, *earlier], shown_unless_unsent)
    return any(_is_unanswered(each) for each in errors if id(each) not in unsent_ids)


def _failures_to_connect(error: BaseException) -> list[BaseException]:
    """Return the errors in this one's chain that are a failure to connect, or wrap one."""
    errors = _reachable([error], _linked_to)
    wrappers = defaultdict(list)
    for outer in errors:
        for inner in _wrapped_by(outer):
            wrappers[id(inner)].append(outer)
    failures = [each for each in errors if _is_before_sending(each)]
    return _reachable(failures, lambda inner: wrappers[id(inner)])


def _reachable(starts: Iterable[object], links: Callable[[BaseException], Iterable[object]]) -> list[BaseException]:
    """List these errors and all that their links lead to, nearest first. Each is visited once."""
    errors: dict[int, Any] = {}
    candidates: list[Any] = list(starts)
    for each in candidates:  # The list grows during the loop.
        if issubclass(type(each), BaseException) and id(each) not in errors:
            errors[id(each)] = each
            candidates += links(each)
    return list(errors.values())


def _wrapped_by(error: BaseException) -> list[object]:
    """Return what an error may wrap. Clients wrap with `from`, as `reason`, or as an argument."""
    arguments = vars(BaseException)["args"].__get__(error)  # A subclass may use that name for something else.
    return [error.__cause__, vars(error).get("reason"), *arguments]


def _shown_by(error: BaseException) -> list[object]:
    """Return what an error wraps or groups, and the error that was being handled, unless `from` hides that."""
    members = error.exceptions if isinstance(error, BaseExceptionGroup) else ()
    return [*_wrapped_by(error), *members, None if error.__suppress_context__ else error.__context__]


def _linked_to(error: BaseException) -> list[object]:
    return [*_shown_by(error), error.__context__]


def _is_before_sending(error: BaseException) -> bool:
    frames = (frame for frame, _ in traceback.walk_tb(error.__traceback__))
    functions = {(frame.f_globals.get("__name__"), frame.f_code.co_name) for frame in frames}
    return _is_listed(error, column=0) or bool(functions & CONNECTING)


def _is_unanswered(error: BaseException) -> bool:
    return _is_listed(error, column=1) or any("Timeout" in kind.__name__ for kind in type(error).__mro__)


def _is_listed(error: BaseException, *, column: int) -> bool:
    return any(
        kind.__name__ in CLASSES.get(_package_of(kind), ("", ""))[column].split() for kind in type(error).__mro__
    )


def _was_caught_by_user(error: BaseException) -> bool:
    if error.__traceback__ is None:
        return False
    return str(error.__traceback__.tb_frame.f_globals.get("__name__")).partition(".")[0] not in CLIENT_PACKAGES


def _package_of(code: object) -> str:
    return str(getattr(code, "__module__", "")).partition(".")[0]


def _is_of_other_library(error: BaseException, handler: object) -> bool:
    """Return whether an error's class is from an installed package, other than a client's, ours or the handler's."""
    kind = type(error)
    handler = getattr(handler, "func", handler)  # It may be a partial.
    if _package_of(kind) in CLIENT_PACKAGES or _package_of(kind) in ("recovery", _package_of(handler)):
        return False
    if (file := _file_of(kind)) is None:
        return False
    return not handlers.is_users_file(file) or _record_of(file) not in (None, _record_of(_file_of(handler)))


def _file_of(code: object) -> str | None:
    return getattr(sys.modules.get(getattr(code, "__module__", "")), "__file__", None)


@cache
def _record_of(file: str | None) -> Path | None:
    """Return the RECORD in which an installer has listed a file, as after `pip install --target`."""
    if file is None:
        return None
    path = Path(file).absolute()
    for folder in path.parents:
        with suppress(OSError, csv.Error):
            for record in folder.glob("*.dist-info/RECORD"):
                rows = csv.reader(record.read_text("utf-8", "replace").splitlines())
                if [path.relative_to(folder).as_posix()] in (row[:1] for row in rows):
                    return record
    return None
