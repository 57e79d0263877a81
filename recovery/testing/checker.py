"""Checks that a test run kept the queue's guarantees, by comparing its recorded operations with the final tables."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from types import MappingProxyType
from typing import Final

from recovery.testing import rules, waiting_rules
from recovery.testing.evidence import FINISHING, GIVING_UP, MAX_HOPS, Evidence, Violation
from recovery.testing.history import UNKNOWN, Operation
from recovery.testing.tables import Place, find_damage, read_queue, read_receiver

RULES: Final[Mapping[str, rules.Rule]] = MappingProxyType(
    {rule.__name__.replace("_", " "): rule for rule in (*rules.ALL, *waiting_rules.ALL)}
)
"""All rules, keyed by the name that appears in their violations. Each rule's docstring states what it checks."""


@dataclass(frozen=True, slots=True)
class Resolved:
    """Counts what became of queue operations whose outcome a test never saw, such as a send cut short by a crash.

    According to the database, `done` of them took effect and `not_done` did not.
    """

    done: int
    not_done: int


@dataclass(frozen=True, slots=True)
class Verdict:
    """The result of checking a test run against the queue's guarantees.

    - `violations`: the rules that were broken.
    - `resolved`: of the queue operations whose outcome the test never saw, how many took effect and how many did not.
    - `not_run`: the checks that were skipped.
    - `evidence`: the recorded operations and table rows that were checked.
    """

    violations: tuple[Violation, ...]
    resolved: Resolved
    not_run: tuple[str, ...]
    evidence: Evidence


def judge(evidence: Evidence) -> list[Violation]:
    """Apply all of the checker's rules to a recorded test run, and return the violations."""
    return [Violation(name, *finding) for name, rule in RULES.items() for finding in rule(evidence)]


def check(
    operations: Sequence[Operation],
    queue: Place,
    receiver: Place,
    *,
    own_effects: str | None = None,
    max_hops: int = MAX_HOPS,
    drained: bool = False,
) -> Verdict:
    """Compare the recorded operations of a test run with the tables of the queue and the receiver.

    If the receiver writes one row per processed reply to its own table, pass the table's name as `own_effects`. That
    table needs a `reply_id` column. Pass `drained=True` if the processes ran until nothing was left to do.

    Raises SQLAlchemy's errors if a table cannot be read.
    """
    evidence = Evidence(operations, read_queue(queue), read_receiver(receiver, own_effects), max_hops, drained)
    damage = [find_damage(url) for url in {queue.url, receiver.url}]
    violations = judge(evidence)
    violations += [Violation("database is whole", "database", line) for lines in damage for line in lines or ()]
    unknown = evidence.named("receive", "cancel", "answer", "accept", *FINISHING, *GIVING_UP, events=(UNKNOWN,))
    stored = Counter(map(evidence.is_stored, unknown))
    not_run = ("the integrity of PostgreSQL's files (use pg_amcheck)",) if None in damage else ()
    return Verdict(tuple(violations), Resolved(stored[True], stored[False]), not_run, evidence)
