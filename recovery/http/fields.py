"""The inputs of a route. Each says how it is described in OpenAPI, how it is checked, and which right it needs.

pydantic is not used: a field is checked by the same function as in Python, and so gets the same error and limit.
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
"""Takes a value and its name, and returns what the route gets. Raises Problem or InvalidEnvelope."""
Fields: TypeAlias = Mapping[str, "Field"]
ABSENT: Final = object()
TYPE_WORDS: Final = {str: "a string", bool: "true or false", list: "a list"}


@dataclass(frozen=True, slots=True, eq=False)
class Field:
    """A member of a JSON object. Without `read`, its value is passed on as it is, and the queue checks it."""

    schema: Schema
    read: Read | None = None
    is_required: bool = False
    if_missing: Any = None
    """A required field that is left out is read as this value, so that its own check says what is wrong."""

    def described(self, description: str) -> Field:
        """Return this field with a description."""
        return replace(self, schema=described(self.schema, description))

    def required(self) -> Field:
        """Return this field as a required one."""
        return replace(self, is_required=True)


@dataclass(frozen=True, slots=True, eq=False)
class WholeBody:
    """A body that is not an object with fields. The route gets its JSON value, and checks it."""

    schema: Schema


@dataclass(frozen=True, slots=True, eq=False)
class Parameter:
    """An argument that comes from the path or the query, from one parameter or from several.

    `read` may be a coroutine function, and returns ABSENT to leave the argument at its default.
    """

    descriptions: tuple[dict[str, Any], ...]
    read: Callable[[Context], Any]


def read_fields(fields: Fields, members: Mapping[str, Any], context: Context) -> dict[str, Any]:
    """Return the checked values of an object, in the order of `fields`, without the optional ones that it lacks."""
    values = {}
    for name, field in fields.items():
        if field.is_required or name in members:
            value = members.get(name, field.if_missing)
            values[name] = value if field.read is None else field.read(value, name, context)
    return values


def read_strictly(fields: Fields, members: Mapping[str, Any], context: Context) -> dict[str, Any]:
    """Do the same, but refuse an unknown member."""
    check_names(members, fields)
    return read_fields(fields, members, context)


def fields_schema(fields: Fields) -> Schema:
    """Describe an object with these fields."""
    required = [name for name, field in fields.items() if field.is_required]
    return {"type": "object", "required": required, "properties": {name: fields[name].schema for name in fields}}


def checked_type(value: object, name: str, kind: type) -> Any:
    """Return a text, a truth value or a list. Raises Problem for a value of another type."""
    if not isinstance(value, kind):
        raise Problem(422, f"{name} must be {TYPE_WORDS[kind]}.", name)
    return value


def checked_by(schema: Schema, check: Callable[[Any, str], Any]) -> Field:
    """Return a field that needs no right, with a check such as those of `model.validation`."""
    return Field(schema, lambda value, name, _: check(value, name))


def list_field(item: Field) -> Field:
    """Return the field for a list of such items."""

    def read(value: object, name: str, context: Context) -> list[Any]:
        items = checked_type(value, name, list)
        return list(items) if item.read is None else [item.read(member, name, context) for member in items]

    return Field(list_of(item.schema), read)


def objects_field(schema: Schema, read_object: Callable[[dict[str, Any], Context], Any], count_max: int) -> Field:
    """Return the field for a list of up to `count_max` objects."""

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
    """Describe a parameter of the query, or a part of the path."""
    description = {"name": name, "in": place, "schema": schema} | ({"description": text} if text else {})
    return description | ({"required": True} if place == "path" else {})


def in_path(name: str, description: str, read: Read) -> Parameter:
    """Return the argument for a part of the path."""
    return Parameter(
        (parameter_description(name, description, place="path"),),
        lambda context: read(context.request.path_params[name], name, context),
    )


def in_query(name: str, description: str, schema: Schema = KEY, read: Read | None = None) -> Parameter:
    """Return the argument for an optional parameter of the query."""

    def read_query(context: Context) -> Any:
        text = context.request.query_params.get(name)
        if text is None:
            return ABSENT
        return text if read is None else read(text, name, context)

    return Parameter((parameter_description(name, description, schema),), read_query)


def flag_in_query(name: str, description: str) -> Parameter:
    """Return the argument for a parameter that is `true` or `false`."""

    def read(text: str, name: str, _: Context) -> bool:
        if text not in ("true", "false"):
            raise Problem(422, f"{name} must be true or false.", name)
        return text == "true"

    return in_query(name, description, BOOLEAN, read)
