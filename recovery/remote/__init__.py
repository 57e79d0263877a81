"""The client of the HTTP service, for programs that have a token instead of access to the database."""

from recovery.remote.queue import WAIT_SECONDS, RemoteQueue
from recovery.remote.service import WORKER_BYTES

__all__ = ["WAIT_SECONDS", "WORKER_BYTES", "RemoteQueue"]
