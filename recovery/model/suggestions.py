"""Commands that we suggest. People and agents paste them into a shell, so a name in them must stay a name."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator
from contextlib import contextmanager

from recovery.model.encoding.display import printable

_database: list[dict[str, str | None]] = [{}]
"""The last entry has the options that name the database of the running command."""


def suggested(command: str, *arguments: str, **options: str | bool | None) -> str:
    """Return a command line that is quoted for a shell, and acts on the database of the running command.

    `command` is our own text, and is not quoted. An option that is True is a flag; None and False are left out.
    `suggested("list", state="failed", queue="a b")` is `recovery list --state failed --queue 'a b'`.
    """
    flags = []
    for name, value in (
        options | {name: value for name, value in _database[-1].items() if name not in options}
    ).items():
        flag = "--" + name.replace("_", "-")
        if isinstance(value, str):
            flags += [flag, quoted(value)]
        elif value:
            flags.append(flag)
    words = [quoted(argument) for argument in arguments]
    looks_like_option = any(argument.startswith("-") for argument in arguments)
    return " ".join(["recovery", command, *([*flags, "--", *words] if looks_like_option else [*words, *flags])])


def suggested_url() -> str | None:
    """Return the URL that suggested commands have now."""
    return _database[-1].get("url")


def suggested_app() -> str | None:
    """Return the App that suggested commands have now."""
    return _database[-1].get("app")


def for_this_database(sentence: str) -> str:
    """Add the options of the running command to a suggestion about one task that another process has made."""
    return re.sub(r"\brecovery ([a-z]+) ([0-9a-f]{12})$", lambda match: suggested(match[1], match[2]), sentence)


def quoted(word: str) -> str:
    """Quote one word for a shell. What a terminal cannot show is written as the codes of its bytes."""
    if printable(word) == word:
        return shlex.quote(word)
    codes = (
        character
        if character.isalnum() or character == " "
        else "".join(f"\\{byte:03o}" for byte in character.encode(errors="surrogateescape"))
        for character in word
    )
    return f"$'{''.join(codes)}'"


def in_quotes(name: str) -> str:
    """Return a name as we print it: always in quotes, and so that it can be pasted into a shell."""
    if printable(name) != name:
        return quoted(name)
    if "'" not in name:
        return f"'{name}'"
    return f'"{name}"' if not re.search(r'["$`!\\]', name) else quoted(name)


@contextmanager
def suggesting(options: dict[str, str | None]) -> Iterator[None]:
    """Add these options to every command that is suggested meanwhile, in any thread."""
    _database.append(options)
    try:
        yield
    finally:
        _database.pop()
