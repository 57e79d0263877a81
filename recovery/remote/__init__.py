"""The queue for programs that have only the service's URL and a token."""

from recovery.remote.queue import WAIT_SECONDS, WORKER_BYTES, RemoteQueue

__all__ = ["WAIT_SECONDS", "WORKER_BYTES", "RemoteQueue"]
