"""`make test` has every clause of the contract, CI has each on both databases, and every test is run."""

import json
import re
import sys

import pytest

from tests.package.environments import ROOT, run

pytestmark = pytest.mark.slow
BACKENDS = ("sqlite", "postgresql")
ONLY_ON = {
    "sqlite": "9.6 9.7 9.30 14.25",
    "postgresql": "9.18 9.22 9.23 9.31 12.7",  # SQLite has no server, no isolation levels and no locks of keys.
    None: "8.25 9.8 9.9 9.29 10.2 10.4 14.22 14.23 14.24",  # These make their own SQLite files, or need no database.
}
ELSEWHERE = {
    "1.1": "defines terms",
    "9.19": "needs web servers, and so is in the release check",
    "10.3": "takes a minute of silence, and so is in the release check",
    "16.6": "is a bound on the costs of many runs, and so is in the release check",
}


@pytest.fixture(scope="module")
def collected():
    options = ("--collect-only", "-qq", "-m", "", "-p", "tests.suite.print_tests", "-p", "no:cacheprovider")
    printed = run(sys.executable, "-m", "pytest", *options, cwd=ROOT, RECOVERY_TEST_BACKENDS=",".join(BACKENDS))
    return list(map(json.loads, re.findall(r"^TEST (.*)", printed, re.MULTILINE)))


def is_in_make_test(markers):
    return markers.keys().isdisjoint({"slow", "release"})


def test_make_test_has_every_clause_and_ci_has_it_on_both_databases(collected):
    clauses = re.findall(r"^[-|] (\d+\.\d+) ", (ROOT / "docs/reference/contract.md").read_text(), re.MULTILINE)
    single = {clause: [backend] for backend, listed in ONLY_ON.items() for clause in listed.split()}
    wanted = {(clause, backend) for clause in set(clauses) - set(ELSEWHERE) for backend in single.get(clause, BACKENDS)}
    tests = [
        (clause.replace("_", "."), backend, markers)
        for name, backend, markers in collected
        for clause in re.findall(r"\d+_\d+", re.search(r"::test((?:_\d+_\d+(?:_and)?)*)", name)[1])
    ]
    tested = {(clause, backend) for clause, backend, markers in tests if "release" not in markers}
    in_make_test = {clause for clause, _, markers in tests if is_in_make_test(markers)}
    assert sorted({clause for clause, _ in wanted} - in_make_test) == []
    assert len(clauses) > 200
    assert sorted(wanted - tested, key=str) == []


def test_make_test_has_every_race(collected):
    """Only their hundred rounds are left to the release check."""
    races = [(name.partition("[")[0], backend, markers) for name, backend, markers in collected if "/races/" in name]
    assert {race[:2] for race in races} == {race[:2] for race in races if is_in_make_test(race[2])}


def test_a_target_runs_each_test(collected):
    parts = re.search(r"^PARTS := (.*)", (ROOT / "Makefile").read_text(), re.MULTILINE)[1].split()
    assert {markers["release"] for *_, markers in collected if "release" in markers} == set(parts)
    assert {markers.get("release") for *_, markers in collected if "torture" in markers} == {"tortures"}
