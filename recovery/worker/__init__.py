"""What runs for months: the worker, the dispatcher, their processes, metrics and traces."""

from recovery.worker.worker import FAILURES_MAX, LOST, NOTE_SECONDS, PAUSES, RELEASED, Outcome, Worker

__all__ = ["FAILURES_MAX", "LOST", "NOTE_SECONDS", "PAUSES", "RELEASED", "Outcome", "Worker"]
