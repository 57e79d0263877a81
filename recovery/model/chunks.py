"""The position of a job that runs in chunks (clause 4.44). It is stored as the task's checkpoint."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Final

from recovery.errors import InvalidEnvelope
from recovery.model.inputs.finishes import CHECKPOINT_BYTES_MAX
from recovery.model.messages import FUNCTION_KEY
from recovery.model.validation import encoded_json

POSITION_KEY: Final = "recovery:position"
DO_NOT_MIX: Final = (
    "A task cannot use both NextChunk and checkpoint(), because one would erase the other. Pass what the next chunk "
    "needs as an argument of NextChunk."
)


@dataclass(frozen=True, slots=True)
class ChunkPosition:
    """How far a job has got that returns `NextChunk`.

    - `chunks`: how many chunks have returned it, including those before a retry.
    - `arguments`: the arguments that those chunks have changed, as JSON values.
    - `fence`: the fence of the last of those chunks.
    """

    chunks: int
    arguments: dict[str, Any] = field(repr=False, hash=False)
    fence: int


def position_in(checkpoint: object) -> ChunkPosition | None:
    """Return the position that a checkpoint holds, or None if it is absent or is the user's own."""
    match checkpoint.get(POSITION_KEY) if isinstance(checkpoint, dict) else None:
        case {"chunks": int(chunks), "arguments": dict(arguments), "fence": int(fence)}:
            return ChunkPosition(chunks, arguments, fence)
    return None


def current_payload(payload: Any, checkpoint: object) -> Any:
    """Return a task's payload with the arguments that its chunks have changed."""
    position = None if checkpoint is None else position_in(checkpoint)
    return payload if position is None else payload | position.arguments


def advanced(checkpoint: object, changes: object, fence: int) -> str:
    """Return the checkpoint that follows one more chunk, as JSON. Raises InvalidEnvelope."""
    if not isinstance(changes, dict) or FUNCTION_KEY in changes:
        raise InvalidEnvelope("The result of a chunk must be an object with its changed arguments.", field="result")
    before = ChunkPosition(0, {}, 0) if checkpoint is None else position_in(checkpoint)
    if before is None:
        raise InvalidEnvelope(DO_NOT_MIX, field="result")
    position = {"chunks": before.chunks + 1, "arguments": before.arguments | changes, "fence": fence}
    return encoded_position({POSITION_KEY: position})


def encoded_position(value: object) -> str:
    """Serialize a position, or a part of one. Raises InvalidEnvelope if it is too large."""
    return encoded_json(value, "NextChunk", CHECKPOINT_BYTES_MAX)
