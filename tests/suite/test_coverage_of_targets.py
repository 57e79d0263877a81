"""What `make test`, `.ci/run` and `make release-check` each promise to run, and that together they run every case."""

import json
import re
import sys
from typing import NamedTuple

import pytest

from tests.package.environments import ROOT, run

pytestmark = pytest.mark.slow
BACKENDS = ("sqlite", "postgresql")
ONLY_ON = {
    "sqlite": "9.6 9.7 9.30 14.25",
    "postgresql": "9.18 9.22 9.23 9.31 12.7",  # SQLite has no server, no isolation levels and no locks of keys.
    # These make their own SQLite files, or need no database.
    None: "8.25 9.8 9.9 9.29 10.2 10.4 14.22 14.23 14.24 14.26",
}
ELSEWHERE = {
    "1.1": "defines terms",
    "9.19": "needs web servers, and so is in the release check",
    "10.3": "takes a minute of silence, and so is in the release check",
    "16.6": "is a bound on the costs of many runs, and so is in the release check",
}
CI = ("test", "test-slow")


class Case(NamedTuple):
    name: str
    target: str
    backend: str | None
    way: str | None
    markers: list[str]

    @property
    def module(self):
        return self.name.partition("::")[0]

    @property
    def function(self):
        return self.name.partition("[")[0]

    @property
    def clauses(self):
        numbers = re.search(r"::test((?:_\d+_\d+(?:_and)?)*)", self.name)[1]
        return [clause.replace("_", ".") for clause in re.findall(r"\d+_\d+", numbers)]

    @property
    def is_quick(self):
        return {"slow", "release"}.isdisjoint(self.markers) and not self.is_in("agents")

    def is_in(self, *folders):
        return self.name.startswith(tuple(f"tests/{folder}/" for folder in folders))


def collect(*arguments):
    options = ("--collect-only", "-qq", "-p", "tests.suite.print_tests", "-p", "no:cacheprovider")
    command = (sys.executable, "-m", "pytest", *options, *arguments)
    printed = run(*command, cwd=ROOT, RECOVERY_TEST_BACKENDS=",".join(BACKENDS))
    return [Case(*json.loads(line)) for line in re.findall(r"^CASE (.*)", printed, re.MULTILINE)]


@pytest.fixture(scope="module")
def cases():
    return collect("-m", "")


def missed(cases, targets, trait):
    """Return the values of a trait that some of these cases have, but none that these targets run."""
    reached = {trait(case) for case in cases if case.target in targets}
    return sorted({trait(case) for case in cases} - reached, key=str)


def test_the_three_commands_run_every_case(cases):
    stages = re.findall(r"^stage (test|test-slow)$", (ROOT / ".ci/run").read_text(), re.MULTILINE)
    assert tuple(stages) == CI
    commands = run("make", "--dry-run", *stages, "release-check", cwd=ROOT, MAKEFLAGS="")
    targets = re.findall(r"^[^@].*/pytest .*--target (\S+)(?!.*>/dev/null)", commands, re.MULTILINE)
    assert {case.target for case in cases} == set(targets)
    assert {case.target for case in cases if "torture" in case.markers} == {"release-check-tortures"}
    assert {case.target for case in cases if "alone" in case.markers} == {"test-slow"}


def test_a_target_selects_the_same_cases_whatever_else_is_collected(cases):
    module = "tests/worker/test_chunks.py"
    unmarked = [case for case in cases if case.module == module and "release" not in case.markers]
    function = next(case.function for case in unmarked if case.target == "test" and case.way)
    of_function = [case for case in unmarked if case.function == function]
    assert sorted(collect(module), key=str) == sorted(unmarked, key=str)
    assert collect("--target=test", function) == [case for case in of_function if case.target == "test"]
    assert {case.target for case in of_function} > {"test"}


def test_make_test_has_every_clause_of_the_core_and_ci_has_each_on_both_databases(cases):
    clauses = re.findall(r"^[-|] (\d+\.\d+) ", (ROOT / "docs/reference/contract.md").read_text(), re.MULTILINE)
    single = {clause: [backend] for backend, listed in ONLY_ON.items() for clause in listed.split()}
    wanted = {(clause, backend) for clause in set(clauses) - set(ELSEWHERE) for backend in single.get(clause, BACKENDS)}
    in_ci = {(clause, case.backend) for case in cases if case.target in CI for clause in case.clauses}
    in_make_test = {clause for case in cases if case.target == "test" for clause in case.clauses}
    of_agents = {clause for case in cases if case.is_in("agents") for clause in case.clauses}
    assert len(clauses) > 200
    assert sorted({clause for clause, _ in wanted} - of_agents - in_make_test) == []
    assert sorted(wanted - in_ci, key=str) == []


def test_make_test_has_every_race_and_the_contract_on_both_databases(cases):
    """Only the hundred rounds of a race are left to the release check."""
    races = [case for case in cases if case.is_in("repositories/races")]
    quick = [case for case in cases if case.is_quick and case.is_in("contract", "migrations")]
    assert missed(races + quick, ["test"], lambda case: (case.function, case.backend)) == []


def test_make_test_has_each_quick_function_and_each_database_and_way_of_its_module(cases):
    quick = [case for case in cases if case.is_quick]
    assert missed(quick, ["test"], lambda case: case.function) == []
    assert missed(quick, ["test"], lambda case: (case.module, case.backend)) == []
    assert missed(quick, ["test"], lambda case: (case.module, case.way)) == []


def test_ci_leaves_out_only_repeats_on_another_database_or_in_another_way(cases):
    unmarked = [case for case in cases if "release" not in case.markers]
    folders = ("backends", "contract", "migrations", "privacy", "repositories")
    sessions = [case for case in unmarked if case.is_in("storage", "worker/sessions")]
    assert missed([case for case in unmarked if case.is_in(*folders)], CI, lambda case: case.name) == []
    assert missed(sessions, CI, lambda case: (case.function, case.backend)) == []
    assert missed(unmarked, CI, without_database_and_way) == []


def without_database_and_way(case):
    """Return a case's name without these two parameters, and without the numbers that pytest adds to some names."""
    parameters = case.name.removeprefix(case.function).strip("[]").split("-")
    return case.function, *(re.sub(r"\d+$", "", part) for part in parameters if part not in (case.backend, case.way))
