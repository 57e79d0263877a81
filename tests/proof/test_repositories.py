"""The contract also holds through the repositories, on an application's own engine (9.21)."""

import sys

import pytest

from recovery.storage.transactions import SHORT_PATHS_VARIABLE
from tests.plugins.pg_server import URL_VARIABLE
from tests.plugins.queues import REPOSITORIES_VARIABLE
from tests.proof.environments import ROOT, run

pytestmark = pytest.mark.slow
ALL_SUITES = ["tests/contract", "tests/races"]


@pytest.mark.timeout(1200)
@pytest.mark.parametrize(
    ("suites", "short_paths"),
    [
        pytest.param(sorted(ROOT.glob("tests/contract/**/test_3_*.py")), "on", id="claims"),
        pytest.param(ALL_SUITES, "on", id="all", marks=pytest.mark.release(part="repeats")),
        pytest.param(ALL_SUITES, "off", id="long paths", marks=pytest.mark.release(part="repeats")),
    ],
)
def test_9_21_the_tests_pass(postgres_server, backend, suites, short_paths):
    if (backend, short_paths) == ("sqlite", "off"):
        pytest.skip("SQLite has no short paths.")
    variables = {REPOSITORIES_VARIABLE: "1", SHORT_PATHS_VARIABLE: short_paths, URL_VARIABLE: postgres_server.admin_url}
    options = ("-q", "--tb=short", "-p", "no:cacheprovider", "-k", backend)
    run(sys.executable, "-m", "pytest", *options, *suites, cwd=ROOT, **variables)
