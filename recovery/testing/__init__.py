"""Tools for tests of programs that use the queue.

`run_claimable` runs your handlers, and `run_request` a whole request with its calls and answers.
`recovery.testing.fixtures` gives pytest a queue for that, and `redirect` lets the application's own queue work on the
database of a test.

`check` compares what your processes were told with what the tables say. `recovery.testing.recording` has a queue and a
receiver that write the histories for it.
"""

from recovery.testing.checker import RULES, Verdict, check
from recovery.testing.evidence import Evidence, Violation
from recovery.testing.history import DamagedHistory, History, Operation, in_folder, read_histories
from recovery.testing.redirecting import redirect, redirect_async
from recovery.testing.running import make_claim, run_claimable, run_claimable_async, run_request, sent, temporary_queue
from recovery.testing.tables import Place

__all__ = [
    "RULES",
    "DamagedHistory",
    "Evidence",
    "History",
    "Operation",
    "Place",
    "Verdict",
    "Violation",
    "check",
    "in_folder",
    "make_claim",
    "read_histories",
    "redirect",
    "redirect_async",
    "run_claimable",
    "run_claimable_async",
    "run_request",
    "sent",
    "temporary_queue",
]
