"""The real `recovery work` in a torture: how it is started, its handlers, and how its processes are found."""

from __future__ import annotations

import asyncio
import fcntl
import functools
import os
import random
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NoReturn

from recovery import Claim
from recovery.handlers import Permanent
from recovery.testing import History
from recovery.testing.recording import record_result

from .actors import COMMAND_QUEUES, LEASE_SECONDS, Plan, result

SLOTS = {"threads": 4, "coroutines": 20}
"""By the name of the handler."""
STEM_VARIABLE = "RECOVERY_TORTURE_STEM"
_opening = threading.Lock()


def live(plan: Plan, role: str, name: str) -> NoReturn:
    """Become `recovery work`, in a process that was just forked. What it prints goes to NAME.log."""
    log = os.open(plan.folder / f"{name}.log", os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
    for stream in (1, 2):
        os.dup2(log, stream)
    options = [f"--handler={__name__}:{role}", f"--slots={SLOTS[role]}", f"--owner={name}"]
    options += [f"--table-prefix={plan.prefix}", f"--lease-seconds={LEASE_SECONDS}", "--grace=0.5"]
    options += [f"--queue={queue}" for queue in COMMAND_QUEUES]
    environment = os.environ | {"RECOVERY_URL": plan.url, STEM_VARIABLE: str(plan.folder / name)}
    os.execve(sys.executable, [sys.executable, "-m", "recovery", "work", *options], environment)


def threads(_payload: Any, claim: Claim) -> Any:
    """A plain handler."""
    answer = _begin(claim)
    time.sleep(_duration_seconds())
    return answer


async def coroutines(_payload: Any, claim: Claim) -> Any:
    """The same as a coroutine."""
    answer = _begin(claim)
    await asyncio.sleep(_duration_seconds())
    return answer


def _duration_seconds() -> float:
    """Mostly short, sometimes long enough that the lease has to be renewed."""
    return LEASE_SECONDS * 1.5 if random.random() < 0.03 else random.uniform(0, 0.1)


def _begin(claim: Claim) -> Any:
    with _opening:
        history = _history()
    answer = result(claim) | {"task": claim.task_id}
    record_result(history, claim, answer)
    if random.random() < 0.03:
        raise random.choice((Permanent("never"), RuntimeError("not today")))
    return answer


@functools.cache
def _history() -> History:
    """The history of this process. It stays locked for as long as the process lives."""
    file = Path(f"{os.environ[STEM_VARIABLE]}.{os.getpid()}.jsonl")
    history = History(file, file.stem, sync=False)
    fcntl.flock(os.open(file, os.O_RDONLY), fcntl.LOCK_EX)
    return history


def handler_processes(folder: Path, name: str) -> Iterator[int]:
    """The ids of the living processes that run handlers for a command. They are not in its process group."""
    for file in folder.glob(f"{name}.*.jsonl"):
        with file.open() as history:
            try:
                fcntl.flock(history, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError:
                yield int(file.name.split(".")[1])
