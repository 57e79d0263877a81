"""The filter options that select tasks in `list`, `retry`, `resolve` and `cancel`."""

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
"""The type of a command's `wanted` parameter. `SchemaCommand` replaces it with one option per filter criterion."""


def criterion_help(name: str) -> str:
    """Return the help text for a task filter option, such as --state."""
    spec = CRITERIA[name]
    examples = "30m, 2h, 1d, 2026-01-31" if spec.rule is TIME else ", ".join(spec.rule.schema.get("enum", ()))
    text = f"{spec.description.removesuffix('.')}: {examples}." if examples else spec.description
    if name in ("since", "until"):
        text += " With --state failed, expired or hop_limit, this filters by end time instead."
    return text


def filter_from_options(context: Any, texts: Mapping[str, str | None]) -> TaskFilter:
    """Build a `TaskFilter` from the values of a command's filter options. Raises BadParameter."""
    try:
        return _filter_failures_by_end_time(TaskFilter.from_texts(texts))
    except InvalidEnvelope as error:
        raise typer.BadParameter(str(error), context, param_hint=CRITERIA[error.field].usage.split()[0]) from error


def _filter_failures_by_end_time(wanted: TaskFilter) -> TaskFilter:
    """When selecting unsuccessful tasks, apply --since and --until to their end time instead of their arrival time.

    For example, `--state failed --since 1h` then means "failed in the last hour".
    """
    if wanted.state not in TASK_BAD_ENDS or (wanted.ended_since, wanted.ended_until) != (None, None):
        return wanted
    return replace(wanted, since=None, until=None, ended_since=wanted.since, ended_until=wanted.until)
