"""Tells from a handler's exception what has become of its request to another system (clauses 4.46 and 11.36)."""

from __future__ import annotations

import sys
import traceback
from contextlib import suppress
from typing import Final

from recovery import handlers
from recovery.errors import chain_of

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
        owners = (owner for layer in _layers_of(error) for owner in (layer, getattr(layer, "response", None)))
        values = (getattr(owner, name, None) for owner in owners for name in ("status_code", "status"))
        statuses.extend(value for value in values if isinstance(value, int))
    if any(status in BUSY_STATUSES for status in statuses):
        return SERVER_BUSY
    return f"{type(error).__name__} {statuses[0]}" if statuses else type(error).__name__


def may_have_been_sent(error: BaseException) -> bool:
    """Return whether this error, or one that led to it, leaves the outcome of a request unknown."""
    errors = [error]
    for each in errors:
        layers = _layers_of(each)
        if any(map(_is_before_sending, layers)):
            # A library that retries by itself raises only its last error.
            if any(map(_is_timeout_of_other_library, layers)):
                return True
            # The client's inner errors describe the same failure. One that the handler caught is an earlier request's.
            earlier = list(filter(_was_caught_by_user, chain_of(each, "__cause__", "__context__")))
        elif any(map(_is_unanswered, layers)):
            return True
        else:
            earlier = [layer.__context__ for layer in layers if layer.__context__ and not layer.__suppress_context__]
            earlier += (member for layer in layers for member in handlers.members(layer))
        seen = set(map(id, errors))
        errors.extend(other for other in earlier if id(other) not in seen)
    return False


def _layers_of(error: BaseException) -> list[BaseException]:
    """Return an error and those that it wraps. Clients wrap with `from`, as an argument, or as `reason`."""
    layers = [error]
    for layer in layers:
        for inner in (layer.__cause__, vars(layer).get("reason"), *layer.args):
            if isinstance(inner, BaseException) and id(inner) not in map(id, layers):
                layers.append(inner)
    return layers


def _is_before_sending(error: BaseException) -> bool:
    frames = (frame for frame, _ in traceback.walk_tb(error.__traceback__))
    functions = {(frame.f_globals.get("__name__"), frame.f_code.co_name) for frame in frames}
    return _is_listed(error, column=0) or bool(functions & CONNECTING)


def _is_unanswered(error: BaseException) -> bool:
    return _is_listed(error, column=1) or any("Timeout" in kind.__name__ for kind in type(error).__mro__)


def _is_listed(error: BaseException, *, column: int) -> bool:
    return any(
        kind.__name__ in CLASSES.get(kind.__module__.partition(".")[0], ("", ""))[column].split()
        for kind in type(error).__mro__
    )


def _was_caught_by_user(error: BaseException) -> bool:
    if error.__traceback__ is None:
        return False
    return error.__traceback__.tb_frame.f_globals.get("__name__", "").partition(".")[0] not in CLIENT_PACKAGES


def _is_timeout_of_other_library(error: BaseException) -> bool:
    kind = type(error)
    if "Timeout" not in kind.__name__ or kind.__module__.partition(".")[0] in CLIENT_PACKAGES:
        return False
    file = getattr(sys.modules.get(kind.__module__), "__file__", None)
    return file is not None and not handlers.is_users_file(file)
