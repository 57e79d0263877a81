"""The contract also holds through the repositories, on an application's own engine (9.21)."""

import sys

import pytest

from tests.plugins.pg_server import URL_VARIABLE
from tests.plugins.queues import REPOSITORIES_VARIABLE
from tests.proof.environments import ROOT, run

pytestmark = pytest.mark.slow


@pytest.mark.timeout(1200)
@pytest.mark.parametrize(
    "suites",
    [
        pytest.param(sorted(ROOT.glob("tests/contract/**/test_3_*.py")), id="claims"),
        pytest.param(["tests/contract"], id="contract", marks=pytest.mark.release(part="repeats")),
    ],
)
def test_9_21_the_tests_pass(postgres_server, backend, suites):
    variables = {REPOSITORIES_VARIABLE: "1", URL_VARIABLE: postgres_server.admin_url}
    options = ("-q", "--tb=short", "-p", "no:cacheprovider", "-k", backend)
    run(sys.executable, "-m", "pytest", *options, *suites, cwd=ROOT, **variables)
