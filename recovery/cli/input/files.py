"""Text from files and pipes, in the encodings that people save, and never more of it than a limit."""

from __future__ import annotations

import array
import codecs
import fcntl
import json
import os
import select
import stat
import sys
import termios
from collections.abc import Iterator
from contextlib import AbstractContextManager, nullcontext, suppress
from io import BufferedReader
from pathlib import Path
from typing import Final, cast

from recovery.errors import InvalidEnvelope, Misconfigured

STANDARD_INPUT: Final = "-"
CHUNK_BYTES: Final = 1_048_576
SECRET_BYTES_MAX: Final = 4_096
BULK_BYTES: Final = 4_096
"""A program that writes this much at once probably has more: it is worth a short wait."""
BULK_SECONDS: Final = 0.005
PIPE_SECONDS: Final = 0.2
"""How long to wait for the first byte of a pipe that we do not read."""
BYTE_ORDER_MARKS: Final = {
    codecs.BOM_UTF32_LE: "utf-32-le",  # It begins like that of UTF-16.
    codecs.BOM_UTF32_BE: "utf-32-be",
    codecs.BOM_UTF16_LE: "utf-16-le",
    codecs.BOM_UTF16_BE: "utf-16-be",
    codecs.BOM_UTF8: "utf-8",
}


def open_input(name: str) -> AbstractContextManager[BufferedReader]:
    """Open a file, or standard input for `-`. Raises Misconfigured."""
    if name == STANDARD_INPUT:
        return nullcontext(cast("BufferedReader", sys.stdin.buffer))
    try:
        return Path(name).open("rb")
    except OSError as error:
        raise Misconfigured(f"The file {name!r} cannot be read: {error.strerror}.") from error


def text_chunks(stream: BufferedReader) -> Iterator[str]:
    """Yield text as it arrives. At bytes that are not text, yield what is before them, then raise InvalidEnvelope."""
    data = b""
    has_ended = False
    while len(data) < len(codecs.BOM_UTF32) and not has_ended:
        more = _read_available(stream)
        data = data + more
        has_ended = not more
    mark = next((mark for mark in BYTE_ORDER_MARKS if data.startswith(mark)), b"")
    encoding = BYTE_ORDER_MARKS.get(mark) or json.detect_encoding(data)
    decoder = codecs.getincrementaldecoder(encoding)()
    try:
        yield decoder.decode(data.removeprefix(mark), has_ended)
        while not has_ended:
            data = _read_available(stream)
            has_ended = not data
            yield decoder.decode(data, has_ended)
    except UnicodeDecodeError as error:
        yield error.object[: error.start].decode(encoding)
        raise InvalidEnvelope(f"It is not text in {encoding.upper()}. Save it as UTF-8.") from None


def _read_available(stream: BufferedReader) -> bytes:
    """Wait for some bytes, and return all that are there. The result is empty only at the end of the input."""
    _is_readable(stream, None)  # From a pipe that does not block, "nothing yet" would look like the end.
    data = more = stream.read1(CHUNK_BYTES)
    while len(more) >= BULK_BYTES and len(data) < CHUNK_BYTES and _is_readable(stream, BULK_SECONDS):
        more = stream.read1(CHUNK_BYTES)
        data += more
    return data


def _is_readable(stream: BufferedReader, timeout_seconds: float | None) -> bool:
    with suppress(OSError, ValueError):  # A stream in memory has no descriptor.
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
                        f"It has more than {bytes_max} bytes. Shorten it, or refer to it by its path."
                    )
    except InvalidEnvelope as error:
        source = "Standard input" if name == STANDARD_INPUT else f"The file {name!r}"
        raise InvalidEnvelope(f"{source} was refused. {error}") from None
    return "".join(chunks)


def read_secret(name: str) -> str:
    """Return the text of --secret-file. The error repeats only what is clearly a path: it may be the secret."""
    try:
        return read_text(name, SECRET_BYTES_MAX).strip()
    except (InvalidEnvelope, Misconfigured) as error:
        is_path = name.endswith((".secret", ".key", ".txt")) or name.startswith(("./", "../", "/etc/", "/run/"))
        path = f"{str(Path(name).absolute())!r} " if is_path else ""
        raise Misconfigured(str(error).replace(repr(name), f"{path}of --secret-file")) from None


def position(stream: BufferedReader) -> tuple[int, int | None]:
    """Return how many bytes of a file were read, and its size. The size of a pipe is None."""
    with suppress(OSError):
        status = os.fstat(stream.fileno())
        if stat.S_ISREG(status.st_mode):
            return stream.tell(), status.st_size
    return 0, None


def has_unread_input() -> bool:
    """Whether a pipe or a file has data on standard input. None of it is consumed: shell loops rely on that."""
    count = array.array("i", [0])
    with open_input(STANDARD_INPUT) as stream, suppress(OSError):
        if not stream.isatty() and _is_readable(stream, PIPE_SECONDS):
            fcntl.ioctl(stream, termios.FIONREAD, count)
    return count[0] > 0
