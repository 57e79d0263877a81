"""The options with which `list`, `retry` and `cancel` choose tasks."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterator
from functools import wraps
from typing import Annotated, Any

import typer

from recovery.errors import InvalidEnvelope
from recovery.model.fields import TIME
from recovery.model.filters import CRITERIA, TaskFilter


def with_filter(command: Callable[..., None]) -> Callable[..., None]:
    """Give a command one option for each criterion, in place of its parameter `wanted: TaskFilter`."""

    @wraps(command)
    def run(**arguments: Any) -> None:
        try:
            wanted = TaskFilter.from_texts({name: arguments.pop(name) for name in CRITERIA})
        except InvalidEnvelope as error:
            raise typer.BadParameter(str(error), param_hint=CRITERIA[error.field].usage.split()[0]) from error
        command(wanted=wanted, **arguments)

    parameters: list[inspect.Parameter] = []
    for parameter in inspect.signature(command, eval_str=True).parameters.values():
        parameters += _options() if parameter.name == "wanted" else [parameter]
    run.__signature__ = inspect.Signature(parameters)  # type: ignore[attr-defined]
    return run


def _options() -> Iterator[inspect.Parameter]:
    for name, spec in CRITERIA.items():
        flag, metavar = spec.usage.split()
        examples = "30m, 2h, 1d, 2026-01-31" if spec.rule is TIME else ", ".join(spec.rule.schema.get("enum", ()))
        text = f"{spec.description.removesuffix('.')}: {examples}." if examples else spec.description
        option = Annotated[str | None, typer.Option(flag, metavar=metavar, help=text)]
        yield inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, default=None, annotation=option)
