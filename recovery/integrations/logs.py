"""Log records that say which task they belong to, and their form as lines of JSON (clause 4.29)."""

from __future__ import annotations

import json
import logging
import sys
from datetime import UTC, datetime
from functools import cache
from typing import Any, Final

from recovery.handlers import current_claim
from recovery.model.messages import Claim
from recovery.storage.log import logger

TASK_FIELDS: Final = ("task_id", "function", "queue", "attempt")
_USUAL_ATTRIBUTES: Final = frozenset(vars(logging.makeLogRecord({}))) | {"message", "asctime"}
_RESERVED: Final = _USUAL_ATTRIBUTES | {*TASK_FIELDS, "time", "level", "logger", "state", "error", "outcome"}


def task_fields(claim: Claim | None) -> dict[str, Any]:
    """Return what names an attempt in a log. Without a claim, each value is None."""
    return carried_fields(None if claim is None else claim.carried) | {
        name: getattr(claim, name, None) for name in TASK_FIELDS
    }


def carried_fields(values: dict[str, str] | None) -> dict[str, Any]:
    """Return carried values as fields of a log record. One with the name of a built-in field gets a prefix."""
    return {f"carried_{name}" if name in _RESERVED else name: text for name, text in (values or {}).items()}


class TaskLogFilter(logging.Filter):
    """Adds `task_id`, `function`, `queue` and `attempt` to each log record, for use in a format such as `%(task_id)s`.

    Add it to a `logging.Handler`. Outside a task, all four are None. Values already on a record are not overwritten.
    Inside a task, it also adds the values that its message has carried.
    """

    def __init__(self) -> None:
        super().__init__()

    def filter(self, record: logging.LogRecord) -> bool:
        """Add the fields, and let every record pass."""
        for name, value in task_fields(current_claim()).items():
            vars(record).setdefault(name, value)
        return True


class JsonFormatter(logging.Formatter):
    """Writes a record as one line of JSON, with all that was passed to it as `extra`."""

    def format(self, record: logging.LogRecord) -> str:
        time = datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds")
        line = {"time": time, "level": record.levelname, "logger": record.name, "message": record.getMessage()}
        for name, value in vars(record).items():
            if name not in _USUAL_ATTRIBUTES and value is not None:
                line.setdefault(name, value)
        if record.exc_info:
            line["traceback"] = self.formatException(record.exc_info)
        return json.dumps(line, default=str, skipkeys=True)


def log_as_json() -> None:
    """Write all records to standard error as JSON, in place of the root logger's handlers for the terminal."""
    root = logging.getLogger()
    if not root.handlers:  # Otherwise the application has chosen its level.
        root.setLevel(logging.INFO)
    logger.setLevel(logging.INFO)
    for handler in list(root.handlers):
        if getattr(handler, "stream", None) in (sys.stdout, sys.stderr, sys.__stdout__, sys.__stderr__):
            root.removeHandler(handler)
    handler = logging.StreamHandler()
    handler.addFilter(TaskLogFilter())
    handler.setFormatter(JsonFormatter())
    root.addHandler(handler)


def is_logging_json() -> bool:
    """Whether `log_as_json` is in effect, so that nothing else should be printed."""
    return any(isinstance(handler.formatter, JsonFormatter) for handler in logging.getLogger().handlers)


@cache
def keep_warnings_visible() -> None:
    """Print the worker's warnings while only a NullHandler would get them, as Python does while nothing would."""
    fallback = logging.StreamHandler()
    fallback.setLevel(logging.WARNING)

    def is_unheard(record: logging.LogRecord) -> bool:
        others = [*logger.handlers, *(logging.getLogger().handlers if logger.propagate else ())]
        return record.name == logger.name and all(it is fallback or type(it) is logging.NullHandler for it in others)

    fallback.addFilter(is_unheard)
    logger.addHandler(fallback)
