"""JSON Schema for the OpenAPI document: of Python's types, and of objects, lists and names."""

from __future__ import annotations

from dataclasses import is_dataclass
from types import UnionType
from typing import Any, Final, TypeAlias, get_args, get_origin, get_type_hints

from recovery.compat.fields import current_fields
from recovery.model.fields import TEXT_KEY
from recovery.model.validation import BATCH_MAX

Schema: TypeAlias = dict[str, Any]
TYPES: Final = {str: "string", int: "integer", float: "number", bool: "boolean", type(None): "null"}
STRING: Final[Schema] = {"type": "string"}
NUMBER: Final[Schema] = {"type": "number"}
INTEGER: Final[Schema] = {"type": "integer"}
BOOLEAN: Final[Schema] = {"type": "boolean"}
KEY: Final = TEXT_KEY.schema
"""The name of something, or its id."""
MEANINGS: Final = {
    "task": "The id.",
    "reason": "Why it was not done.",
    "last_error": "What went wrong in the last attempt.",
    "deadline": "When it expires.",
    "available_at": "When it can be claimed.",
    "owner": "Who has claimed it last.",
    "fence": "The number of the claim. Each later claim has a higher one.",
    "lease_until": "When the claim ends, unless it is renewed.",
    "attempt": "The number of this attempt, from 1.",
    "hops": "How many agents it came through.",
    "approval": "The yes under which it runs. Only `/claims/approval` gives one.",
    "checkpoint": "What earlier attempts have stored.",
    "retry_of": "The task that it retries.",
    "retried_as": "The task that retries it.",
    "resolved_at": "When a person closed it, or gave it its result.",
    "started_at": "When its latest attempt began.",
    "progress": "What it has last reported. It is shown only with the payload.",
    "fraction": "How far it is, from 0 to 1.",
    "parent": "The task from which it was sent.",
    "root": "The first task of its chain.",
    "waiting": "Tasks that can be claimed now.",
    "later": "Tasks that can only be claimed later.",
    "oldest_at": "When the oldest waiting task became claimable.",
    "paused": "Who has paused it, and why.",
    "next": "What happens next.",
}
"""Of fields whose name does not say it."""


def schema_of(kind: Any, *, without: str = "") -> Schema:
    """Describe a type of Python as it stands in JSON. `without` is a field that is not sent."""
    if is_dataclass(kind):
        hints = get_type_hints(kind)
        names = [name for name in current_fields(kind) if name != without]
        return object_of({name: schema_of(hints[name]) | meaning(name) for name in names})
    if get_origin(kind) is UnionType:
        schemas = [schema_of(member) for member in get_args(kind)]
        is_simple = all(schema.keys() == {"type"} for schema in schemas)
        return {"type": [schema["type"] for schema in schemas]} if is_simple else {"anyOf": schemas}
    if get_origin(kind) is tuple:
        return list_of(schema_of(get_args(kind)[0]))
    return {} if kind is Any else {"type": TYPES[kind]}


def meaning(name: str) -> Schema:
    """Say what a field means."""
    return {"description": MEANINGS[name]} if name in MEANINGS else {}


def described(schema: Schema, description: str) -> Schema:
    """Return a schema with a description."""
    return schema | {"description": description}


def object_of(required: dict[str, Schema], optional: dict[str, Schema] | None = None) -> Schema:
    """Describe an object."""
    return {"type": "object", "required": list(required), "properties": required | (optional or {})}


def list_of(item: Schema) -> Schema:
    """Describe a list."""
    return {"type": "array", "items": item}


def one_or_list(item: Schema) -> Schema:
    """Describe a single item, or a batch."""
    return {"oneOf": [item, list_of(item) | {"minItems": 1, "maxItems": BATCH_MAX}]}


def ref(name: str) -> Schema:
    """Refer to a schema that has a name."""
    return {"$ref": f"#/components/schemas/{name}"}
