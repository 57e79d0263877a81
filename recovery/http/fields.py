"""Declarations of route inputs. Each one defines the input's OpenAPI schema, its validation and its access check.

These are used instead of pydantic, so that a field is validated by the same function as in the Python API, with the
same errors and limits.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import Any, Final, TypeAlias

from recovery.http.context import Context
from recovery.http.problems import Problem
from recovery.http.requests import check_names
from recovery.http.schemas import BOOLEAN, KEY, STRING, Schema, described, list_of

Read: TypeAlias = Callable[[Any, str, Context], Any]
"""A validator that takes a value, its name and the context, and returns the argument for the route function.

It raises Problem or InvalidEnvelope if the value is refused.
"""
Fields: TypeAlias = Mapping[str, "Field"]
ABSENT: Final = object()
TYPE_WORDS: Final = {str: "a string", bool: "true or false", list: "a list"}


@dataclass(frozen=True, slots=True, eq=False)
class Field:
    """A field of a JSON object in a request body.

    `read` validates the field's value. Omit it if the route passes the value to a `Queue` method that validates it.
    """

    schema: Schema
    read: Read | None = None
    is_required: bool = False
    if_missing: Any = None
    """The value that is validated when a required field is missing, so that the field's validator reports the error."""

    def described(self, description: str) -> Field:
        """Return a copy of this field with a description in its schema."""
        return replace(self, schema=described(self.schema, description))

    def required(self) -> Field:
        """Return a copy of this field that is marked as required."""
        return replace(self, is_required=True)


@dataclass(frozen=True, slots=True, eq=False)
class WholeBody:
    """A route argument that receives the entire request body as parsed JSON. The route must validate it."""

    schema: Schema


@dataclass(frozen=True, slots=True, eq=False)
class Parameter:
    """A route argument that is built from one or more path or query parameters.

    `read` returns the argument's value, or ABSENT to use the default. It may be async.
    """

    descriptions: tuple[dict[str, Any], ...]
    read: Callable[[Context], Any]


def read_fields(fields: Fields, members: Mapping[str, Any], context: Context) -> dict[str, Any]:
    """Validate the declared fields of a JSON object in order, and return their values by name.

    Optional fields that are missing are left out of the result.
    """
    values = {}
    for name, field in fields.items():
        if field.is_required or name in members:
            value = members.get(name, field.if_missing)
            values[name] = value if field.read is None else field.read(value, name, context)
    return values


def read_strictly(fields: Fields, members: Mapping[str, Any], context: Context) -> dict[str, Any]:
    """Validate the fields of a JSON object, and return their values. Raises Problem for an unknown field."""
    check_names(members, fields)
    return read_fields(fields, members, context)


def fields_schema(fields: Fields) -> Schema:
    """Return the JSON schema of an object with these fields."""
    required = [name for name, field in fields.items() if field.is_required]
    return {"type": "object", "required": required, "properties": {name: fields[name].schema for name in fields}}


def checked_type(value: object, name: str, kind: type) -> Any:
    """Return a value if it has the expected type (str, bool or list). Otherwise raise Problem."""
    if not isinstance(value, kind):
        raise Problem(422, f"{name} must be {TYPE_WORDS[kind]}.", name)
    return value


def checked_by(schema: Schema, check: Callable[[Any, str], Any]) -> Field:
    """Return a request field that is validated by calling `check(value, field_name)`.

    The functions in `model.validation` can be used as `check`.
    """
    return Field(schema, lambda value, name, _: check(value, name))


def list_field(item: Field) -> Field:
    """Declare a request field that holds a list. `item` describes and validates each element."""

    def read(value: object, name: str, context: Context) -> list[Any]:
        items = checked_type(value, name, list)
        return list(items) if item.read is None else [item.read(member, name, context) for member in items]

    return Field(list_of(item.schema), read)


def objects_field(schema: Schema, read_object: Callable[[dict[str, Any], Context], Any], count_max: int) -> Field:
    """Declare a request field that holds a list of up to `count_max` JSON objects. `read_object` parses each one."""

    def read(value: object, name: str, context: Context) -> list[Any]:
        items = checked_type(value, name, list)
        if len(items) > count_max or not all(isinstance(item, dict) for item in items):
            raise Problem(422, f"{name} must be a list of up to {count_max} objects.", name, count_max)
        return [read_object(item, context) for item in items]

    return Field(list_of(schema), read)


ANY: Final = Field({})
TEXT: Final = Field(STRING, lambda value, name, _: checked_type(value, name, str))
FLAG: Final = Field(BOOLEAN, lambda value, name, _: checked_type(value, name, bool))


def parameter_description(name: str, text: str = "", schema: Schema = KEY, place: str = "query") -> dict[str, Any]:
    """Return the OpenAPI description of a query or path parameter."""
    description = {"name": name, "in": place, "schema": schema} | ({"description": text} if text else {})
    return description | ({"required": True} if place == "path" else {})


def in_path(name: str, description: str, read: Read) -> Parameter:
    """Declare a route argument that is read from a path parameter."""
    return Parameter(
        (parameter_description(name, description, place="path"),),
        lambda context: read(context.request.path_params[name], name, context),
    )


def in_query(name: str, description: str, schema: Schema = KEY, read: Read | None = None) -> Parameter:
    """Declare a route argument that is read from an optional query parameter."""

    def read_query(context: Context) -> Any:
        text = context.request.query_params.get(name)
        if text is None:
            return ABSENT
        return text if read is None else read(text, name, context)

    return Parameter((parameter_description(name, description, schema),), read_query)


def flag_in_query(name: str, description: str) -> Parameter:
    """Declare a boolean route argument that is read from a query parameter, which must be `true` or `false`."""

    def read(text: str, name: str, _: Context) -> bool:
        if text not in ("true", "false"):
            raise Problem(422, f"{name} must be true or false.", name)
        return text == "true"

    return in_query(name, description, BOOLEAN, read)
