"""Store a `once` step's permanent error, so that each run of its handler gets the same one (clause 11.40)."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import fields, is_dataclass
from typing import Any, Final

from recovery.handlers import Permanent
from recovery.model.encoding.stored_values import class_name, decoded_value, encoded_value, named_class
from recovery.model.secrets import MASK, Secrets, is_secret, masked_urls

NOT_STORED: Final = (
    "A step's error holds only data, so its {kind} has no {name}. Catch the error inside the step's function, and "
    "return the values that you need, or raise them in an error of your own."
)
LEVELS_MAX: Final = 8


class NotStoredError(Permanent, AttributeError):
    """Raised when a handler reads a part of a step's error that a replay could not have."""


class ErrorPart:
    """Stands for an object in a step's error, such as a response. It has only that object's numbers and flags."""

    def __init__(self, kind: str, text: str, is_true: bool, attributes: dict[str, Any]) -> None:
        vars(self).update(attributes, _kind=kind, _text=text, _is_true=is_true)

    def __getattr__(self, name: str) -> Any:
        raise NotStoredError(NOT_STORED.format(kind=vars(self).get("_kind"), name=name))

    def __bool__(self) -> bool:
        return bool(self._is_true)

    def __repr__(self) -> str:
        return str(self._text)


def stored_error(error: Exception, secrets: Secrets) -> dict[str, Any]:
    """Return an error's classes, its text and its data, with secrets masked. This can raise anything."""
    attributes = dict(vars(error))
    if isinstance(error, OSError):
        attributes |= {name: value for name in ("filename", "filename2") if (value := getattr(error, name))}
    if _is_of_pydantic(type(error)):
        problems = error.errors()  # type: ignore[attr-defined]
        problems = [(each["type"], each["msg"], each["loc"], {str(each["loc"]): each["input"]}) for each in problems]
        attributes = {"title": error.title, "problems": problems}  # type: ignore[attr-defined]
    classes = [class_name(kind) for kind in type(error).__mro__ if issubclass(kind, Exception)]
    text = "" if _is_of_pydantic(type(error)) else str(error)
    return {"classes": classes, "parts": _encoded((text, error.args, attributes), secrets, LEVELS_MAX)}


def rebuilt_error(stored: dict[str, Any], permanent: Sequence[type[Exception]]) -> Exception:
    """Build a stored error without its own `__init__`, whose parameters are unknown. This can raise anything.

    If its class is not loaded, no `except` can name it, so the nearest base class serves as well.
    """
    kind: Any = next(filter(None, (_find_class(module, name, permanent) for module, name in stored["classes"])))
    text, args, attributes = _decoded(stored["parts"])
    if _is_of_pydantic(kind):
        custom = sys.modules["pydantic_core"].PydanticCustomError
        problems = [
            {"type": custom(rule, message), "loc": place, "input": value[str(place)]}
            for rule, message, place, value in attributes["problems"]
        ]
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
    if levels > 0 and type(value) in (list, tuple):
        return [type(value).__name__, list(map(member, value))]
    if levels > 0 and type(value) is dict:
        return ["dict", [[member(key), member(part, key)] for key, part in value.items()]]
    kind = type(value)
    with suppress(LookupError):
        if levels > 0 and is_dataclass(kind) and named_class(*class_name(kind)) is kind:
            return [
                "dataclass",
                class_name(kind),
                member({each.name: getattr(value, each.name) for each in fields(kind)}),
            ]
    # The texts of an unknown object may be a request's body, or a login.
    public = ((key, part) for key, part in getattr(value, "__dict__", {}).items() if not key.startswith("_"))
    numbers = {key: part for key, part in public if part is None or type(part) in (bool, int, float)}
    text = str(value) if isinstance(value, Exception) else f"<{kind.__name__}>"
    is_true = True
    with suppress(Exception):  # An array has no truth value.
        is_true = bool(value)
    return ["object", _encoded((kind.__name__, text, is_true, numbers), secrets, LEVELS_MAX)]


def _masked(text: str, secrets: Secrets) -> str:
    return masked_urls(secrets.masked(text))


def _decoded(encoded: list[Any]) -> Any:
    match encoded:
        case ["dict", pairs]:
            return {_decoded(key): _decoded(value) for key, value in pairs}
        case ["list" | "tuple" as kind, members]:
            return (list if kind == "list" else tuple)(map(_decoded, members))
        case ["bytes", text]:
            return text.encode("latin-1")
        case ["object", parts]:
            return ErrorPart(*_decoded(parts))
        case ["dataclass", names, members]:
            value = object.__new__(named_class(*names))
            for name, member in _decoded(members).items():
                object.__setattr__(value, name, member)
            return value
    return decoded_value(encoded)
