"""Any program as the handler of a worker."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from recovery.agents.runs import Runs, read_end, tail
from recovery.handlers import Failed
from recovery.model.canonical import canonical_json
from recovery.model.messages import Claim
from recovery.queue import Queue

FAILED_FOR_GOOD: Final = 65
"""The exit code of a program that would fail again with this payload (EX_DATAERR)."""


class CommandHandler:
    """Runs a program for each task: `Worker(queue, CommandHandler(queue, ["./check", "--strict"]))`.

    The program gets the payload as JSON on standard input. Its standard output is the result, as JSON or as text. Exit
    code 0 means done, 65 failed for good, any other failed.
    """

    def __init__(
        self,
        queue: Queue,
        command: Sequence[str],
        *,
        cwd: str | Path = ".",
        environment: Mapping[str, str] | None = None,
    ) -> None:
        self._runs, self._command = Runs(queue), list(command)
        self._run = {
            "cwd": str(Path(cwd).absolute()),
            "environment": dict(environment or {}),
            "bytes_max": queue.settings.json_bytes_max,
        }

    def __call__(self, payload: Any, claim: Claim) -> Any:
        """Run the program to its end, or take over one that an earlier attempt has started."""
        folder = self._runs.earlier(claim)
        if folder is None or not self._runs.can_take_over(claim, folder):
            folder = self._runs.start(claim, lambda _: self._command, canonical_json(payload), **self._run)
        self._runs.wait(claim, folder)
        end, errors = read_end(folder), tail(folder / "errors")
        if end["why"] is not None:
            raise Failed(end["why"], errors)
        if end["code"] != 0:
            raise Failed(f"exit code {end['code']}", errors, retryable=end["code"] != FAILED_FOR_GOOD)
        text = (folder / "output").read_text(errors="replace")
        try:
            return json.loads(text)
        except (ValueError, RecursionError):
            return text.removesuffix("\n")
