"""Remembers what one run of a handler has got from its steps as other types than JSON (clause 11.6)."""

from __future__ import annotations

import json
from typing import Any

from recovery.model.encoding.comparison import field_names
from recovery.model.encoding.members import SCALARS
from recovery.model.encoding.passed_on import TypedPart, written
from recovery.model.encoding.step_results import parts_of
from recovery.model.encoding.values import is_plain_json
from recovery.model.workflows.steps import StepItem


class TypedResults:
    """Release 0.12.0 gives a handler JSON, so the same code may build another name there from the same result."""

    def __init__(self) -> None:
        self.parts: dict[int, TypedPart] = {}
        self.unguarded_step: int | None = None
        """The first step whose result a worker of 0.12.0 may reach, and would format as another text."""
        self._has_met_guard = False

    def add(self, item: StepItem, value: Any, *, is_guarded: bool) -> None:
        """Record a step's result."""
        self._has_met_guard |= is_guarded
        for part, data in () if is_plain_json(value) else parts_of(json.loads(item.value or ""), value).values():
            if field_names(part):
                self.parts[id(part)] = TypedPart(part, data, written(part))
            elif type(part) not in (*SCALARS, dict, list):
                self.parts[id(part)] = TypedPart(part, data)
                if self.unguarded_step is None and not self._has_met_guard and format(part) != format(data):
                    self.unguarded_step = item.step
