"""Decides which target of the Makefile runs each case. `--target` selects the cases of one, or of several.

A *case* is a test function with one set of parameters. Each has exactly one target, which depends only on the cases of
its own module. "What runs when" in CONTRIBUTING.md has the rules as a table.
"""

import hashlib
import re
from pathlib import Path

import pytest

from tests.plugins.databases import backend_of, backends_wanted
from tests.plugins.ways import WAYS

TESTS = Path(__file__).resolve().parents[1]
QUICK = "test"
SLOW = "test-slow"
REST = "release-check-cases"
TARGET = pytest.StashKey[str]()

NEVER_QUICK = ("agents",)
QUICK_WITH_EVERY_CASE = ("migrations", "repositories/races")
QUICK_ON_EACH_DATABASE = ("contract",)
CI_WITH_EVERY_CASE = ("backends", "contract", "migrations", "privacy", "repositories")
CI_ON_EACH_DATABASE = ("storage", "worker/sessions")


def pytest_addoption(parser):
    parser.addoption(
        "--target",
        action="append",
        help="run only the cases of this make target, such as test or test-slow; can be repeated",
    )


def pytest_ignore_collect(collection_path, config):
    """Save `make test` the imports of the folders in which it runs nothing."""
    if config.getoption("target") == [QUICK] and is_in(collection_path, NEVER_QUICK):
        return True
    return None


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector):
    """Assign the targets here, where all cases are known, whatever the command line goes on to select."""
    report = yield
    if isinstance(collector, pytest.Module | pytest.Class):
        cases = [node for node in report.result if isinstance(node, pytest.Item)]
        for case, target in targets_of(cases, collector.path).items():
            case.stash[TARGET] = target
    return report


def pytest_collection_modifyitems(config, items):
    if targets := config.getoption("target"):
        config.hook.pytest_deselected(items=[item for item in items if item.stash[TARGET] not in targets])
        items[:] = [item for item in items if item.stash[TARGET] in targets]


def pytest_unconfigure(config):
    """Say what `make test` has left out. This hook prints after pytest's own summary."""
    terminal = config.pluginmanager.get_plugin("terminalreporter")
    if terminal is not None and config.getoption("target") == [QUICK]:
        terminal.write_line("Left out: slow tests, agents and most parameters. `make proof` runs them.")


def targets_of(cases, path):
    """Return the target of each case of one module, or of one class."""
    targets = dict.fromkeys(cases, REST)
    unmarked = []
    for case in cases:
        if marker := case.get_closest_marker("release"):
            targets[case] = f"release-check-{marker.kwargs['part']}"
        elif backend_of(case) in (None, *backends_wanted()):
            unmarked.append(case)
    unmarked.sort(key=hash_of_name)
    quick = choose_quick(unmarked, path)
    in_ci = choose_for_ci(unmarked, path, quick)
    return targets | dict.fromkeys(in_ci, SLOW) | dict.fromkeys(quick, QUICK)


def choose_quick(cases, path):
    """Return the cases that `make test` runs."""
    if is_in(path, NEVER_QUICK):
        return []
    cases = [case for case in cases if not case.get_closest_marker("slow")]
    if is_in(path, QUICK_WITH_EVERY_CASE):
        return cases
    if is_in(path, QUICK_ON_EACH_DATABASE):
        return one_of_each(cases, [function_and_database, way_of])
    return one_of_each(cases, [function_of, backend_of, way_of])


def choose_for_ci(cases, path, quick):
    """Return the cases that `.ci/run` runs, which include those of `make test`."""
    if is_in(path, CI_WITH_EVERY_CASE):
        return cases
    chosen = quick + [case for case in cases if case.get_closest_marker("every_case")]
    if is_in(path, CI_ON_EACH_DATABASE):
        return one_of_each(cases, [variant_and_database, way_of], chosen)
    return one_of_each(cases, [variant_of, clause_and_database, way_of], chosen)


def one_of_each(cases, traits, chosen=()):
    """Return `chosen`, and the first further case for each value of a trait that no chosen case has."""
    chosen = list(chosen)
    for trait in traits:
        values = {trait(case) for case in chosen}
        for case in cases:
            if trait(case) not in values:
                values.add(trait(case))
                chosen.append(case)
    return chosen


def function_of(case):
    return case.originalname


def function_and_database(case):
    return function_of(case), backend_of(case)


def clause_and_database(case):
    """Return the clauses that a test's name begins with, such as `test_4_12`, and its database."""
    return re.match(r"test(_\d+|_and)*", function_of(case))[0], backend_of(case)


def variant_of(case):
    """Return what a case has in common with those that repeat it on another database, or in another way."""
    parameters = dict(parameters_of(case))
    if parameters.get("backend") == backend_of(case):  # They differ in a move from one database to the other.
        parameters.pop("backend", None)
    if way_of(case):
        del parameters["way"]
    return function_of(case), *map(id, parameters.values())  # Not every value can be hashed.


def variant_and_database(case):
    return variant_of(case), backend_of(case)


def way_of(case):
    """Return how a worker runs the case's function. Some tests have a parameter `way` with another meaning."""
    way = parameters_of(case).get("way")
    return way if way in WAYS else None


def parameters_of(case):
    return case.callspec.params if hasattr(case, "callspec") else {}


def hash_of_name(case):
    return hashlib.sha256(case.nodeid.encode()).digest()


def is_in(path, folders):
    return any(path.is_relative_to(TESTS / folder) for folder in folders)
