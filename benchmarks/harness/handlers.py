"""The handlers of the `recovery work` that `commands.py` starts."""

import asyncio
import os
from typing import Any

from recovery import Claim
from recovery.handlers import Later, Retry

from . import probes

LATER_SECONDS = 3600
WAIT_SECONDS = 0.02
RETRY_SECONDS = 0.2

if probes.FILE_VARIABLE in os.environ:
    probes.record_exchanges(os.environ[probes.FILE_VARIABLE])


async def nothing(_payload: Any) -> None:
    """Succeed at once."""


async def wait(_payload: Any) -> None:
    """Wait, as for another service."""
    await asyncio.sleep(WAIT_SECONDS)


async def later(_payload: Any) -> None:
    """Put the task off, as when a provider is down."""
    raise Later(LATER_SECONDS)


async def retry_some(payload: Any, claim: Claim) -> None:
    """Succeed at once, unless the payload asks the first attempt to fail."""
    if payload["fails"] and claim.attempt == 1:
        raise Retry(RETRY_SECONDS)
