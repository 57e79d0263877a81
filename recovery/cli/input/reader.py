"""Parses files of messages, written as JSON Lines, indented JSON objects or JSON lists of objects.

Errors identify the line and the field. They never include a value, because it may be secret.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator
from dataclasses import fields
from datetime import datetime
from difflib import get_close_matches
from typing import Any, Final, NamedTuple

from recovery import Envelope, InvalidEnvelope
from recovery.model.encoding.parsing import parser_limit_error
from recovery.model.messages import generated_id
from recovery.model.options import replacing_alternatives
from recovery.model.validation import JSON_BYTES_MAX

CHARACTERS_MAX: Final = 2 * JSON_BYTES_MAX
"""The maximum length of one message's JSON text. It leaves room for escapes and spaces."""
TOKEN_CHARACTERS_MAX: Final = 12
"""The maximum length of an incomplete JSON token or escape sequence.

A syntax error this close to the end of the buffer may only mean that the rest has not arrived yet.
"""
FIELDS: Final = frozenset(field.name for field in fields(Envelope)) | {"to"}
EXAMPLE: Final = '{"message_id": "m-1", "payload": {"n": 1}}'
BETWEEN_MESSAGES: Final = re.compile(r"[\s\ufeff]*")
REST_OF_LINE: Final = re.compile(r"[ \t]*,?[ \t]*(.?)", re.DOTALL)
DECODER: Final = json.JSONDecoder()


class Entry(NamedTuple):
    """A parsed message and its position in the input.

    `line` is the line on which it starts. `item` is its 1-based position in a JSON list, or 0 if it is not in a list.
    """

    envelope: Envelope
    line: int
    item: int
    has_own_id: bool


class MessageReader:
    """Parses the JSON input of `recovery send` into messages, a chunk at a time.

    After an error, `line` is the input line at which parsing failed. If the input is a JSON list, `item` is the
    position of the invalid element.
    """

    def __init__(self, defaults: dict[str, Any]) -> None:
        self.line = 1
        self.item = 0
        self._defaults = defaults
        self._text = ""
        self._at = 0

    def batches(self, chunks: Iterable[str]) -> Iterator[list[Entry]]:
        """Parse chunks of text, and after each chunk yield a list of the newly completed messages.

        On invalid input, first yield the valid messages before it, and then raise InvalidEnvelope.
        """
        ends_with_return = False
        for chunk in filter(None, chunks):
            text = chunk.removeprefix("\n") if ends_with_return else chunk
            ends_with_return = chunk.endswith("\r")
            self._text = self._text[self._at :] + text.replace("\r\n", "\n").replace("\r", "\n")
            self._at = 0
            yield from self._batch(has_ended=False)
            if len(self._text) - self._at > CHARACTERS_MAX:
                raise InvalidEnvelope(
                    f"It is longer than {CHARACTERS_MAX} characters. A payload has at most {JSON_BYTES_MAX} bytes."
                )
        yield from self._batch(has_ended=True)
        if self.item:
            raise InvalidEnvelope("The input ends before the ] of its list. It may have been truncated.")

    def _batch(self, *, has_ended: bool) -> Iterator[list[Entry]]:
        entries = []
        try:
            while self._find_message() and (decoded := self._decode(has_ended=has_ended)):
                message, end = decoded
                entries.append(
                    Entry(as_envelope(message, self._defaults), self.line, self.item, "message_id" in message)
                )
                self._advance(end)
                self.item += bool(self.item)
        except InvalidEnvelope:
            yield entries
            raise
        yield entries

    def _find_message(self) -> bool:
        """Advance to the start of the next message. Return False if the buffer has no further message."""
        while space := BETWEEN_MESSAGES.match(self._text, self._at):
            self._advance(space.end())
            character = self._text[self._at : self._at + 1]
            if character in ("{", ""):
                break
            if character == ("]" if self.item else "["):
                self.item = int(not self.item)
            elif character in "#/`":
                raise InvalidEnvelope("JSON has no comments or Markdown fences. Remove the line.")
            elif character != ",":
                raise InvalidEnvelope(f"It must be a JSON object with a payload, such as {EXAMPLE}.")
            self._at += 1
        return self._at < len(self._text)

    def _decode(self, *, has_ended: bool) -> tuple[dict[str, Any], int] | None:
        """Parse the next JSON object, and return it with its end offset. Return None if more input is needed."""
        try:
            message, end = DECODER.raw_decode(self._text, self._at)
        except json.JSONDecodeError as error:
            rest = self._text[error.pos : error.pos + TOKEN_CHARACTERS_MAX + 1]
            is_cut = error.msg.startswith("Unterminated") or (len(rest) <= TOKEN_CHARACTERS_MAX and "\n" not in rest)
            if is_cut and not has_ended:
                return None
            raise self._syntax_error(error) from None
        except (RecursionError, ValueError) as error:
            raise parser_limit_error(error, "payload") from None
        # Check the following text, because an extra closing brace makes half a message look complete.
        following = match[1] if (match := REST_OF_LINE.match(self._text, end)) else ""
        if following not in ("", "\n", "{", "\ufeff", "]" if self.item else "["):
            raise InvalidEnvelope("It is not valid JSON: something that is not a message follows its closing brace.")
        return (message, end) if following or has_ended else None

    def _syntax_error(self, error: json.JSONDecodeError) -> InvalidEnvelope:
        if error.pos == len(self._text):
            return InvalidEnvelope("It is not valid JSON: the input ends before its closing brace.")
        lines = self._text.count("\n", self._at, error.pos)
        place = f"character {error.pos - self._at + 1} of the message"
        place = f"line {self.line + lines}, column {error.colno}" if lines else place
        cause = error.msg.removesuffix(" at")
        if cause == "Invalid control character" and self._text[error.pos] == "\n":
            cause = "The line ends inside a string"
        return InvalidEnvelope(f"It is not valid JSON. {cause} at {place}.")

    def _advance(self, end: int) -> None:
        self.line += self._text.count("\n", self._at, end)
        self._at = end


def as_envelope(message: dict[str, Any], defaults: dict[str, Any]) -> Envelope:
    """Convert a JSON object into an `Envelope`, with defaults for missing fields. Raises InvalidEnvelope.

    The field values are validated later, by the queue.
    """
    if not message.keys() <= FIELDS:
        name = next(name for name in message if name not in FIELDS)[:40]
        similar = get_close_matches(name.lower(), FIELDS, 1, cutoff=0.75)
        remedy = f"Your own data goes inside payload. The fields are {', '.join(sorted(FIELDS))}."
        remedy = f"Did you mean {similar[0]!r}?" if similar else remedy
        raise InvalidEnvelope(f"It has an unknown field, {name!r}. {remedy}")
    if "payload" not in message:
        raise InvalidEnvelope(f"payload is missing. A message looks like {EXAMPLE}.")
    values = defaults | replacing_alternatives(message)
    if "to" in values:
        values["queue"] = values.pop("to")
        if message.get("queue", values["queue"]) != values["queue"]:
            raise InvalidEnvelope("to and queue name different queues. Give one of them.")
    for name in ("deadline", "run_at"):
        if isinstance(values.get(name), str):
            values[name] = iso_time(values[name], name)
    for name, value in message.items():
        if type(value) is float and value.is_integer() and name in values:  # Spreadsheets may export 3 as 3.0.
            values[name] = int(value)
    if "message_id" not in values:
        values["message_id"] = generated_id()
    return Envelope(**values)


def iso_time(text: str, field: str) -> datetime:
    """Parse an ISO 8601 timestamp, which must include a UTC offset. Raises InvalidEnvelope."""
    example = '"2030-01-05T08:00:00+01:00"'
    try:
        time = datetime.fromisoformat(text.strip().upper())
    except ValueError:
        rule = f"must be an ISO 8601 time such as {example}, or seconds since the epoch without quotes"
        raise InvalidEnvelope(f"{field} {rule}.") from None
    if time.tzinfo is None:
        raise InvalidEnvelope(f"{field} has no time zone. End it with Z for UTC, or with an offset: {example}.")
    return time
