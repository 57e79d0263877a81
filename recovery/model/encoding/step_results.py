"""Give a workflow a step's result as its function declares it, and refuse one that would be damaged (clause 11.6).

A result is stored as plain JSON. Its **types** are stored beside it, as a JSON object with any of:

- `details`: as for an argument. It is present if the result fits its function's return annotation.
- `class`: the result's own class, if that is a subclass of the annotated one.
- `value`: the result itself, if it is a single value that its annotation cannot restore, as without pydantic.
- `keys`: the keys of each dict that has others than texts, by the dict's position in the JSON.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from typing import Any, Final

from recovery.errors import InvalidEnvelope
from recovery.model.encoding.aliases import output_names
from recovery.model.encoding.annotations import Reader
from recovery.model.encoding.comparison import changes, field_names, mapped_objects
from recovery.model.encoding.details import details_of, restored
from recovery.model.encoding.members import SCALARS, children, descendants, json_objects
from recovery.model.encoding.stored_values import class_name, decoded_value, encoded_value, named_class
from recovery.model.encoding.unknown_fields import restore_dropped_keys
from recovery.model.encoding.values import UNUSABLE, as_json, is_plain_json, result_reader

Types = dict[str, Any]
CALL_RESULT: Final = "The function has run, but the result for its workflow"
ONCE_RESULT: Final = "The result of once"
UNMARKED_DAMAGE: Final = re.compile(
    r"(Call to '[^']*' failed in step \d+: )*"
    rf"({CALL_RESULT}|Step \d+, .* has run, but .* cannot be stored: {ONCE_RESULT}) would lose "
)
"""How the reason of a damaged call begins. Release 0.12.0 stores no mark, and its workers look for these words."""


class DamagedResult(InvalidEnvelope):
    """Raised if a function has run, but its result would reach a workflow changed."""


def types_of(result: Any, text: str, function: Callable[..., Any] | None, subject: str) -> Types:
    """Return what a result's JSON `text` lacks. Raises DamagedResult if the result cannot arrive."""
    reader = result_reader(function)
    if not reader.converts and is_plain_json(result):
        return {}
    plain = json.loads(text)
    is_ambiguous = str in reader.classes and type(result) in reader.classes and type(result) not in SCALARS
    if (reader is UNUSABLE or is_ambiguous) and (single := encoded_value(result)) is not None:
        return {"value": single}
    types: Types = {"keys": keys} if (keys := _keys_in(result, plain)) else {}
    problems = list(_lost_parts(result, plain, text))
    if reader.converts and not problems and not mapped_objects(result):
        kind = type(result)
        with suppress(LookupError):
            if field_names(result) and _is_subclass(kind, reader) and named_class(*class_name(kind)) is kind:
                types["class"] = class_name(kind)
        with suppress(Exception):  # A wrong annotation is ignored. Validators may raise anything.
            typed = types | {"details": details_of(result, plain) | {"typed": False}}
            problems += _changed_parts(result, typed_result(text, typed, function))
            types = typed
    if "details" not in types and any(None in each for each in keys.values()):
        problems.append("the type of a dict's keys. Annotate what the function returns, or use str keys.")
    if problems:
        raise DamagedResult(f"{subject} would lose {problems[0]}", field="result")
    return types


def typed_result(text: str, types: Types, function: Callable[..., Any] | None) -> Any:
    """Read a stored result. Raises an exception if it has fitted its annotation, but no longer does."""
    plain = json.loads(text)
    reader = result_reader(function)
    if function is not None and "value" in types:
        return decoded_value(types["value"])
    if not (reader.converts or types):
        return plain
    value = json.loads(text)
    if reader.converts and "details" in types:
        with suppress(LookupError):
            if "class" in types and _is_subclass(kind := named_class(*types["class"]), reader):
                reader = Reader(kind)
        value = reader.read(value)
    elif reader.converts:  # An earlier release has stored it, or it does not fit.
        with suppress(Exception):
            if not mapped_objects(typed := reader.read(value)):
                value = typed
    restore_dropped_keys(plain, value)
    positions = _positions(plain) if "keys" in types else {}
    for _, data, owner in list(json_objects(plain, value)) if positions else ():
        keys = types["keys"].get(positions[id(data)])
        if keys and isinstance(owner, dict) and list(owner) == list(data):  # Otherwise the annotation has read them.
            owner.update(zip(map(decoded_value, keys), [owner.pop(key) for key in data], strict=True))
    return restored(value, plain, types.get("details", {}), reader, "a result")[0] if reader.converts else value


def has_keys(types: str | None) -> bool:
    """Return whether stored types have keys. Release 0.12.0 has refused such results, and would read texts."""
    return "keys" in json.loads(types or "{}")


def _is_subclass(kind: type, reader: Reader) -> bool:
    return any(base in kind.__mro__[1:] for base in reader.classes) and kind not in reader.classes


def _positions(plain: Any) -> dict[int, str]:
    """Number the objects in JSON data, by their ids."""
    return {id(part): str(at) for at, part in enumerate(part for _, part in descendants(plain) if type(part) is dict)}


def _keys_in(result: Any, plain: Any) -> dict[str, list[Any]]:
    dicts = ((data, owner) for _, data, owner in json_objects(plain, result) if isinstance(owner, Mapping))
    keyed = [(data, owner) for data, owner in dicts if not all(isinstance(key, str) for key in owner)]
    positions = _positions(plain) if keyed else {}
    return {positions[id(data)]: list(map(encoded_value, owner)) for data, owner in keyed if len(data) == len(owner)}


def _lost_parts(result: Any, plain: Any, text: str) -> Iterator[str]:
    for path, part in descendants(result):
        if hasattr(type(part), "get_secret_value") and part.get_secret_value() and json.dumps(str(part)) in text:
            yield (
                f"the {type(part).__name__} at result{path}. Put it in a model's field that is annotated with "
                "Encrypted, from recovery.integrations.encryption, or leave it out."
            )
    for path, data, owner in json_objects(plain, result):
        if not isinstance(owner, Mapping) and _lacks_own_fields(data, owner):
            kind = type(owner).__name__
            yield f"fields of the {kind} at result{path}. Annotate that field as {kind}, or use the base class."


def _changed_parts(result: Any, arrived: Any) -> Iterator[str]:
    """Describe what would arrive as a base class, or with another value, as through a validator or `exclude=True`."""
    for path, sent, got, loss in changes(result, arrived):
        kind = type(sent).__name__
        if type(sent) is not type(got) and field_names(sent) and field_names(got):
            yield f"the class of the {kind} at result{path}. Name {kind} in the function's return annotation."
        elif loss is None and (got is None or (type(sent) is type(got) and not children(sent))):
            yield f"the value of the {kind} at result{path}. Let it survive its JSON, or remove the return annotation."


def _lacks_own_fields(data: dict[str, Any], owner: Any) -> bool:
    """Return whether a model was written as its base class, which pydantic does if a field is annotated with that."""
    has_base = any(output_names(base) for base in type(owner).__mro__[1:])
    if not has_base or data.keys() >= set(output_names(type(owner)).values()):
        return False
    whole = as_json(owner, "result")  # Its own serializer may leave fields out, too.
    return isinstance(whole, dict) and not data.keys() >= whole.keys()
