"""A log record for the end of each attempt (clause 4.29)."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from typing import Final

from recovery.integrations.logs import TASK_FIELDS
from recovery.model.encoding.display import one_line
from recovery.model.states import FAILED
from recovery.storage.log import lasting_logger
from recovery.worker.execution.attempt import Kind, Outcome

FIELDS: Final = (*TASK_FIELDS, "state", "error", "ran_seconds")
FAILURES: Final = (Kind.FAILED, Kind.PERMANENT, Kind.LOST)

logger: Final = lasting_logger("recovery.tasks")
logger.addHandler(logging.NullHandler())  # Unless the application has a log, these records go nowhere.


def log_outcomes(outcomes: Sequence[Outcome]) -> None:
    """Log a failure as a warning, and any other end as information."""
    wants_all = logger.isEnabledFor(logging.INFO)
    for outcome in outcomes:
        has_failed = outcome.kind in FAILURES or outcome.state == FAILED
        if has_failed or wants_all:
            logger.log(
                logging.WARNING if has_failed else logging.INFO,
                "Task %s of %s is %s after attempt %d%s",
                outcome.task_id[:12],
                one_line(outcome.function or outcome.queue),
                outcome.state,
                outcome.attempt,
                f": {one_line(outcome.error)}" if outcome.error else "",
                extra={name: getattr(outcome, name) for name in FIELDS} | {"outcome": outcome.kind.value},
            )
