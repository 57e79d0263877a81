"""Copy a program's output to its task's log, converting a coding agent's JSON events to readable lines."""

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
from recovery.model.secrets import masked_urls

READ_BYTES_MAX: Final = 256 * 1024
"""The most output to read at once. If there is more new output than this, its beginning is skipped."""
ACTION_CHARACTERS: Final = 200
SUBJECTS: Final = ("command", "file_path", "path", "pattern", "url", "query", "tool", "description", "title")
"""The fields that best describe an agent's tool call, in order of preference."""


class Relay:
    """Copies a running program's standard output and standard error to its task's log."""

    def __init__(self, folder: Path, *, has_events: bool) -> None:
        self._output = _FileFollower(folder / "output")
        self._errors = _FileFollower(folder / "errors")
        self._has_events = has_events
        self._partial_line = ""
        self._is_mid_line = False

    def log_new_output(self) -> None:
        """Log the output that the program has written since the last call."""
        output = self._output.read()
        if output and self._has_events:
            lines, _, self._partial_line = (self._partial_line[-READ_BYTES_MAX:] + output).rpartition("\n")
            output = "".join(map(self._format_event, events(lines)))
        if text := self._errors.read() + output:
            handlers.log(text, end="")

    def _format_event(self, event: Event) -> str:
        if event.get("type") == "text":  # Grok and ACP stream a message in chunks.
            text = _text(event.get("data"))
        elif (lines := list(readable(event))) or event.get("type") == "end":
            text = "\n" * self._is_mid_line + "".join(lines)
        else:
            text = ""
        self._is_mid_line = not text.endswith("\n") if text else self._is_mid_line
        return text


class _FileFollower:
    """Reads what is appended to a file, like `tail -f`. If the file is truncated, it starts again from the top."""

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
    """Convert one JSON event from a coding agent to readable log lines: its messages, tool calls and errors.

    Tool results are omitted, because they could reveal the contents of any file.
    """
    item = _object(event.get("item"))
    match event.get("type"):
        case "assistant":  # Claude Code
            for block in map(_object, _list(_object(event.get("message")).get("content"))):
                if block.get("type") == "text":
                    yield f"{_text(block.get('text'))}\n"
                elif block.get("type") == "tool_use":
                    yield _format_tool_call(block.get("name"), _object(block.get("input")))
        case "item.started":  # Codex
            yield _format_tool_call(item.get("type"), item)
        case "item.completed" if item.get("type") == "agent_message":
            yield f"{_text(item.get('text'))}\n"
        case "tool_call":  # Grok
            yield _format_tool_call(event.get("toolName"), _object(event.get("rawInput")))
        case "tool":  # ACP
            yield _format_tool_call(event.get("kind"), event)
        case "denied":
            yield _format_tool_call("denied", event)
        case "retrying":  # Codex App Server
            yield f"Error: {_text(event.get('message'))}\n"
        case "error" | "turn.failed":
            yield f"Error: {last_error([event]) or _text(event.get('status'))}\n"


def _format_tool_call(tool: object, details: Event) -> str:
    subject = next(filter(None, (_text(details.get(name)) for name in SUBJECTS)), "")
    return shortened(masked_urls(f"[{_text(tool)}] {subject}"), ACTION_CHARACTERS) + "\n"
