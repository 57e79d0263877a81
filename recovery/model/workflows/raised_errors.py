"""Store a `once` step's permanent error, so that each replay can raise it again (clause 11.40)."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any

from recovery.model.encoding.stored_values import class_name, decoded_value, encoded_value, named_class
from recovery.model.secrets import MASK, Secrets, is_secret, masked_urls


def stored_error(error: Exception, secrets: Secrets) -> dict[str, Any]:
    """Return an error's classes and its data, with secrets masked. What is no data, such as a response, is left out."""

    def encoded(value: Any, name: object = "") -> list[Any]:
        if is_secret(name, value):
            return ["str", MASK]
        if type(value) in (list, tuple):
            return [type(value).__name__, [encoded(member) for member in value]]
        if type(value) is dict:
            return ["dict", [[encoded(key), encoded(member, key)] for key, member in value.items()]]
        if (single := encoded_value(value)) is None:
            raise TypeError
        masked = masked_urls(secrets.masked(str(value)))
        return single if masked == str(value) else ["str", masked]

    parts = {}
    for name, value in [*enumerate(error.args), *vars(error).items()]:
        with suppress(TypeError, RecursionError):
            parts[name] = encoded(value, name)
    args = [parts.pop(place, ["str", f"<{type(value).__name__}>"]) for place, value in enumerate(error.args)]
    classes = [class_name(kind) for kind in type(error).__mro__ if issubclass(kind, Exception)]
    return {"classes": classes, "args": args, "attributes": parts}


def rebuilt_error(stored: dict[str, Any], permanent: Sequence[type[Exception]]) -> Exception:
    """Build a stored error without its own `__init__`, whose parameters are unknown. This can raise anything.

    If its class is not loaded, no `except` can name it, so the nearest base class serves as well.
    """
    kind = next(kind for module, name in stored["classes"] if (kind := _find_class(module, name, permanent)))
    args = tuple(map(_decoded, stored["args"]))
    error = kind.__new__(kind, *args)
    built_in: Any = next(base for base in kind.__mro__ if base.__module__ == "builtins")
    built_in.__init__(error, *args)  # It sets attributes such as `errno`.
    vars(error).update({name: _decoded(value) for name, value in stored["attributes"].items()})
    return error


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


def _decoded(encoded: list[Any]) -> object:
    match encoded:
        case ["dict", pairs]:
            return {_decoded(key): _decoded(value) for key, value in pairs}
        case ["list" | "tuple" as kind, members]:
            return (list if kind == "list" else tuple)(map(_decoded, members))
    return decoded_value(encoded)
