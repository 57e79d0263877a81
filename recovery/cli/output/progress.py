"""A progress bar for long commands."""

from __future__ import annotations

import sys
import time
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final, Self, TextIO

if TYPE_CHECKING:
    from rich.progress import Progress

QUIET_SECONDS: Final = 0.3
"""The delay before the progress bar appears, so that quick commands do not show one."""


class ProgressBar:
    """A progress bar on standard error. It appears only on a terminal, and is removed when its `with` block ends."""

    def __init__(self) -> None:
        self._show_at = time.monotonic() + QUIET_SECONDS
        self._bar: Progress | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._hide()

    def update(self, text: str, done: float = 0, total: float | None = None) -> None:
        """Update the bar's text and progress. If `total` is None, the bar is indeterminate."""
        if not sys.stderr.isatty() or time.monotonic() < self._show_at:
            return
        self._bar = self._bar or _new_bar()
        self._bar.update(self._bar.task_ids[0], description=text, completed=done, total=total)
        self._bar.start()

    def print(self, lines: Sequence[str], file: TextIO) -> None:
        """Print lines to `file`, hiding the bar first if `file` is a terminal. The next `update` redraws the bar."""
        if lines:
            if file.isatty():
                self._hide()
            print("\n".join(lines), file=file, flush=True)

    def _hide(self) -> None:
        if self._bar is not None and self._bar.live.is_started:
            self._bar.stop()


def _new_bar() -> Progress:
    from rich.console import Console
    from rich.progress import Progress

    bar = Progress(console=Console(stderr=True), transient=True, redirect_stdout=False, redirect_stderr=False)
    bar.add_task("", total=None)
    return bar
