"""The states of a task and of a reply (section 3 of the contract), and the reasons that the library itself gives."""

from __future__ import annotations

from typing import Final

PENDING: Final = "pending"
RUNNING: Final = "running"
SUSPENDED: Final = "suspended"
ASKED: Final = "asked"
BLOCKED: Final = "blocked"
DONE: Final = "done"
FAILED: Final = "failed"
CANCELLED: Final = "cancelled"
EXPIRED: Final = "expired"
HOP_LIMIT: Final = "hop_limit"

SENDING: Final = "sending"
SENT: Final = "sent"
DEAD: Final = "dead"
KEPT: Final = "kept"
"""The result of a task whose sender wants no reply."""
DROPPED: Final = "dropped"
"""A notice whose question ended before it was delivered."""

TASK_ACTIVE: Final = (PENDING, RUNNING)
TASK_PARKED: Final = (SUSPENDED, ASKED, BLOCKED)
"""Open, and never claimed: such a task waits for its calls, for an answer, or for its key or event."""
TASK_OPEN: Final = TASK_ACTIVE + TASK_PARKED
TASK_ENDED: Final = (DONE, FAILED, CANCELLED, EXPIRED, HOP_LIMIT)
TASK_BAD_ENDS: Final = (FAILED, EXPIRED, HOP_LIMIT)
"""The ends that nobody has asked for."""
RETRYING: Final = "retrying"
"""Not stored, but a state to list by: pending after an attempt that has failed."""
OPEN: Final = "open"
"""Another one to list by: any of `TASK_OPEN`."""
TASK_STATES: Final = TASK_OPEN + TASK_ENDED
REPLY_STATES: Final = (PENDING, SENDING, SENT, DEAD)

# Reasons are part of the reply, which never changes: so they never change either.
DEADLINE_REACHED: Final = "deadline reached"
HOPS_REACHED: Final = "hop budget reached"
CHAIN_REACHED: Final = "chain budget reached"
ATTEMPTS_EXHAUSTED: Final = "attempts exhausted"
CANCELLED_BY_SCHEDULER: Final = "cancelled by scheduler"
CALLER_ENDED: Final = "its caller has ended"
SKIPPED_FOR: Final = "skipped for the blocked task "
SKIPPED_FOR_OPEN: Final = "skipped for the open task "
REPLACED_BY: Final = "replaced by task "
LEASE_EXPIRED: Final = "lease expired"
RELEASED: Final = "released"
WORKER_STOPPED: Final = "its worker was stopped"
RESUMED: Final = "resumed"
RESTORED: Final = "the database was restored"
PAYLOAD_UNREADABLE: Final = "payload cannot be read"
DELIVERY_LEASE_EXPIRED: Final = "delivery lease expired; outcome unknown"
