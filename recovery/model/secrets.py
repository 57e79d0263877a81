"""Detect task arguments that look like secrets, and hide them from display and search (clause 8.21)."""

from __future__ import annotations

import json
import re
from typing import Any, Final

from recovery.model.encoding.canonical import canonical_json
from recovery.model.messages import FUNCTION_KEY

MASK: Final = "***"
SECRET_NAME: Final = re.compile(
    r"pass(word|wd|phrase|code)|pwd|secret(?!ar)|token(?!i[sz]e)|(api|access|private|signing).?key|credential"
    r"|authorization|cookie|(^|[^a-z]|(?-i:(?<=[a-z])(?=[A-Z])))(pass|auth)$",
    re.IGNORECASE,
)
MEMBER_NAME: Final = re.compile(r'"(?P<name>[^"]*)": ?')
NAMED_VALUE: Final = re.compile(r'(?P<name>[\w-]+)="?(?P<value>.+?)"?')
"""Matches a `NAME=VALUE` search. The value may be in double quotes, because task lists print strings that way."""


def masked(value: Any) -> Any:
    """Return a copy of a JSON value in which every field with a secret-looking name, at any depth, is set to `MASK`."""
    if isinstance(value, dict):
        return {name: MASK if _is_secret(name, item) else masked(item) for name, item in value.items()}
    return list(map(masked, value)) if isinstance(value, list) else value


def masked_start(text: str) -> str:
    """Hide the secrets in a JSON text by cutting it off at the first field with a secret-looking name."""
    # The text cannot be parsed and masked field by field, because it may already be truncated.
    for member in MEMBER_NAME.finditer(text):
        if SECRET_NAME.search(member["name"]):
            return f'{text[: member.end()]}"{MASK}"…'
    return text


def _is_secret(name: object, value: object) -> bool:
    is_count = type(value) is int and "tokens" in str(name).lower()  # Such as `max_tokens`.
    return SECRET_NAME.search(str(name)) is not None and not (is_count or value is None or isinstance(value, bool))


def has_argument(payload: Any, wanted: str) -> bool:
    """Return whether a payload matches a search for a value (`7`) or for a field and its value (`user_id=7`).

    Nested values are searched too. Secrets never match.
    """
    named = NAMED_VALUE.fullmatch(wanted)
    pending: list[tuple[str | None, Any]] = [(None, payload)]
    while pending:
        name, value = pending.pop()
        if isinstance(value, dict):
            pending += (item for item in value.items() if item[0] != FUNCTION_KEY and not _is_secret(*item))
        elif isinstance(value, list):
            pending += ((name, item) for item in value)
        else:
            text = value if isinstance(value, str) else json.dumps(value)
            if text == wanted or (named is not None and named.group("name", "value") == (name, text)):
                return True
    return False


def search_substring(wanted: str) -> str:
    """Return the text to look for in stored payloads when a user searches tasks, such as `7` for `user_id=7`.

    SQL uses it as a quick filter before the exact check in `has_argument`.
    """
    named = NAMED_VALUE.fullmatch(wanted)
    return canonical_json(wanted if named is None else named["value"])[1:-1]
