"""The options with which `list`, `retry` and `cancel` choose tasks."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Annotated, Any

import typer

from recovery.errors import InvalidEnvelope
from recovery.model.fields import TIME
from recovery.model.filters import CRITERIA, TaskFilter
from recovery.model.states import TASK_BAD_ENDS

Filter = Annotated[TaskFilter, typer.Option(parser=str)]
"""The parameter `wanted` of a command. `SchemaCommand` puts an option for each criterion in its place."""


def criterion_help(name: str) -> str:
    """Return the help of a criterion's option."""
    spec = CRITERIA[name]
    examples = "30m, 2h, 1d, 2026-01-31" if spec.rule is TIME else ", ".join(spec.rule.schema.get("enum", ()))
    text = f"{spec.description.removesuffix('.')}: {examples}." if examples else spec.description
    if name in ("since", "until"):
        text += " With --state failed, expired or hop_limit, this filters by end time instead."
    return text


def filter_from_options(context: Any, texts: Mapping[str, str | None]) -> TaskFilter:
    """Return the filter that the options of a command describe. Raises BadParameter."""
    try:
        return _dated_by_failure(TaskFilter.from_texts(texts))
    except InvalidEnvelope as error:
        raise typer.BadParameter(str(error), context, param_hint=CRITERIA[error.field].usage.split()[0]) from error


def _dated_by_failure(wanted: TaskFilter) -> TaskFilter:
    """`--state failed --since 1h` means what has failed in the last hour, whenever it was received."""
    if wanted.state not in TASK_BAD_ENDS or (wanted.ended_since, wanted.ended_until) != (None, None):
        return wanted
    return replace(wanted, since=None, until=None, ended_since=wanted.since, ended_until=wanted.until)
