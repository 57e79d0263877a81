"""Remembers what one run of a handler has got from its steps as other types than JSON (clause 11.6)."""

from __future__ import annotations

import json
import re
from contextlib import suppress
from typing import Any, Final

from recovery.model.encoding.comparison import field_names
from recovery.model.encoding.members import SCALARS
from recovery.model.encoding.passed_on import TypedPart, written
from recovery.model.encoding.step_results import parts_of
from recovery.model.encoding.values import is_plain_json
from recovery.model.workflows.steps import StepItem, StepKind

PUNCTUATION: Final = re.compile(r"[\W_]")


class TypedResults:
    """Release 0.12.0 gives a handler JSON, so the same code may build another name there from the same result."""

    def __init__(self) -> None:
        self.parts: dict[int, TypedPart] = {}
        self.old_step: int | None = None
        """The first step whose result 0.12.0 has stored, and would format as another text."""
        self._has_met_guard = False
        self._unformatted: list[tuple[int, TypedPart]] = []
        """The parts that a worker of 0.12.0 may reach, with their steps, until a name needs their texts."""
        self._steps_by_text: dict[str, int] = {}

    def add(self, item: StepItem, value: Any, *, is_guarded: bool) -> None:
        """Record a step's result."""
        self._has_met_guard |= is_guarded
        is_old = "types" not in item.facts if item.kind == StepKind.ONCE else item.types is None
        for part, data in () if is_plain_json(value) else parts_of(json.loads(item.value or ""), value).values():
            if type(part) in (*SCALARS, dict, list):
                continue
            is_model = bool(field_names(part))
            self.parts[id(part)] = typed = TypedPart(part, data, written(part) if is_model else None)
            if self._has_met_guard:
                continue
            self._unformatted.append((item.step, typed))
            if is_old and self.old_step is None and not is_model and format(part) != format(data):
                self.old_step = item.step

    def step_in(self, name: str) -> int | None:
        """Return the first step whose result is in a name, as a text that a worker of 0.12.0 would not write."""
        for step, part in self._unformatted:
            for write in (format, repr):
                with suppress(Exception):  # The handler may have changed a model in any way.
                    if (text := write(part.value)) != write(part.stored):
                        self._steps_by_text.setdefault(_letters_and_digits(text), step)
        self._unformatted = []
        name = _letters_and_digits(name)
        return next((step for text, step in self._steps_by_text.items() if text and text in name), None)


def _letters_and_digits(text: str) -> str:
    """Return what is left of a text however a handler turns it into a name, as with `lower` or `replace`."""
    return PUNCTUATION.sub("", text).casefold()
