"""What a worker passes with a claim: a result, or a checkpoint."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple

from recovery.errors import InvalidEnvelope
from recovery.model.encoding.values import plain_result
from recovery.model.inputs.messages import NewMessage
from recovery.model.messages import Claim
from recovery.model.validation import encoded_json

CHECKPOINT_BYTES_MAX: Final = 65_536


class Finish(NamedTuple):
    """A claim with its result as canonical JSON, and the messages that follow from it."""

    claim: Claim
    result: str
    then: Sequence[NewMessage] = ()


def checked_checkpoint(claim: Claim, data: Any) -> str:
    """Check the arguments of `checkpoint`, and encode the data."""
    checked_claim(claim)
    return encoded_json(data, "data", CHECKPOINT_BYTES_MAX)


def checked_finish(claim: Claim, result: Any, bytes_max: int) -> tuple[Claim, str]:
    """Check the arguments of `finish`, and encode the result."""
    return checked_claim(claim), encoded_json(result, "result", bytes_max)


def encoded_result(result: Any, function: Callable[..., Any] | None, bytes_max: int) -> str:
    """Encode what a handler or a task function has returned (clause 5.11)."""
    with suppress(InvalidEnvelope):  # Most results are JSON as they are.
        return encoded_json(result, "result", bytes_max)
    return encoded_json(plain_result(result, function), "result", bytes_max)


def checked_claim(claim: object) -> Claim:
    """Return a claim. Raises InvalidEnvelope for anything else."""
    if type(claim) is not Claim:
        raise InvalidEnvelope("claim must be a Claim returned by claim().", field="claim")
    return claim
