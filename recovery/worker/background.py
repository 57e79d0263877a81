"""A thread that runs beside a block of code."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager


@contextmanager
def background_thread(name: str, work: Callable[[threading.Event], object]) -> Iterator[None]:
    """Run `work(has_ended)` in a thread. When the block ends, set that event, and wait for the thread."""
    has_ended = threading.Event()
    thread = threading.Thread(target=work, args=[has_ended], name=name, daemon=True)
    thread.start()
    try:
        yield
    finally:
        has_ended.set()
        thread.join()
