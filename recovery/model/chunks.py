"""The position of a job that runs in chunks (clause 4.44). It is stored as the task's checkpoint."""

from __future__ import annotations

import json
from dataclasses import dataclass, field
from typing import Any, Final

from recovery.errors import InvalidEnvelope
from recovery.model.encoding.canonical import canonical_json, stored_json
from recovery.model.encoding.details import Details
from recovery.model.fields import shortened
from recovery.model.inputs.finishes import CHECKPOINT_BYTES_MAX
from recovery.model.messages import FUNCTION_KEY
from recovery.model.validation import JSON_VALUES_MAX, encoded_json

POSITION_KEY: Final = "recovery:position"
DO_NOT_MIX: Final = (
    "A task cannot use both NextChunk and checkpoint(), because one would erase the other. Pass what the next chunk "
    "needs as an argument of NextChunk."
)
TOO_LARGE: Final = (
    "{error} Its largest argument is {name!r}. Store what a job collects in a table, and pass only the position."
)


@dataclass(frozen=True, slots=True)
class ChunkPosition:
    """How far a job has got that returns `NextChunk`.

    - `chunks`: how many chunks have returned it, including those before a retry.
    - `arguments`: the arguments that those chunks have changed, as JSON values.
    - `fence`: the fence of the last of those chunks.
    - `unchanged_chunks`: how many of the latest chunks in a row have named arguments, but changed none.
    """

    chunks: int
    arguments: dict[str, Any] = field(repr=False, hash=False)
    fence: int
    unchanged_chunks: int = 0


def position_in(checkpoint: object) -> ChunkPosition | None:
    """Return the position that a checkpoint holds, or None if it is absent or is the user's own."""
    match checkpoint.get(POSITION_KEY) if isinstance(checkpoint, dict) else None:
        case {"chunks": int(chunks), "arguments": dict(arguments), "fence": int(fence), **others}:
            unchanged = others.get("unchanged")
            return ChunkPosition(chunks, arguments, fence, unchanged if isinstance(unchanged, int) else 0)
    return None


def current_payload(payload: Any, checkpoint: object) -> Any:
    """Return a task's payload with the arguments that its chunks have changed."""
    position = None if checkpoint is None else position_in(checkpoint)
    return payload if position is None else payload | position.arguments


def current_details(details: Details | None, checkpoint: Any) -> Details | None:
    """Return the details that belong to `current_payload`. A job that has begun without any goes on without."""
    return details if checkpoint is None or position_in(checkpoint) is None else checkpoint[POSITION_KEY].get("details")


def advanced(checkpoint: object, changes: object, fence: int) -> ChunkPosition:
    """Return the position that follows one more chunk. Raises InvalidEnvelope."""
    if not isinstance(changes, dict) or FUNCTION_KEY in changes:
        raise InvalidEnvelope("The result of a chunk must be an object with its changed arguments.", field="result")
    before = ChunkPosition(0, {}, 0) if checkpoint is None else position_in(checkpoint)
    if before is None:
        raise InvalidEnvelope(DO_NOT_MIX, field="result")
    unchanged_chunks = before.unchanged_chunks + 1 if repeats(before, changes) else 0
    return ChunkPosition(before.chunks + 1, before.arguments | changes, fence, unchanged_chunks)


def repeats(position: ChunkPosition, changes: dict[str, Any]) -> bool:
    """Return whether a chunk names arguments, but changes none."""
    return bool(changes) and canonical_json(position.arguments | changes) == canonical_json(position.arguments)


def encoded_changes(changes: dict[str, Any]) -> str:
    """Serialize the arguments that one chunk changes. Raises InvalidEnvelope if they are too large."""
    return _encoded(changes, changes)


def encoded_position(position: ChunkPosition, details: str | None) -> str:
    """Return the checkpoint that holds a position, as JSON. Raises InvalidEnvelope if it is too large."""
    stored = {"chunks": position.chunks, "arguments": position.arguments, "fence": position.fence}
    _encoded({POSITION_KEY: stored}, position.arguments)
    # The rest is not the function's, so it must not make a position too large.
    if position.unchanged_chunks:
        stored["unchanged"] = position.unchanged_chunks
    if details is not None:
        stored["details"] = json.loads(details)
    return stored_json({POSITION_KEY: stored})


def _encoded(value: object, arguments: dict[str, Any]) -> str:
    try:
        return encoded_json(value, "NextChunk", CHECKPOINT_BYTES_MAX)
    except InvalidEnvelope as error:
        if error.limit not in (CHECKPOINT_BYTES_MAX, JSON_VALUES_MAX):
            raise
        largest = max(arguments, key=lambda name: len(canonical_json(arguments[name])))
        sentence = TOO_LARGE.format(error=error, name=shortened(largest))
        raise InvalidEnvelope(sentence, field=error.field, limit=error.limit) from None


def chunk_count(count: int) -> str:
    """Format a number of chunks, such as `15 chunks`."""
    return f"{count:,} chunk{'s' * (count != 1)}"


def unchanged_text(unchanged_chunks: int) -> str:
    """Say for how many chunks a job's position has not changed. Return an empty text if it has just changed."""
    return f"position unchanged for {chunk_count(unchanged_chunks)}" if unchanged_chunks else ""
