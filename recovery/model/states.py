"""Task and reply states (section 3 of the contract), and the built-in reasons for state changes."""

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
"""The state of a reply that is stored but never delivered, because the sender asked for no reply."""
DROPPED: Final = "dropped"
"""The state of a notice that was not delivered because its question had already ended."""

TASK_ACTIVE: Final = (PENDING, RUNNING)
TASK_PARKED: Final = (SUSPENDED, ASKED, BLOCKED)
"""The open states in which a task cannot be claimed, because it waits for calls, an answer, a key or an event."""
TASK_OPEN: Final = TASK_ACTIVE + TASK_PARKED
TASK_ENDED: Final = (DONE, FAILED, CANCELLED, EXPIRED, HOP_LIMIT)
TASK_BAD_ENDS: Final = (FAILED, EXPIRED, HOP_LIMIT)
"""The final states that count as failures. `cancelled` is not one, because it is deliberate."""
RETRYING: Final = "retrying"
"""A pseudo-state for filtering task lists. It matches tasks that are pending after a failed attempt."""
OUTCOME_UNKNOWN: Final = "outcome_unknown"
"""A pseudo-state for filtering task lists. It matches unsettled calls that may have taken effect (clause 11.36)."""
OPEN: Final = "open"
"""A pseudo-state for filtering task lists. It matches any state in `TASK_OPEN`."""
TASK_STATES: Final = TASK_OPEN + TASK_ENDED
REPLY_STATES: Final = (PENDING, SENDING, SENT, DEAD)

# These reasons are included in replies, whose content must stay stable. Do not reword them.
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
WORKER_LACKS: Final = "the worker has no"
"""How the reason begins if a worker leaves a task to others, because its code does not know a part of it."""
WORKER_STOPPED: Final = "its worker was stopped"
NOT_STARTED: Final = "its worker could not start it yet"
RESUMED: Final = "resumed"
RESTORED: Final = "the database was restored"
PAYLOAD_UNREADABLE: Final = "payload cannot be read"
DELIVERY_LEASE_EXPIRED: Final = "delivery lease expired; outcome unknown"
