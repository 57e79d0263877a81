"""What workers and the service do from time to time, in a thread that no handler can hold up."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from recovery.errors import RecoveryError
from recovery.queue import Queue
from recovery.worker.loop import NO_ANSWER, logger

SWEEP_SECONDS: Final = 60.0


@contextmanager
def chores(queue: Queue) -> Iterator[None]:
    """Sweep once a minute while the block runs."""
    has_ended = threading.Event()

    def repeat() -> None:
        while not has_ended.wait(SWEEP_SECONDS):
            try:
                queue._sweep()
            except NO_ANSWER:
                continue  # The worker or the service reports the outage.
            except RecoveryError as error:
                logger.warning("The sweep has failed, and is tried again in a minute: %s", error)

    thread = threading.Thread(target=repeat, name="recovery-chores", daemon=True)
    thread.start()
    try:
        yield
    finally:
        has_ended.set()
        thread.join()
