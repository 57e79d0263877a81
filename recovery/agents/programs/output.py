"""Passes what a program prints on to the log of its task. An agent's events become lines that people can read."""

from __future__ import annotations

import codecs
import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from recovery import handlers
from recovery.agents.reports import Event, _list, _object, _text, events, last_error
from recovery.model.fields import shortened

READ_BYTES_MAX: Final = 256 * 1024
"""Of more new output than this, only the end is read."""
ACTION_CHARACTERS: Final = 200
SUBJECTS: Final = ("command", "file_path", "path", "pattern", "url", "query", "tool", "description", "title")
"""The fields that say best what an agent does with a tool."""


class Relay:
    """Follows the standard output and error of one run."""

    def __init__(self, folder: Path, *, has_events: bool) -> None:
        self._output = _Stream(folder / "output")
        self._errors = _Stream(folder / "errors")
        self._has_events = has_events
        self._unfinished = ""
        self._is_in_line = False

    def pass_on(self) -> None:
        """Report what is new."""
        output = self._output.read()
        if output and self._has_events:
            lines, _, self._unfinished = (self._unfinished[-READ_BYTES_MAX:] + output).rpartition("\n")
            output = "".join(map(self._text_of, events(lines)))
        if text := self._errors.read() + output:
            handlers.log(text, end="")

    def _text_of(self, event: Event) -> str:
        if event.get("type") == "text":  # Grok and ACP send what is said in pieces.
            text = _text(event.get("data"))
        elif (lines := list(readable(event))) or event.get("type") == "end":
            text = "\n" * self._is_in_line + "".join(lines)
        else:
            text = ""
        self._is_in_line = not text.endswith("\n") if text else self._is_in_line
        return text


class _Stream:
    """A file that grows. The supervisor may cut off its beginning."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._offset = 0
        self._decoder = codecs.getincrementaldecoder("utf-8")(errors="replace")

    def read(self) -> str:
        with suppress(OSError):
            if self._file.stat().st_size != self._offset:
                with self._file.open("rb") as stream:
                    size = stream.seek(0, os.SEEK_END)
                    stream.seek(max(self._offset if self._offset <= size else 0, size - READ_BYTES_MAX))
                    data = stream.read(READ_BYTES_MAX)
                    self._offset = stream.tell()
                return self._decoder.decode(data)
        return ""


def readable(event: Event) -> Iterator[str]:
    """Yield what an agent says, and which tools it uses. What the tools return is left out: it can be any file."""
    item = _object(event.get("item"))
    match event.get("type"):
        case "assistant":  # Claude Code
            for block in map(_object, _list(_object(event.get("message")).get("content"))):
                if block.get("type") == "text":
                    yield f"{_text(block.get('text'))}\n"
                elif block.get("type") == "tool_use":
                    yield _action(block.get("name"), _object(block.get("input")))
        case "item.started":  # Codex
            yield _action(item.get("type"), item)
        case "item.completed" if item.get("type") == "agent_message":
            yield f"{_text(item.get('text'))}\n"
        case "tool_call":  # Grok
            yield _action(event.get("toolName"), _object(event.get("rawInput")))
        case "tool":  # ACP
            yield _action(event.get("kind"), event)
        case "denied":
            yield _action("denied", event)
        case "retrying":  # Codex App Server
            yield f"Error: {_text(event.get('message'))}\n"
        case "error" | "turn.failed":
            yield f"Error: {last_error([event]) or _text(event.get('status'))}\n"


def _action(tool: object, details: Event) -> str:
    subject = next(filter(None, (_text(details.get(name)) for name in SUBJECTS)), "")
    return shortened(f"[{_text(tool)}] {subject}", ACTION_CHARACTERS) + "\n"
