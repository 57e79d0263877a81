"""Refuse a result that a workflow could not use as the function has returned it (clause 11.6)."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from typing import Any, Final

from recovery.errors import InvalidEnvelope
from recovery.model.encoding.aliases import output_names
from recovery.model.encoding.members import descendants, json_objects
from recovery.model.encoding.values import as_json, is_plain_json

DAMAGED_CALL: Final = "The function has run, but the result for its workflow"
"""The stored words by which a workflow knows that a call has failed only for its result."""
DAMAGED_ONCE: Final = "The result of once would lose"
"""The same for a call that is a workflow itself, and has failed for the result of a `once` step."""


def check_undamaged(result: Any, text: str, subject: str) -> None:
    """Raise InvalidEnvelope if a result's JSON `text` has lost a secret, a key's type or the fields of a subclass."""
    if not is_plain_json(result) and (problem := next(_problems(result, text), None)):
        raise InvalidEnvelope(f"{subject} would lose {problem}", field="result")


def _problems(result: Any, text: str) -> Iterator[str]:
    for path, part in descendants(result):
        if hasattr(type(part), "get_secret_value") and part.get_secret_value() and json.dumps(str(part)) in text:
            yield (
                f"the {type(part).__name__} at result{path}. Put it in a model's field that is annotated with "
                "Encrypted, from recovery.integrations.encryption, or leave it out."
            )
    for path, data, owner in json_objects(json.loads(text), result):
        if isinstance(owner, Mapping):
            for kind in (type(key).__name__ for key in owner if not isinstance(key, str)):
                remedy = 'Use str keys, a list of pairs, or model_dump(mode="json") of a model.'
                yield f"the type of the {kind} keys at result{path}. {remedy}"
        elif _lacks_own_fields(data, owner):
            kind = type(owner).__name__
            yield f"fields of the {kind} at result{path}. Annotate that field as {kind}, or use the base class."


def _lacks_own_fields(data: dict[str, Any], owner: Any) -> bool:
    """Return whether a model was written as its base class, which pydantic does if a field is annotated with that."""
    has_base = any(output_names(base) for base in type(owner).__mro__[1:])
    if not has_base or data.keys() >= set(output_names(type(owner)).values()):
        return False
    whole = as_json(owner, "result")  # Its own serializer may leave fields out, too.
    return isinstance(whole, dict) and not data.keys() >= whole.keys()
