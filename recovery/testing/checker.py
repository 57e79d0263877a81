"""Checks a test run against the contract, by comparing the results that processes received with the final tables."""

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
    """The number of operations with an unknown outcome that turned out to be stored, and the number that did not."""

    done: int
    not_done: int


@dataclass(frozen=True, slots=True)
class Verdict:
    """The result of `check`: the violations, how unknown outcomes turned out, the skipped checks, and the evidence."""

    violations: tuple[Violation, ...]
    resolved: Resolved
    not_run: tuple[str, ...]
    evidence: Evidence


def judge(evidence: Evidence) -> list[Violation]:
    """Return the violations of all rules."""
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
    """Read the tables of the queue and the receiver, and compare them with the histories of all actors.

    `own_effects` names a table in the receiver's database that has a column `reply_id` and one row per effect. Pass
    `drained=True` if the actors ran until nothing was left to do. Raises SQLAlchemy's errors if a table cannot be read.
    """
    evidence = Evidence(operations, read_queue(queue), read_receiver(receiver, own_effects), max_hops, drained)
    damage = [find_damage(url) for url in {queue.url, receiver.url}]
    violations = judge(evidence)
    violations += [Violation("database is whole", "database", line) for lines in damage for line in lines or ()]
    unknown = evidence.named("receive", "cancel", "answer", "accept", *FINISHING, *GIVING_UP, events=(UNKNOWN,))
    stored = Counter(map(evidence.is_stored, unknown))
    not_run = ("the integrity of PostgreSQL's files (use pg_amcheck)",) if None in damage else ()
    return Verdict(tuple(violations), Resolved(stored[True], stored[False]), not_run, evidence)
