"""The real `recovery work` in a torture: how it is started, its handlers, and how its processes are found."""

from __future__ import annotations

import asyncio
import atexit
import fcntl
import functools
import os
import random
import signal
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from recovery import App, Claim, Later, Message
from recovery.cli.app import load_command, main
from recovery.handlers import Permanent
from recovery.testing import History
from recovery.testing.recording import record_result, record_step

from . import chunks, quick_tasks
from .actors import COMMAND_QUEUES, LEASE_SECONDS, LIMITS, PERSON, REQUESTS, Plan, result
from .batches import new_app

SLOTS = {"threads": 4, "coroutines": 20, "batches": 2}
"""By the name of the handler, or of the App's factory."""
PREFETCH = 10
PLACE_VARIABLE = "RECOVERY_TORTURE_PLACE"
STEM_VARIABLE = "RECOVERY_TORTURE_STEM"
_opening = threading.Lock()
load_command("work")  # Once, before the forks.


def live(plan: Plan, role: str, name: str) -> None:
    """Be `recovery work`, in a process that was just forked. What it prints goes to NAME.log.

    A new interpreter would spend most of its short life on imports.
    """
    atexit._clear()  # A worker runs these, and the torture's would remove its database.
    sys.stdout = sys.stderr = (plan.folder / f"{name}.log").open("a", buffering=1)
    for stream in (1, 2):
        os.dup2(sys.stdout.fileno(), stream)
    _stop_with_parent()
    options = [f"--slots={SLOTS[role]}", f"--owner={name}", f"--as={role}"]
    options += [f"--table-prefix={plan.prefix}", f"--lease-seconds={LEASE_SECONDS}", "--grace=0.5"]
    options.append(f"--prefetch={_prefetch_of(name)}")
    if role == "batches":
        options.append(f"--app={__name__}:{role}()")
        os.environ[PLACE_VARIABLE] = f"{plan.prefix} {plan.url}"
    else:
        options += [f"--handler={__name__}:{role}", *(f"--queue={queue}" for queue in COMMAND_QUEUES)]
    os.environ.update({"RECOVERY_URL": plan.url, STEM_VARIABLE: str(plan.folder / name)})
    sys.argv = ["recovery", "work", *options]
    main()


def _prefetch_of(name: str) -> int:
    """Every other process of a role prefetches, beginning with the first. A name ends with that count."""
    return PREFETCH * (int(name.rpartition("-")[2]) % 2)


def _stop_with_parent() -> None:
    """A worker waits for its database for ever, also if the torture itself was killed."""
    parent = os.getppid()

    def stop_if_orphaned(*_: object) -> None:
        if os.getppid() != parent:
            signal.raise_signal(signal.SIGTERM)

    signal.signal(signal.SIGALRM, stop_if_orphaned)
    signal.setitimer(signal.ITIMER_REAL, 1, 1)


def threads(payload: Any, claim: Claim, task: Any) -> Any:
    """A plain handler."""
    answer = _begin(claim)
    for number, (name, *arguments) in enumerate(_steps(payload), 1):
        _record(claim, number, name, getattr(task, name)(*arguments))
    time.sleep(_duration_seconds())
    return answer


async def coroutines(payload: Any, claim: Claim, task: Any) -> Any:
    """The same as a coroutine."""
    answer = _begin(claim)
    for number, (name, *arguments) in enumerate(_steps(payload), 1):
        _record(claim, number, name, await getattr(task, name)(*arguments))
    await asyncio.sleep(_duration_seconds())
    return answer


def batches() -> App:
    """Return the App with a function with `batch=`, one that runs in chunks, and a quick one."""
    prefix, _, url = os.environ[PLACE_VARIABLE].partition(" ")
    app = new_app(url, prefix)
    chunks.add_function(app, prefix)
    stem = Path(os.environ[STEM_VARIABLE])
    quick_tasks.add_function(app, stem, SLOTS["batches"] + _prefetch_of(stem.name))
    quick_tasks.record_locked_results(stem)
    app.on_start(_history)  # This is how the torture finds the process.
    return app


def _steps(payload: Any) -> list[tuple[Any, ...]]:
    """The method and arguments of each step, the same in every run. Some calls take steps of their own."""
    if not payload.get("takes_steps"):
        return []
    chance = random.Random(payload["message"])
    calls = [Message(queue, {}, priority=3) for queue in ("default", "default", "shared")]
    if chance.random() < 0.2:
        calls.append(Message(REQUESTS, {"message": f"{payload['message']}+", "takes_steps": True}, priority=3))
    waits: list[tuple[Any, ...]] = [("call_all", calls), chance.choice([("ask", PERSON, "Go on?"), ("sleep", 0.1)])]
    return [("once", _draw), *chance.sample(waits, 2)]


def _draw() -> float:
    return random.random()


def _record(claim: Claim, number: int, name: str, returned: Any) -> None:
    if name != "sleep":
        record_step(_history(), claim, number, *(returned if name == "call_all" else [returned]))


def _duration_seconds() -> float:
    """Mostly short, sometimes long enough that the lease has to be renewed."""
    return LEASE_SECONDS * 1.5 if random.random() < 0.01 else random.uniform(0, 0.1)


def _begin(claim: Claim) -> Any:
    with _opening:
        history = _history()
    answer = result(claim) | {"task": claim.task_id}
    record_result(history, claim, answer)
    if random.random() < 0.03:
        raise random.choice((Permanent("never"), RuntimeError("not today")))
    if claim.queue == LIMITS.queue and random.random() < 0.2:
        raise Later(0.5, whole_tenant=True)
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
