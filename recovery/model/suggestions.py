"""Build the command lines that errors and reports suggest to the user.

People and agents paste these into a shell, so every name in them is quoted to prevent shell injection.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar

from recovery import system
from recovery.model.encoding.display import printable

_database: list[dict[str, str | None]] = [{}]
"""A stack of options such as `--url` that select the database. The last entry is added to suggested commands."""
_app_queues: list[Collection[str] | None] = [None]
"""A stack of the queues of the App that the running command has loaded."""
_own_options: ContextVar[Mapping[str, str | None] | None] = ContextVar("recovery.suggested_options", default=None)
"""The options that take the place of `_database` outside a command, where one process can have several queues."""


def suggested(command: str, *arguments: str, **options: str | bool | None) -> str:
    """Return a shell-quoted `recovery` command line, including the options that select the current database.

    `command` is trusted, and is not quoted. An option that is True becomes a flag; None and False are omitted. For
    example, `suggested("list", state="failed", queue="a b")` returns `recovery list --state failed --queue 'a b'`.
    """
    is_in_command = len(_database) > 1
    database = _database[-1] if is_in_command else _own_options.get() or {}
    options |= {name: value for name, value in database.items() if name not in options}
    flags = []
    for name, value in options.items():
        flag = "--" + name.replace("_", "-")
        if isinstance(value, str):
            flags += [flag, quoted(value)]
        elif value:
            flags.append(flag)
    words = [quoted(argument) for argument in arguments]
    looks_like_option = any(argument.startswith("-") for argument in arguments)
    return " ".join(["recovery", command, *([*flags, "--", *words] if looks_like_option else [*words, *flags])])


def suggested_url() -> str | None:
    """Return the database URL to include when an error or report suggests a `recovery` command, or None."""
    return _database[-1].get("url")


def is_app_known() -> bool:
    """Return whether the user named an App with `--app` or RECOVERY_APP, so that suggested commands can rely on it."""
    return "app" in _database[-1]


def app_queues() -> Collection[str] | None:
    """Return the queues of the App that the user has named, or None if there is no such App."""
    return _app_queues[-1]


def for_this_database(sentence: str) -> str:
    """Make the commands in a hint, such as `recovery show ID`, ready to paste by adding options like `--url`."""
    # The sentence was written by another process, so it lacks the options of the running command.
    command = r"\brecovery ([a-z]+) ([0-9a-f]{12})(?=$|`| --)"
    return re.sub(command, lambda match: suggested(match[1], match[2]), sentence)


def quoted(word: str) -> str:
    """Quote one word for a POSIX shell, or on Windows for PowerShell. Unprintable characters are escaped."""
    return system.shell_word(word, is_printable=printable(word) == word)


def in_quotes(name: str) -> str:
    """Quote a name for display, in a form that is safe to paste into a shell. Unlike `quoted`, always add quotes."""
    if quoted(name) in (name, f"'{name}'"):
        return f"'{name}'"
    is_plain = printable(name) == name and not re.search(r'["$`!\\\u201c-\u201e]', name)
    return f'"{name}"' if is_plain else quoted(name)


@contextmanager
def suggesting(options: dict[str, str | None], queues_of_app: Collection[str] | None = None) -> Iterator[None]:
    """Add options such as `--url` to the commands that errors and reports suggest during this block, in all threads."""
    _database.append(options)
    _app_queues.append(queues_of_app)
    try:
        yield
    finally:
        _database.pop()
        _app_queues.pop()


@contextmanager
def suggesting_by_default(options: Mapping[str, str | None]) -> Iterator[None]:
    """Add options to the commands that this thread suggests during the block, unless a command has set its own."""
    token = _own_options.set(options)
    try:
        yield
    finally:
        _own_options.reset(token)
