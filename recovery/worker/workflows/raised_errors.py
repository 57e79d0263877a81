"""Store a `once` step's permanent error, so that each replay can raise a copy of it (clause 11.40)."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import fields, is_dataclass
from datetime import timedelta
from pathlib import Path
from types import MethodType
from typing import Any, Final, NoReturn

from recovery.handlers import Permanent
from recovery.model.encoding.stored_values import class_name, decoded_value, encoded_value, named_class
from recovery.model.secrets import MASK, Secrets, is_secret, masked_urls
from recovery.worker.workflows.http_parts import as_argument, from_argument, http_attributes

NOT_STORED: Final = (
    "In a replay, a step's error holds only data, so its {kind} has no {name}. Catch the error inside the step's "
    "function, and return the values that you need, or raise them in an error of your own."
)
LEVELS_MAX: Final = 8
COLLECTIONS: Final[dict[str, Any]] = {kind.__name__: kind for kind in (list, tuple, set, frozenset)}


class NotStoredError(Permanent):
    """Raised when a replay reads a part of a step's error that was not stored."""


class ErrorPart:
    """Stands for an object in a step's error, such as a response. It has only its class and the stored attributes."""

    def __init__(self, kind: list[str], is_true: bool, attributes: dict[str, Any]) -> None:
        vars(self).update(attributes, _kind=kind, _is_true=is_true)

    @property  # type: ignore[misc]
    def __class__(self) -> type:  # For `isinstance`.
        with suppress(LookupError):
            return named_class(*self._kind)  # type: ignore[no-any-return]
        return ErrorPart

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):  # Libraries look for such names on any object.
            raise AttributeError(name)
        if name == "json" and "content" in vars(self):  # A response's own method needs only the stored body.
            return MethodType(named_class(*self._kind).json, self)
        raise NotStoredError(NOT_STORED.format(kind=self._kind[1], name=name))

    def __bool__(self) -> bool:
        return bool(self._is_true)

    def __repr__(self) -> str:
        return f"<{self._kind[1]}, not stored>"

    def _refuse(self, *_: object) -> NoReturn:
        raise NotStoredError(NOT_STORED.format(kind=self._kind[1], name="content"))

    __str__ = __eq__ = __hash__ = __iter__ = __len__ = __getitem__ = __contains__ = _refuse


def stored_error(
    error: Exception, secrets: Secrets, permanent: Sequence[type[Exception]] = (), levels: int = LEVELS_MAX
) -> dict[str, Any] | None:
    """Return an error's classes, text, data and cause, with secrets masked. Return None if it cannot be rebuilt."""
    with suppress(Exception):  # Its class may be written in any way.
        stored = _stored(error, secrets, levels)
        if class_name(type(rebuilt_error(stored, permanent))) == stored["classes"][0]:
            return stored
    return None


def _stored(error: Exception, secrets: Secrets, levels: int) -> dict[str, Any]:
    attributes = dict(vars(error))
    if isinstance(error, OSError):
        attributes |= {name: value for name in ("filename", "filename2") if (value := getattr(error, name))}
    if _is_of_pydantic(type(error)):
        problems = error.errors()  # type: ignore[attr-defined]
        problems = [each | {"input": {str(each["loc"]): each["input"]}} for each in problems]  # Masked by its name.
        attributes = {"title": error.title, "problems": problems}  # type: ignore[attr-defined]
    classes = [class_name(kind) for kind in type(error).__mro__ if issubclass(kind, Exception)]
    text = "" if _is_of_pydantic(type(error)) else str(error)
    # The tuple and its members are no levels of the error's own data.
    parts = _encoded((text, error.args, attributes), secrets, levels + 1)
    return {"classes": classes, "parts": parts, "cause": _encoded(error.__cause__, secrets, levels - 1)}


def rebuilt_error(stored: dict[str, Any], permanent: Sequence[type[Exception]]) -> Exception:
    """Build a stored error without its own `__init__`, whose parameters are unknown. This can raise anything.

    If its class is not loaded, no `except` can name it, so the nearest base class serves as well.
    """
    error = _without_cause(stored, permanent)
    cause = _decoded(stored["cause"])
    error.__cause__ = NotStoredError("The cause was not stored.") if type(cause) is ErrorPart else cause
    return error


def _without_cause(stored: dict[str, Any], permanent: Sequence[type[Exception]]) -> Exception:
    kind: Any = next(filter(None, (_find_class(module, name, permanent) for module, name in stored["classes"])))
    text, args, attributes = _decoded(stored["parts"])
    if _is_of_pydantic(kind):
        problems = [each | {"input": each["input"][str(each["loc"])]} for each in attributes["problems"]]
        # Only pydantic's own rules have a URL.
        problems = [each if "url" in each else _as_custom(each) for each in problems]
        return kind.from_exception_data(attributes["title"], problems)  # type: ignore[no-any-return]
    with suppress(Exception):
        if str(error := _built(kind, args, attributes)) == text:
            return error
    # Its text needs something that was not stored.
    members = {"__str__": lambda _: text, "__module__": kind.__module__, "__qualname__": kind.__qualname__}
    return _built(type(kind.__name__, (kind,), members), args, attributes)


def _built(kind: Any, args: tuple[Any, ...], attributes: dict[str, Any]) -> Exception:
    error: Exception = kind.__new__(kind, *args)
    built_in = next(base for base in kind.__mro__ if base.__module__ == "builtins")
    built_in.__init__(error, *args)  # It sets attributes such as `errno`.
    for name, value in attributes.items():
        setattr(error, name, value)
    return error


def _as_custom(problem: dict[str, Any]) -> dict[str, Any]:
    rule = sys.modules["pydantic_core"].PydanticCustomError(problem["type"], problem["msg"], problem.get("ctx"))
    return {"type": rule, "loc": problem["loc"], "input": problem["input"]}


def _is_of_pydantic(kind: type) -> bool:
    return kind is getattr(sys.modules.get("pydantic_core"), "ValidationError", None)


def _find_class(module: str, name: str, permanent: Sequence[type[Exception]]) -> type[Exception] | None:
    with suppress(LookupError):
        if issubclass(kind := named_class(module, name), Exception):
            return kind  # type: ignore[no-any-return]
    # It is defined in a function, or a deploy has moved it.
    return next((kind for kind in _with_subclasses(permanent) if kind.__qualname__ == name), None)


def _with_subclasses(kinds: Sequence[type[Exception]]) -> Iterator[type[Exception]]:
    for kind in reversed(kinds):  # The newest definition comes first.
        yield kind
        yield from _with_subclasses(kind.__subclasses__())


def _encoded(value: Any, secrets: Secrets, levels: int, name: object = "") -> list[Any]:
    def member(part: Any, key: object = "") -> list[Any]:
        return _encoded(part, secrets, levels - 1, key)

    if is_secret(name, value):
        return ["str", MASK]
    if type(value) is bytes:
        return ["bytes", _masked(value.decode("latin-1"), secrets)]
    if (single := encoded_value(value)) is not None:
        masked = _masked(str(value), secrets)
        return single if masked == str(value) else ["str", masked]
    if levels > 0 and type(value) in COLLECTIONS.values():
        return [type(value).__name__, list(map(member, value))]
    if levels > 0 and type(value) is dict:
        return ["dict", [[member(key), member(part, key)] for key, part in value.items()]]
    if type(value) is timedelta:
        return ["duration", [value.days, value.seconds, value.microseconds]]
    if type(value) is type(Path()):
        return ["path", _masked(str(value), secrets)]
    if levels > 0 and isinstance(value, Exception) and (nested := stored_error(value, secrets, levels=levels - 1)):
        return ["error", nested]
    kind = type(value)
    with suppress(LookupError):
        if levels > 0 and is_dataclass(kind) and named_class(*class_name(kind)) is kind:
            return [
                "dataclass",
                class_name(kind),
                member({each.name: getattr(value, each.name) for each in fields(kind)}),
            ]
    if (argument := as_argument(value)) is not None:
        return ["http", class_name(kind), _encoded(argument, secrets, LEVELS_MAX)]
    # The texts of an unknown object may be a request's body, or a login.
    public = ((key, part) for key, part in getattr(value, "__dict__", {}).items() if not key.startswith("_"))
    numbers = {key: part for key, part in public if part is None or type(part) in (bool, int, float)}
    is_true = True
    with suppress(Exception):  # An array has no truth value.
        is_true = bool(value)
    return ["object", _encoded((class_name(kind), is_true, numbers | http_attributes(value)), secrets, LEVELS_MAX)]


def _masked(text: str, secrets: Secrets) -> str:
    return masked_urls(secrets.masked(text))


def _decoded(encoded: list[Any]) -> Any:
    match encoded:
        case ["dict", pairs]:
            return {_decoded(key): _decoded(value) for key, value in pairs}
        case [kind, members] if kind in COLLECTIONS:
            return COLLECTIONS[kind](map(_decoded, members))
        case ["duration", parts]:
            return timedelta(*parts)
        case ["path", text]:
            return Path(text)
        case ["error", stored]:
            return rebuilt_error(stored, ())
        case ["bytes", text]:
            return text.encode("latin-1")
        case ["http", names, argument]:
            return from_argument(named_class(*names), _decoded(argument))
        case ["object", parts]:
            return ErrorPart(*_decoded(parts))
        case ["dataclass", names, members]:
            value = object.__new__(named_class(*names))
            for name, member in _decoded(members).items():
                object.__setattr__(value, name, member)
            return value
    return decoded_value(encoded)
