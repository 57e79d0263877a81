"""Write bytes that are not UTF-8 as `{"recovery:bytes": BASE64}`, and read them back (clause 4.20)."""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Callable
from contextlib import suppress
from copy import copy
from typing import Any, Final

from recovery.model.encoding.members import SCALARS, descendants, members_of, with_members

BYTES_KEY: Final = "recovery:bytes"


def binary_data(plain: Any) -> bytes | None:
    """Return the bytes that a JSON value stands for, or None if it does not have their form."""
    if type(plain) is dict and len(plain) == 1 and type(text := plain.get(BYTES_KEY)) is str:
        with suppress(ValueError):
            return base64.b64decode(text, validate=True)
    return None


def with_bytes(plain: Any) -> Any:
    """Return a copy of JSON data, with bytes in place of their JSON form."""
    return _replaced(plain, lambda part: binary_data(part) or part)


def has_binary(value: Any) -> bool:
    """Return whether a value contains bytes that are not UTF-8."""
    return any(_is_binary(part) for _, part in descendants(value))


def dumped_with_binary(dump: Callable[[Any], Any], value: Any) -> Any:
    """Convert a value to JSON data with `dump`, which can write only those bytes that are text."""
    # `dump` gets a short text in place of the bytes. It is their hash, so that a set is always sorted in the same way.
    by_placeholder: dict[str, bytes] = {}
    written: set[bytes] = set()

    def as_placeholder(part: Any) -> Any:
        if not _is_binary(part):
            return part
        placeholder = BYTES_KEY + hashlib.sha256(part).hexdigest()
        by_placeholder[placeholder] = bytes(part)
        return placeholder.encode()

    def as_json_form(part: Any) -> Any:
        if type(part) is not str or part not in by_placeholder:
            return part
        written.add(by_placeholder[part])
        return {BYTES_KEY: base64.b64encode(by_placeholder[part]).decode()}

    plain = _replaced(dump(_replaced(value, as_placeholder)), as_json_form)
    if len(written) == len(by_placeholder):
        return plain
    # The others have a serializer of their own, as `Base64Bytes` has, which needs the real bytes.
    value = _replaced(value, lambda part: as_placeholder(part) if type(part) is bytes and part in written else part)
    return _replaced(dump(value), as_json_form)


def _is_binary(value: object) -> bool:
    if not isinstance(value, bytes | bytearray):
        return False
    try:
        value.decode()
    except UnicodeDecodeError:
        return True
    return False


def _replaced(value: Any, change: Callable[[Any], Any]) -> Any:
    """Return a copy of a value in which `change` has replaced parts, at any depth."""
    if (changed := change(value)) is not value or type(value) in SCALARS or not (members := members_of(value)):
        return changed
    if isinstance(members, dict):
        return with_members(copy(value), {key: _replaced(member, change) for key, member in members.items()})
    return with_members(copy(value), [_replaced(member, change) for member in members])
