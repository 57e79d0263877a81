"""History files, in which a process records its calls to the queue and their results.

Each process writes its own JSON Lines file, with one line before each call and one line after it. A line has these
fields:

- `actor`: the name of the process.
- `id` and `name`: the number and the name of the operation.
- `event`: `invoke` before the call, and `ok`, `fail` or `unknown` after it.
- `at`: the time in seconds since the epoch.
- `said`: the arguments or the result. Payloads and task results appear only as hashes.
"""

from __future__ import annotations

import itertools
import json
import os
import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final, Self

INVOKE: Final = "invoke"
OK: Final = "ok"
FAIL: Final = "fail"
UNKNOWN: Final = "unknown"
ENDINGS: Final = (OK, FAIL, UNKNOWN)


class DamagedHistory(Exception):
    """A line of a history file cannot be read, or is inconsistent with the lines before it."""


@dataclass(frozen=True, slots=True)
class Operation:
    """One queue or receiver call that a test process recorded in its history file.

    If the process died during the call, the outcome is `unknown` and there is no end time.
    """

    actor: str
    number: int
    name: str
    begun: float
    asked: Mapping[str, Any]
    event: str = UNKNOWN
    ended: float | None = None
    answered: Mapping[str, Any] = field(default_factory=dict)

    def __str__(self) -> str:
        return f"{self.actor} operation {self.number} ({self.name}, {self.event})"


class History:
    """Records one process's queue operations in a new history file. It is thread-safe.

    Every line survives `kill -9`. With `sync=True`, it also survives a power failure.
    """

    def __init__(self, path: Path, actor: str, now: Callable[[], float] = time.time, *, sync: bool = True) -> None:
        self.actor = actor
        self._now = now
        self._sync = sync
        self._numbers = itertools.count(1)
        self._file = os.open(path, os.O_CREAT | os.O_EXCL | os.O_WRONLY | os.O_APPEND, 0o600)

    def invoke(self, name: str, **asked: Any) -> Pending:
        """Record that an operation is about to begin."""
        pending = Pending(self, next(self._numbers), name)
        self.write(pending, INVOKE, asked)
        return pending

    def write(self, of: Pending, event: str, said: Mapping[str, Any]) -> None:
        """Append a line to the history file, with either the arguments of an operation or its outcome."""
        line = {"actor": self.actor, "id": of.number, "name": of.name, "event": event, "at": self._now(), "said": said}
        data = json.dumps(line).encode() + b"\n"
        while data:
            data = data[os.write(self._file, data) :]
        if self._sync:
            os.fsync(self._file)

    def close(self) -> None:
        """Close the file. The outcome of any unfinished operation remains unknown."""
        os.close(self._file)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


@dataclass(frozen=True, slots=True)
class Pending:
    """A recorded operation that has started, but has no outcome yet.

    Record the outcome by calling exactly one of `ok()`, `fail()` and `unknown()`.
    """

    history: History
    number: int
    name: str

    def ok(self, **answered: Any) -> None:
        """Record that the operation succeeded, with the values that it returned."""
        self.history.write(self, OK, answered)

    def fail(self, error: BaseException, **facts: Any) -> None:
        """Record that the operation was refused and changed nothing.

        Only the class names of the error and its cause are recorded, not their messages.
        """
        if error.__cause__ is not None:
            facts["cause"] = type(error.__cause__).__name__
        self.history.write(self, FAIL, {"error": type(error).__name__, **facts})

    def unknown(self, error: BaseException) -> None:
        """Record that the operation raised an error, and that its change may or may not have been stored."""
        self.history.write(self, UNKNOWN, {"error": type(error).__name__})


def in_folder(folder: Path) -> list[Path]:
    """Return the paths of the history files in a folder."""
    return sorted(folder.glob("*.jsonl"))


def read_histories(paths: Iterable[Path]) -> list[Operation]:
    """Read the operations from history files, sorted by start time. Raises DamagedHistory if a file is corrupt."""
    operations = (operation for path in paths for operation in _read(path))
    return sorted(operations, key=lambda operation: (operation.begun, operation.actor, operation.number))


def _read(path: Path) -> Iterable[Operation]:
    operations: dict[int, Operation] = {}
    # Ignore anything after the last newline: it is a partial line from a process that was killed.
    for number, text in enumerate(path.read_bytes().split(b"\n")[:-1], 1):
        try:
            line = json.loads(text)
            operations[line["id"]] = _with_line(operations.get(line["id"]), line)
        except (ValueError, KeyError, TypeError) as error:
            raise DamagedHistory(f"line {number} of {path.name}: {type(error).__name__}") from error
    return operations.values()


def _with_line(operation: Operation | None, line: Mapping[str, Any]) -> Operation:
    if operation is None and line["event"] == INVOKE:
        return Operation(line["actor"], line["id"], line["name"], line["at"], line["said"])
    if operation is None or operation.ended is not None or line["event"] not in ENDINGS:
        raise ValueError(line["event"])
    return replace(operation, event=line["event"], ended=line["at"], answered=line["said"])
