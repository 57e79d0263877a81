"""Merges the output of the processes that `recovery up` starts, prefixing each line with the process's name.

Output from their own subprocesses gets the same prefix.
"""

from __future__ import annotations

import codecs
import os
import select
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from rich.cells import cell_len, set_cell_size

from recovery.model.encoding.display import escape_multiline
from recovery.worker.pool.processes import write_lines

STANDARD_OUTPUT = 1
STANDARD_ERROR = 2
READ_BYTES: Final = 65_536
COLOURS: Final = (36, 32, 35, 34, 33)


class _Stream:
    """A pipe whose lines are forwarded to standard output or standard error, each prefixed with a label."""

    def __init__(self, label: str, colour: int, target: int) -> None:
        has_colour = os.isatty(target) and not os.environ.get("NO_COLOR")
        self._prefix = f"\x1b[{colour}m{label} |\x1b[0m " if has_colour else f"{label} | "
        self._decoder = codecs.getincrementaldecoder("utf-8")("backslashreplace")
        self._rest = ""
        self.target = target
        self.read_end, self.write_end = os.pipe()

    def relay(self) -> None:
        *lines, self._rest = (self._rest + self._decoder.decode(os.read(self.read_end, READ_BYTES))).split("\n")
        self.write(lines)
        if len(self._rest) > READ_BYTES:
            self.flush()

    def flush(self) -> None:
        if self._rest:
            self.write([self._rest])
        self._rest = ""

    def write(self, lines: Sequence[str]) -> None:
        # Escape control characters, or a member could overwrite its prefix and impersonate another member.
        texts = (self._prefix + escape_multiline(f"{line}\n") for line in lines)
        with suppress(OSError):  # A closed terminal or a full disk must not stop the team.
            write_lines(self.target, (text.encode() for text in texts))


class Output:
    """Collects the output of the `recovery up` child processes through pipes. A restarted child reuses its pipes."""

    def __init__(self, names: Sequence[str]) -> None:
        cells = max(map(cell_len, names))
        self._streams = {
            (name, target): _Stream(set_cell_size(name, cells), COLOURS[number % len(COLOURS)], target)
            for number, name in enumerate(names)
            for target in (STANDARD_ERROR, STANDARD_OUTPUT)
        }
        self._poll = select.poll()
        for stream in self._streams.values():
            self._poll.register(stream.read_end, select.POLLIN)

    def redirect_output(self, name: str) -> None:
        """In a child process, redirect standard output and standard error to the parent, `recovery up`."""
        for (owner, target), stream in self._streams.items():
            if owner == name:
                os.dup2(stream.write_end, target)
            os.close(stream.read_end)
            os.close(stream.write_end)

    def relay(self, seconds: float) -> None:
        """Print the output that the child processes have written. If there is none, wait up to `seconds` for some."""
        ready = dict(self._poll.poll(seconds * 1000))
        for stream in self._streams.values():
            if stream.read_end in ready:
                stream.relay()

    def flush(self, name: str) -> None:
        """Print the remaining output of a child process that exited, including an unfinished last line."""
        self.relay(0)
        for target in (STANDARD_ERROR, STANDARD_OUTPUT):
            self._streams[name, target].flush()

    def print_line(self, name: str, sentence: str) -> None:
        """Print a message about a child process to standard error, prefixed with that process's name."""
        self._streams[name, STANDARD_ERROR].write([sentence])
