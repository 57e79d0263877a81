"""Stores, compares and restores the verdicts of a pydantic-ai agent's output validators (clause 11.35).

Copying, encoding, loading and comparing an output all run the code of the user's type, so each of them may fail.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from copy import deepcopy
from dataclasses import is_dataclass
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import PurePath
from types import GenericAlias
from typing import Any, Final
from uuid import UUID

import sqlalchemy as sa
from pydantic import BaseModel, TypeAdapter, ValidationError
from pydantic_ai import ModelRetry, durable_exec
from pydantic_ai.exceptions import ToolRetryError

from recovery.model.encoding.canonical import content_hash
from recovery.model.encoding.comparison import mapped_objects

REJECTIONS: Final = (ModelRetry, ToolRetryError, ValidationError)
UNTOUCHED: Final = {"is_untouched": True}
"""The stored verdict on an output that was accepted as it came. Each replay parses that from the model's response."""
_DATA_TYPES: Final = (BaseModel, Enum, Decimal, UUID, PurePath, date, time, timedelta, tuple, set, frozenset)
_ANY: Final[TypeAdapter[Any]] = TypeAdapter(Any)


class Verdict:
    """What the output function and the validators raise or return in this run of the handler."""

    def __init__(self, output: object, output_context: Any) -> None:
        self.output = output
        self.rejection: BaseException | None = None
        self._context = output_context
        self._original: list[object] = []
        """A copy of the output before validation, if it can be copied."""
        if not output_context.has_function:
            with suppress(Exception):
                self._original = [deepcopy(output)]

    async def decide(self, validate: Callable[[], Awaitable[object]]) -> None:
        """Run the validation, and keep its result or its rejection."""
        try:
            self.output = await validate()
        except REJECTIONS as error:
            self.rejection = error

    def as_json(self) -> dict[str, Any]:
        """Return the verdict to store. Of an output that JSON would change, it has only a hash."""
        if self.rejection is not None:
            cause = self.rejection.__cause__ if isinstance(self.rejection, ToolRetryError) else self.rejection
            if isinstance(cause, ModelRetry):
                return {"retry": cause.message}
            return {"retry": str(cause) if self._context.has_function else None}  # No replay calls the function again.
        if self._is_output(self._original):
            return UNTOUCHED
        with suppress(Exception):
            fields_set = sorted(self.output.model_fields_set) if isinstance(self.output, BaseModel) else None
            types = {"type": type(self.output).__name__, "model": _model_of(self.output), "fields_set": fields_set}
            for exclude_unset in (True, False):  # The second is for a default that varies, or was changed in place.
                stored = {"output": _dumped(self.output, exclude_unset=exclude_unset), **types}
                if self._is_output(self.restore(stored)):
                    return stored
            return {"hash": content_hash(json.dumps(_dumped(self.output, exclude_unset=True)))}
        return {}

    def accepts_like(self, stored: dict[str, Any]) -> bool:
        """Return whether both this verdict and a stored one accept the output."""
        return self.rejection is None and "retry" not in stored

    def differs_from(self, stored: dict[str, Any]) -> bool:
        """Compare with a stored verdict. An output function may return something new each time."""
        if self.accepts_like(stored) and (self._context.has_function or self._is_output(self.restore(stored))):
            return False
        return self.as_json() != stored

    def restore(self, stored: dict[str, Any]) -> list[object]:
        """Return a stored verdict's output in a list, which is empty if it cannot be restored."""
        if stored == UNTOUCHED:
            return self._original
        for kind in self._types_for(stored) if "output" in stored else ():
            with suppress(Exception):
                output = durable_exec.JSON_CODEC.load(kind, deepcopy(stored["output"]))
                if type(output).__name__ == stored["type"] and _model_of(output)[1] == stored["model"][1]:
                    if isinstance(output, BaseModel):  # A partial update writes only the fields that were set.
                        output.model_fields_set.intersection_update(stored["fields_set"])
                    return [output]
        return []

    def _types_for(self, stored: dict[str, Any]) -> Iterator[object]:
        yield self._context.output_type
        if not self._context.has_function:  # A replay does not have the function's result.
            yield type(self.output)
        module, name = stored["model"]  # Nothing else says what an output function returns.
        model = getattr(sys.modules.get(module), name, None)
        if _is_data_type(model):
            yield GenericAlias(list, model) if stored["type"] == "list" else model
        yield Any

    def _is_output(self, candidates: list[object]) -> bool:
        with suppress(Exception):
            # Comparing a mapped dataclass would load its missing attributes.
            rows = (sa.inspect(row) for row in mapped_objects(self.output) if is_dataclass(row))
            return not any(row.persistent and row.unloaded for row in rows) and candidates == [self.output]
        return False


def _dumped(output: object, *, exclude_unset: bool) -> object:
    copy = deepcopy(output)  # Encoding empties iterators.
    return _ANY.dump_python(
        copy, mode="json", by_alias=True, round_trip=True, exclude_unset=exclude_unset, warnings=False
    )


def _model_of(output: object) -> list[str]:
    """Return the module and the name of an output's class, or of its first item's."""
    kind = type(output[0] if isinstance(output, list) and output else output)
    return [kind.__module__, kind.__name__]


def _is_data_type(kind: object) -> bool:
    return isinstance(kind, type) and (issubclass(kind, _DATA_TYPES) or is_dataclass(kind))
