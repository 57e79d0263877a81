"""Convert pydantic models and dataclasses to JSON values.

Models are recognized by their `__pydantic_serializer__` attribute, so that pydantic does not have to be imported.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator, Mapping, MappingView, Sequence
from contextlib import suppress
from dataclasses import fields, is_dataclass
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import PurePath
from typing import Any, Final
from uuid import UUID

from recovery.errors import InvalidEnvelope
from recovery.model.encoding.annotations import lost_field, serialize_by_class
from recovery.model.encoding.binary import dumped_with_binary, has_binary
from recovery.model.encoding.comparison import field_names, is_equal, mapped_objects
from recovery.model.encoding.sets import with_sorted_sets
from recovery.model.messages import Envelope, Message

JSON_SCALARS: Final = frozenset({str, int, float, bool, type(None)})


def is_model(value: object) -> bool:
    """Return whether a value is a pydantic model or dataclass instance, other than a `Message` or an `Envelope`."""
    kind = type(value)
    # Returning a message from a handler must raise an error. The author meant to send it, and would not notice if it
    # were stored as the result instead.
    return hasattr(kind, "__pydantic_serializer__") or (is_dataclass(kind) and kind not in (Envelope, Message))


class Conversion:
    """Converts the pydantic models and dataclasses inside a value to plain JSON values.

    Validate the output, because unsupported or oversized parts pass through unchanged. Pass `must_arrive=True` to raise
    InvalidEnvelope if converting a model would lose data.
    """

    def __init__(self, field: str, values_max: int, *, must_arrive: bool = False) -> None:
        self._field = field
        self._must_arrive = must_arrive
        self._values_left = values_max

    def plain(self, value: Any, levels: int, *, in_dataclass: bool = False) -> Any:
        """Return a copy of a value with its models and dataclasses converted to JSON. `levels` limits the nesting."""
        plain = self._converted(value, levels, in_dataclass)
        if self._must_arrive and not in_dataclass and plain is not value and is_model(value):
            self._check_round_trip(value, plain)
        return plain

    def _check_round_trip(self, model: Any, plain: Any) -> None:
        if (lost := lost_field(model, plain)) is not None:
            raise InvalidEnvelope(
                f"{self._field} has a {type(model).__name__} that would reach the handler changed: see {lost}. "
                "Correct that value or its type, or send a dict.",
                field=self._field,
            )

    def _converted(self, value: Any, levels: int, in_dataclass: bool) -> Any:
        self._values_left -= 1
        if type(value) in JSON_SCALARS or levels < 0 or self._values_left < 0:
            return value
        if hasattr(type(value), "__pydantic_serializer__"):
            for row in mapped_objects(value) if "sqlmodel" in sys.modules else ():
                self._load_row(row)
            try:
                return self._dumped(value)
            except InvalidEnvelope:
                if not (self._must_arrive and has_binary(value)):
                    raise
            return dumped_with_binary(self._dumped, value)
        if is_model(value):
            self._load_row(value)
            value = {member.name: getattr(value, member.name, None) for member in fields(value)}
            in_dataclass = True
        elif in_dataclass:
            value = self._form(value)
        if type(value) is dict:
            return {key: self.plain(item, levels - 1, in_dataclass=in_dataclass) for key, item in value.items()}
        if type(value) is list:
            return [self.plain(item, levels - 1, in_dataclass=in_dataclass) for item in value]
        return value

    def _form(self, value: Any) -> Any:
        return _json_form(value)

    def _load_row(self, model: Any) -> None:
        """Reload the attributes that SQLAlchemy has expired on a row, so that the row can be serialized.

        Other objects are ignored. Raises InvalidEnvelope if the reload fails.
        """
        if not (expired := getattr(getattr(model, "_sa_instance_state", None), "expired_attributes", None)):
            return
        try:
            for name in expired & set(field_names(model) or ()):
                getattr(model, name)
        except Exception as error:
            raise InvalidEnvelope(
                f"{self._field} has a row of {type(model).__name__} whose fields have expired, as after a commit, and "
                "cannot be loaded. Call session.refresh(row) while the session is open, or use its id.",
                field=self._field,
            ) from error

    def _dumped(self, model: Any) -> Any:
        """Serialize a pydantic model to a JSON value that the model can parse again."""
        # Suppress pydantic's own warnings and error messages, because they would quote values.
        try:
            plain = model.__pydantic_serializer__.to_python(
                model, mode="json", by_alias=True, round_trip=True, warnings=False
            )
        except Exception as error:  # noqa: BLE001 - a serializer may raise anything
            problem = f"{type(model).__name__} that cannot be converted to JSON ({type(error).__name__})"
        else:
            return with_sorted_sets(plain, model)
        raise InvalidEnvelope(f"{self._field} has a {problem}. Its model_dump_json() shows why.", field=self._field)


class BaseTypeConversion(Conversion):
    """Also converts a subclass of a JSON type, such as a `Counter`, if it equals its plain value."""

    def _form(self, value: Any) -> Any:
        value = _json_form(value)
        if isinstance(value, dict):
            items = {str.__str__(key) if isinstance(key, str) else key: item for key, item in value.items()}
            return items if is_equal(value, items) else value
        plain = list(value) if isinstance(value, list) else _base_scalar(value)
        return plain if is_equal(value, plain) else value


class LooseConversion(Conversion):
    """A lenient JSON converter, which also turns a deque into a list, `{1: "a"}` into `{"1": "a"}`, and so on.

    A task function gets the original type back only if its parameter is annotated with that type.
    """

    def plain(self, value: Any, levels: int, *, in_dataclass: bool = True) -> Any:
        return super().plain(value, levels, in_dataclass=in_dataclass)

    def _form(self, value: Any) -> Any:
        value = _json_form(value)
        if value is None or isinstance(value, bool | Iterator | Envelope | Message):
            return value
        if isinstance(value, str | int | float):
            return _base_scalar(value)
        if isinstance(value, bytes | bytearray | memoryview):
            return self._text(bytes(value))
        if isinstance(value, Mapping):
            renamed = {self._key(key): item for key, item in value.items()}
            return renamed if len(renamed) == len(value) else value
        return list(value) if isinstance(value, Sequence | MappingView) else serialize_by_class(value)  # type: ignore[arg-type]

    def _key(self, key: Any) -> Any:
        plain = self._form(key)
        return json.dumps(plain) if isinstance(plain, int | float) else plain if isinstance(plain, str) else key

    def _text(self, data: bytes) -> str:
        with suppress(UnicodeDecodeError):
            return data.decode()
        raise InvalidEnvelope(
            f"{self._field} has bytes that are not text in UTF-8. Annotate them as bytes in an argument, or as "
            "pydantic.Base64Bytes in a result. Convert a memoryview with bytes().",
            field=self._field,
        )


def _base_scalar(value: Any) -> Any:
    for kind, exact in ((bool, bool), (str, str.__str__), (int, int.__int__), (float, float.__float__)):
        if isinstance(value, kind):
            return exact(value)  # type: ignore[arg-type]
    return value


def _json_form(value: Any) -> Any:
    """Convert an enum, date, time, timedelta, UUID, Decimal, path, set or tuple to its JSON equivalent.

    pydantic can restore the original from the result, given the type annotation. Other values are returned unchanged.
    """
    if isinstance(value, Enum):
        value = value.value
    if isinstance(value, date | time):
        return value.isoformat()
    if isinstance(value, timedelta):
        return value.total_seconds()
    if isinstance(value, UUID | Decimal | PurePath):
        return str(value)
    if isinstance(value, set | frozenset):  # Sort, so that equal messages get the same fingerprint.
        return sorted(value, key=repr)
    return list(value) if isinstance(value, tuple) else value


def result_as_text(result: Any) -> str:
    """Format a task's result for display: a string unchanged, and any other value as JSON.

    If the result is a dict with an `answer` string, as an agent returns, only the answer is shown.
    """
    if isinstance(result, dict) and isinstance(result.get("answer"), str):
        result = result["answer"]
    return result if isinstance(result, str) else json.dumps(result, ensure_ascii=False)
