"""Remembers what one run of a handler has got from its steps as other types than JSON (clause 11.6)."""

from __future__ import annotations

import json
from typing import Any

from recovery.model.encoding.members import SCALARS
from recovery.model.encoding.step_results import parts_of
from recovery.model.encoding.values import is_plain_json
from recovery.model.validation import KEY_BYTES_MAX
from recovery.model.workflows.steps import StepItem


class TypedResults:
    """Release 0.12.0 gives a handler JSON, so the same code may build another name there from the same result."""

    def __init__(self) -> None:
        self.parts: dict[int, tuple[Any, Any]] = {}
        """Each such part with its JSON, by id."""
        self._unguarded: list[tuple[int, Any, Any]] = []
        """The parts that a worker of 0.12.0 would get as JSON, each after its step's number."""
        self._steps_by_text: dict[str, int] = {}

    def add(self, item: StepItem, value: Any, *, is_guarded: bool) -> None:
        """Record a step's result."""
        for part, data in () if is_plain_json(value) else parts_of(json.loads(item.value or ""), value).values():
            if type(part) not in (*SCALARS, dict, list):
                self.parts[id(part)] = part, data
                self._unguarded += () if is_guarded else [(item.step, part, data)]

    def step_in(self, name: str) -> int | None:
        """Return a step whose result is written in a name, in another way than a worker of 0.12.0 would write it."""
        for number, part, data in self._unguarded:
            texts = (text for write in (format, repr) if (text := write(part)) != write(data))
            self._steps_by_text |= {text: number for text in texts if 0 < len(text) <= KEY_BYTES_MAX}
        self._unguarded = []
        return next((number for text, number in self._steps_by_text.items() if text in name), None)
