"""Everything holds on PostgreSQL without the short paths too (9.17). All other tests run with them."""

import json
import sys

import pytest

from recovery.storage.transactions import SHORT_PATHS_VARIABLE
from tests.package.environments import ROOT, run
from tests.plugins.databases import VARIABLE
from tests.plugins.pg_server import URL_VARIABLE

pytestmark = pytest.mark.long_module
OFF = {SHORT_PATHS_VARIABLE: "off"}


@pytest.mark.release(part="repeats")
@pytest.mark.timeout(1200)
@pytest.mark.parametrize(
    "suites",
    [["tests/contract"], ["tests/repositories/races", "tests/repositories/random_histories/test_model.py"]],
    ids=["contract", "races"],
)
def test_the_tests_pass(postgres_server, suites):
    variables = OFF | {URL_VARIABLE: postgres_server.admin_url, VARIABLE: "postgresql"}
    options = ("-q", "--tb=short", "-p", "no:cacheprovider", "-k", "postgresql")
    run(sys.executable, "-m", "pytest", *options, *suites, cwd=ROOT, **variables)


@pytest.mark.release(part="tortures")
@pytest.mark.torture
def test_the_torture_loses_nothing():
    command = ("recovery", "torture", "--embedded", "--minutes=0.1", "--seed=1", "--json")
    report = json.loads(run(sys.executable, "-m", *command, cwd=ROOT, **OFF))
    assert min(report["kills"], report["done_by_recovery_work"]) > 0
