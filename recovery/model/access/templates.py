"""Expand templates such as `#{issue.number} {issue.title}` with fields from the body of a webhook delivery."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from typing import Any, Final

from recovery.errors import InvalidEnvelope
from recovery.model.fields import TITLE, as_title
from recovery.model.validation import KEY_BYTES_MAX, is_text_key

PART: Final = re.compile(r"\{\{|\}\}|\{(?P<path>[^\s{}.]+(?:\.[^\s{}.]+)*)\}")


def checked_template(template: object, option: str = "title") -> str:
    """Validate and return a template such as `Issue {issue.number}`. Raises InvalidEnvelope for a stray brace."""
    text: str = TITLE.check(template, option)
    if re.search("[{}]", PART.sub("", text)):
        rule = "Refer to a field of the body like {issue.title}, without spaces, and write {{ or }} for a brace."
        raise InvalidEnvelope(f"{option} has a brace that encloses no field. {rule}", field=option)
    return text


def checked_key_template(template: object, option: str) -> str:
    """Validate and return a webhook's template for task keys or event names, such as `issue-{issue.number}`.

    Raises InvalidEnvelope if it is malformed, or would always produce too long a name.
    """
    text = checked_template(template, option)
    if not is_text_key(_filled(text, lambda _: "0")):
        sentence = (
            f"{option} must expand to at most {KEY_BYTES_MAX} bytes of UTF-8. Shorten the text around its fields."
        )
        raise InvalidEnvelope(sentence, field=option, limit=KEY_BYTES_MAX)
    return text


def title_of(template: str | None, body: Any) -> str | None:
    """Build a task title from a template and a webhook's request body. This never raises.

    Return None if the body has none of the template's fields.
    """
    if template is None:
        return None
    texts = {part["path"]: as_title(_text_at(body, part["path"])) for part in PART.finditer(template) if part["path"]}
    if texts and not any(texts.values()):
        return None
    return as_title(_filled(template, lambda path: texts[path] or ""))


def text_key_of(template: str, body: Any, option: str) -> str:
    """Build a task key or an event name from a template, such as `issue-{issue.number}`, and a webhook's JSON body.

    Raises InvalidEnvelope if a field is missing or the result is invalid. The error does not quote the body.
    """

    def required_text(path: str) -> str:
        if text := _text_at(body, path):
            return text
        fault = f"{option} needs {{{path}}}, which in this body is missing, empty, null, a list or an object."
        remedy = f"Change the webhook's --{option}, or use --event to take only the events that have this field."
        raise InvalidEnvelope(f"{fault} {remedy}", field=option)

    # Never truncate or clean up the result, because unrelated deliveries could then get the same key.
    if not is_text_key(key := _filled(template, required_text)):
        rule = f"at most {KEY_BYTES_MAX} bytes of UTF-8, without control characters or lone surrogates"
        sentence = (
            f"With the fields of this body, {option} must expand to {rule}. Use a field such as an id in --{option}."
        )
        raise InvalidEnvelope(sentence, field=option, limit=KEY_BYTES_MAX)
    return key


def _filled(template: str, text_of: Callable[[str], str]) -> str:
    return PART.sub(lambda part: text_of(part["path"]) if part["path"] else part[0][0], template)


def _text_at(value: Any, path: str) -> str:
    """Look up a path such as `issue.labels.0.name` in JSON data, and return the value as text.

    Return an empty string for anything but a string, a number or a boolean.
    """
    for name in path.split("."):
        if isinstance(value, list) and name.isdecimal() and int(name) < len(value):
            value = value[int(name)]
        else:
            value = value.get(name) if isinstance(value, dict) else None
    if isinstance(value, str):
        return value
    return json.dumps(value) if isinstance(value, int | float) else ""
