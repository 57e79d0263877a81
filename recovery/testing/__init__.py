"""Tools for tests of programs that use the queue.

`check` compares what your processes were told with what the tables say. `recovery.testing.recording` has a queue and a
receiver that write the histories for it.
"""

from recovery.testing.checker import RULES, Verdict, check
from recovery.testing.evidence import Evidence, Violation
from recovery.testing.history import DamagedHistory, History, Operation, in_folder, read_histories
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
    "read_histories",
]
