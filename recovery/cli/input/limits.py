"""Options that set a queue's limits and retention, shared by `work`, `serve` and other commands."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Any

import typer

from recovery.cli.input.mistakes import Mistakes
from recovery.cli.options import duration
from recovery.storage.settings import RETENTION_SECONDS_MIN, WEEK_SECONDS, Settings


def _limit(text: str, default: int) -> Any:
    return typer.Option(min=1, max=1_000_000, metavar="NUMBER", help=f"{text}  [default: {default}]")


ChainTasksMax = Annotated[
    int | None, _limit("The maximum number of tasks per request, and of steps per task.", Settings().chain_tasks_max)
]
MaxHops = Annotated[
    int | None, _limit("The maximum depth of tasks that send or call other tasks.", Settings().max_hops)
]
AttemptsMax = Annotated[int | None, _limit("The highest max_attempts that a message may set.", Settings().attempts_max)]


def _retention_seconds(text: str) -> float:
    seconds = duration()(text)
    if not RETENTION_SECONDS_MIN <= seconds <= 100_000 * WEEK_SECONDS:
        raise typer.BadParameter("Expected a duration from 3d to 100000w, like 90d.")
    return seconds


Retention = Annotated[
    float | None,
    typer.Option(
        "--retention",
        metavar="TIME",
        parser=_retention_seconds,
        help="Delete tasks this long after they end. Use the same value for every worker and service.  [default: 30d]",
    ),
]


def without_none(**settings: Any) -> dict[str, Any]:
    """Return the keyword arguments that are not None, which are the options that the user specified."""
    # Unspecified settings must be omitted, because a client of the HTTP service rejects the service's own settings.
    return {name: value for name, value in settings.items() if value is not None}


def check_settings(settings: Mapping[str, Any], mistakes: Mistakes) -> None:
    """Validate queue settings that came from options, and add an error to `mistakes` for each invalid one."""
    values: dict[str, Any] = {"schema": None, **settings}  # An invalid RECOVERY_SCHEMA would fail every check.
    for name, value in values.items():
        with mistakes.about(name):
            Settings(**{name: value})
