"""Which tests `make test` runs: those that get the marker `quick` here. `make proof` runs all others.

A test is quick unless it is marked `slow` or `proof`. Outside `tests/contract`, a test for both databases is quick only
on SQLite. If that leaves a clause of the contract without a test on a database, its first one there is quick after all.
"""

from __future__ import annotations

import re
from collections import defaultdict
from pathlib import Path

import pytest

from tests.plugins.databases import backend_of

CONTRACT = Path(__file__).resolve().parents[1] / "contract"
CLAUSES = re.compile(r"test((?:_\d+_\d+(?:_and)?)*)")


@pytest.hookimpl(tryfirst=True)  # Before `-m` selects.
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    candidates = [item for item in items if not item.get_closest_marker("proof")]
    on_sqlite = {item.function for item in candidates if backend_of(item) == "sqlite"}
    usual = [item for item in candidates if not item.get_closest_marker("slow")]
    quick = {
        item
        for item in usual
        if item.path.is_relative_to(CONTRACT) or backend_of(item) != "postgresql" or item.function not in on_sqlite
    }
    tests_of_clauses = defaultdict(list)
    for item in [*usual, *candidates]:
        for clause in re.findall(r"\d+_\d+", CLAUSES.match(item.name)[1]):
            tests_of_clauses[clause, backend_of(item)].append(item)
    for tests in tests_of_clauses.values():
        if quick.isdisjoint(tests):
            quick.add(tests[0])
    for item in quick:
        item.add_marker("quick")
