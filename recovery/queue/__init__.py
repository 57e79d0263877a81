"""The main classes of the public API: `Queue`, `AsyncQueue` and `Receiver`."""

from recovery.queue.queue import Queue, database_runtime

__all__ = ["Queue", "database_runtime"]
