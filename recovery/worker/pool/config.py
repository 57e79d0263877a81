"""How a pool of worker processes runs."""

from __future__ import annotations

from dataclasses import dataclass

from recovery.worker.execution.slots import FAILURES_MAX


@dataclass(frozen=True, kw_only=True)
class PoolConfig:
    """`concurrency` is the number of processes. What `Worker` has under the same name applies to each of them."""

    grace_seconds: float
    queues: tuple[str, ...] | None = None
    concurrency: int = 1
    slots: int = 1
    timeout_seconds: float | None = None
    pause_after: int = FAILURES_MAX
    approval: str | None = None
    approval_valid_seconds: float | None = None
    drain: bool = False
    once: bool = False
    owner: str | None = None
    """With several processes, each adds its number."""
    reload: bool = False
    """Whether a process is replaced when the user's code changes."""
    purges: bool = False
    """Whether a further process deletes old tasks every minute."""
    metrics_address: str | None = None
    max_tasks: int | None = None
    """After how many tasks a process is replaced."""
    logs_json: bool = False
    is_app: bool = False
    """Whether the handler is an App, whose failure hooks are called after its process has died."""
