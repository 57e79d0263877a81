"""Reads text from files and pipes, with size limits."""

from __future__ import annotations

import codecs
import json
import os
import select
import stat
import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager, nullcontext, suppress
from functools import partial
from io import BufferedReader
from itertools import chain
from pathlib import Path
from typing import Final, cast

from recovery import system
from recovery.errors import InvalidEnvelope, Misconfigured

STANDARD_INPUT: Final = "-"
CHUNK_BYTES: Final = 1_048_576
ENCODING_BYTES: Final = 4
"""The number of bytes from which `json.detect_encoding` tells UTF-8, UTF-16 and UTF-32 apart."""
SECRET_BYTES_MAX: Final = 4_096
BULK_BYTES: Final = 4_096
"""The read size that suggests more input is coming. After such a read, we wait `BULK_SECONDS` for more."""
BULK_SECONDS: Final = 0.005
PIPE_SECONDS: Final = 0.2
"""The time that `has_unread_input` waits for data to appear on standard input."""


def open_input(name: str) -> AbstractContextManager[BufferedReader]:
    """Open a file, or standard input for `-`. Raises Misconfigured."""
    if name == STANDARD_INPUT:
        return nullcontext(cast("BufferedReader", sys.stdin.buffer))
    try:
        return Path(name).open("rb")
    except OSError as error:
        raise Misconfigured(f"The file {name!r} cannot be read: {error.strerror}.") from error


def text_chunks(stream: BufferedReader) -> Iterator[str]:
    """Decode a stream of UTF-8, UTF-16 or UTF-32, and yield its text as it arrives.

    If some bytes cannot be decoded, yield the text before them and then raise InvalidEnvelope.
    """
    chunks = iter(partial(_read_available, stream), b"")
    start = b""
    while len(start) < ENCODING_BYTES and (data := next(chunks, b"")):
        start += data
    decoder = codecs.getincrementaldecoder(json.detect_encoding(start))()
    for data in chain([start], chunks, [b""]):
        try:
            yield decoder.decode(data, final=not data)
        except UnicodeDecodeError as error:
            rest_bytes = len(error.object) - error.start
            yield decoder.decode(data[:-rest_bytes])
            raise InvalidEnvelope(f"It is not valid {error.encoding.upper()}. Save it as UTF-8.") from None


def _read_available(stream: BufferedReader) -> bytes:
    """Block until the stream has data, and return the available bytes. An empty result means end of input."""
    _is_readable(stream, None)  # On a non-blocking pipe, an empty read would be mistaken for end of input.
    data = more = stream.read1(CHUNK_BYTES)
    while len(more) >= BULK_BYTES and len(data) < CHUNK_BYTES and _is_readable(stream, BULK_SECONDS):
        more = stream.read1(CHUNK_BYTES)
        data += more
    return data


def _is_readable(stream: BufferedReader, timeout_seconds: float | None) -> bool:
    with suppress(OSError, ValueError):  # An in-memory stream has no file descriptor.
        return bool(select.select([stream], [], [], timeout_seconds)[0])
    return False


def read_text(name: str, bytes_max: int) -> str:
    """Return all the text of a file, or of standard input for `-`. Raises InvalidEnvelope or Misconfigured."""
    chunks = []
    size_bytes = 0
    try:
        with open_input(name) as stream:
            for chunk in text_chunks(stream):
                chunks.append(chunk)
                size_bytes += len(chunk.encode())
                if "\0" in chunk:
                    raise InvalidEnvelope("It is binary data, not text.")
                if size_bytes > bytes_max:
                    raise InvalidEnvelope(
                        f"It is larger than {bytes_max} bytes. Shorten it, or refer to it by its path."
                    )
    except InvalidEnvelope as error:
        source = "Standard input" if name == STANDARD_INPUT else f"The file {name!r}"
        raise InvalidEnvelope(f"{source} was refused. {error}") from None
    return "".join(chunks)


def read_secret(name: str) -> str:
    """Read the secret from the file given with --secret-file.

    A user might pass the secret itself by mistake, so errors show the argument only if it looks like a path.
    """
    try:
        return read_text(name, SECRET_BYTES_MAX).strip()
    except (InvalidEnvelope, Misconfigured) as error:
        is_path = name.endswith((".secret", ".key", ".txt")) or name.startswith(("./", "../", "/etc/", "/run/"))
        path = f"{str(Path(name).absolute())!r} " if is_path else ""
        raise Misconfigured(str(error).replace(repr(name), f"{path}of --secret-file")) from None


def position(stream: BufferedReader) -> tuple[int, int | None]:
    """Return the stream's read offset and total size in bytes, or `(0, None)` if it is not a regular file."""
    with suppress(OSError):
        status = os.fstat(stream.fileno())
        if stat.S_ISREG(status.st_mode):
            return stream.tell(), status.st_size
    return 0, None


def has_unread_input() -> bool:
    """Return whether standard input is a pipe or file that has unread data.

    No data is consumed, because an enclosing shell loop may be reading from the same input.
    """
    with open_input(STANDARD_INPUT) as stream, suppress(OSError):
        return not stream.isatty() and _is_readable(stream, PIPE_SECONDS) and system.unread_bytes(stream) > 0
    return False
