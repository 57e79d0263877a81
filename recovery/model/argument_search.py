"""Search payloads for an argument, written as in Python code or as a task list prints it (clause 8.2)."""

from __future__ import annotations

import ast
import json
import re
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from functools import lru_cache
from typing import Any, Final, NamedTuple
from uuid import UUID

from recovery.model.encoding.canonical import canonical_json
from recovery.model.labels import printed_argument, printed_call
from recovery.model.messages import FUNCTION_KEY
from recovery.model.secrets import DECIMAL, is_secret, masked

NAMED_VALUE: Final = re.compile(r"""(?P<quote>["'])?(?P<name>[\w-]+)(?(quote)["']\s*[=:]|\s*=)(?P<value>.+)""")
PRINTED_CALL: Final = re.compile(r"(?P<word>[\w.]+)(\(\)|[(=].*(…|\*\*\*).*)")
"""Matches a call that has no arguments, or whose arguments a task list has shortened or masked."""
MASKED_LINK: Final = re.compile(r"[=:/](\*\*\*|\*+…)")
UPLOAD: Final = re.compile(r"<[0-9]+\.[0-9 kMB]*(>(?! )|…)")
"""These match what a list shows for a link's secret and for binary data. That does not tell tasks apart."""
MONEY_NAME: Final = re.compile("(?i)amount|price|quantity|balance|total|cost|fee|sum")
CONSTANTS: Final = {"true": True, "false": False, "null": None, "UTC": UTC, "utc": UTC}
CONSTRUCTORS: Final[dict[str, Any]] = {
    "Decimal": Decimal,
    "UUID": UUID,
    "Path": str,
    "date": date,
    "datetime": datetime,
    "time": time,
    "timedelta": lambda *args, **units: timedelta(*args, **units).total_seconds(),
}
NO_VALUE: Final = (SyntaxError, ValueError, TypeError, ArithmeticError, LookupError, RecursionError)
"""What is raised for a text that is no Python value."""


class Fields(dict[str, Any]):
    """Some fields of a dataclass or a model. The stored object may have others, with their defaults."""


class Term(NamedTuple):
    """One value to look for: the text that was typed, and the values that it can mean."""

    name: str | None
    text: str
    values: tuple[Any, ...]

    def matches(self, stored: Any) -> bool:
        """Return whether a stored value is the wanted one."""
        stored = masked(stored)
        if self.text in (json.dumps(stored), printed_argument(stored)):
            return True
        return any(_is_equal(value, stored) for value in self.values)


def has_argument(payload: Any, wanted: str) -> bool:
    """Return whether a payload matches a search such as `7`, `user_id=7` or `user_id=7, paid=True`.

    Nested values are searched too. Secrets and sizes never match.
    """
    if UPLOAD.search(wanted):
        return False
    if PRINTED_CALL.fullmatch(wanted) and not MASKED_LINK.search(wanted):
        call = printed_call(payload)  # It is masked, so that nobody can guess a secret letter by letter.
        start = wanted.removesuffix("…")  # A terminal may have cut the line.
        if call.startswith(start) or call.partition("(")[2].startswith(start):
            return True
    return any(
        all(any(map(term.matches, _values_in(payload, term.name))) for term in terms) for terms in _readings(wanted)
    )


def search_substrings(wanted: str) -> set[str]:
    """Return substrings of which the JSON of every matching payload has at least one.

    This lets SQL rule out most tasks before Python checks the rest.
    """
    parts = {printed["word"]} if (printed := PRINTED_CALL.fullmatch(wanted)) else set()
    for *_, term in _readings(wanted):
        # In a list, a long value is shortened, and has single spaces.
        if term.text.endswith("…") or (term.text.startswith(('"', "[", "{")) and " " in term.text):
            parts.add(max(re.findall(r"\w+", term.text), key=len, default=""))
        parts.update(part for value in term.values for part in _substrings(value))
    return {part for part in parts if not any(other in part for other in parts - {part})}


@lru_cache(maxsize=64)
def _readings(wanted: str) -> list[list[Term]]:
    """Return the ways to read a search. A payload matches if it has all the terms of one of them."""
    readings = [[_term(None, wanted)]]
    if named := NAMED_VALUE.fullmatch(wanted.strip()):
        readings.append([_term(named["name"], named["value"])])
    for source in (wanted.strip(), f"_({wanted})"):
        with suppress(*NO_VALUE):
            call = ast.parse(source, mode="eval").body
            # A payload does not keep the order of its arguments, so positional ones could match other tasks.
            if isinstance(call, ast.Call) and call.keywords and not call.args:
                function = re.sub(r"\.(on|using|send|send_async|message)\b.*", "", ast.unparse(call.func))
                terms = [] if function == "_" else [_term(FUNCTION_KEY, function)]
                terms += [_term(each.arg, str(ast.get_source_segment(source, each.value))) for each in call.keywords]
                readings.append(terms)
    return readings


def _term(name: str | None, text: str) -> Term:
    values: list[Any] = [text, text.strip()]
    text = text.strip()
    with suppress(*NO_VALUE):
        values.append(json.loads(text))
    with suppress(*NO_VALUE):
        node = ast.parse(text, mode="eval").body
        if ast.get_source_segment(text, node) == text:  # Otherwise Python has taken a part of it for a comment.
            values.append(_evaluated(node))
    if member := re.fullmatch(r"[A-Z]\w*[a-z]\w*\.([A-Z][A-Z0-9_]*)", text):  # An enum is stored by its value.
        values += [member[1], member[1].lower()]
    if name is not None and MONEY_NAME.search(name) and DECIMAL.fullmatch(text):
        values.append(Decimal(text))  # Under other names, "1.10" may be a version, and not the same as 1.1.
    for quoted in [value for value in values if isinstance(value, str)]:
        if name is not None and quoted != text:  # `order="7"` finds the number too.
            with suppress(*NO_VALUE):
                values.append(json.loads(quoted))
        with suppress(ValueError):
            values.append(UUID(quoted))
        with suppress(ValueError):
            values += [datetime.fromisoformat(quoted)] if ":" in quoted else []
    return Term(name, text, (*values, text.removeprefix('"').removesuffix('"')))


def _evaluated(node: ast.expr) -> Any:
    """Return the value of a literal, or of a call such as `Decimal("9.90")`. No other code is run."""
    match node:
        case ast.Name(id=name) | ast.Attribute(attr=name):
            return CONSTANTS[name]
        case ast.List(elts=items) | ast.Tuple(elts=items):
            return list(map(_evaluated, items))
        case ast.Set(elts=items):
            return sorted(map(_evaluated, items))
        case ast.Dict(keys=keys, values=items):
            return {str(_evaluated(key)): _evaluated(item) for key, item in zip(keys, items, strict=True) if key}
        case ast.Call(func=ast.Name(id=name) | ast.Attribute(attr=name), args=items, keywords=keywords):
            named = {str(each.arg): _evaluated(each.value) for each in keywords}
            if named and not items and name[0].isupper():  # A dataclass or a model.
                return Fields(named)
            return CONSTRUCTORS[name](*map(_evaluated, items), **named)
    return ast.literal_eval(node)


def _values_in(payload: Any, name: str | None) -> Iterator[Any]:
    """Yield all values of a payload that are not secret. With a name, yield only those in a field of that name."""
    pending = [(payload, name is None)]
    for value, is_in_field in pending:
        if is_in_field:
            yield value
        if isinstance(value, dict):
            members = ((key, item) for key, item in value.items() if key != FUNCTION_KEY or key == name)
            pending += [(item, is_in_field or key == name) for key, item in members if not is_secret(key, item)]
        elif isinstance(value, list):
            pending += [(item, is_in_field) for item in value]


def _is_equal(wanted: Any, stored: Any) -> bool:
    """Return whether a JSON value is the stored form of a Python value."""
    if isinstance(wanted, list):
        return isinstance(stored, list) and len(wanted) == len(stored) and all(map(_is_equal, wanted, stored))
    if isinstance(wanted, dict):
        has_keys = isinstance(stored, dict) and wanted.keys() <= stored.keys()
        is_whole = has_keys and (isinstance(wanted, Fields) or len(wanted) == len(stored))
        return is_whole and all(_is_equal(item, stored[key]) for key, item in wanted.items())
    if isinstance(wanted, Decimal):
        return wanted.is_finite() and DECIMAL.fullmatch(str(stored)) is not None and Decimal(str(stored)) == wanted
    if isinstance(wanted, UUID):
        return bool(str(wanted) == stored)
    if isinstance(wanted, date | time):
        with suppress(TypeError, ValueError):
            return bool(re.search("[-:]", stored) and wanted.fromisoformat(stored) == wanted)
    return bool(wanted == stored) and isinstance(wanted, bool) == isinstance(stored, bool)


def _substrings(value: Any) -> list[str]:
    """Return substrings of which every JSON value that is equal to a Python value has at least one."""
    if isinstance(value, str | UUID):
        return [canonical_json(str(value)).encode(errors="replace").decode()]
    if value is None or isinstance(value, bool):
        return [canonical_json(value)]
    if isinstance(value, int | float) and 1e-4 <= abs(value) < 1e15:
        digits = str(int(abs(value)))
        # A few digits would be in most payloads, so include what follows them.
        return [digits] if len(digits) > 3 else [digits + end for end in ".,}]"]
    if isinstance(value, datetime) and 1 < value.year < 9999:  # In another time zone, it may be another day.
        return [str(value.date() + timedelta(days)) for days in (-1, 0, 1)]
    if isinstance(value, list | dict) and value:
        return _substrings(next(iter(value)))
    return [str(value)] if type(value) is date else [""]
