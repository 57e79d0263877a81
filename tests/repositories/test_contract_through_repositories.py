"""The contract also holds through the repositories, on an application's own engine (9.21)."""

import sys

import pytest

from recovery.storage.transactions import SHORT_PATHS_VARIABLE
from tests.package.environments import ROOT, run
from tests.plugins.pg_server import URL_VARIABLE
from tests.plugins.repositories import VARIABLE

pytestmark = [pytest.mark.slow, pytest.mark.long_module]
ALL_SUITES = ["tests/contract", "tests/repositories/races"]
CLAIMS = sorted(ROOT.glob("tests/contract/**/test_3_*.py"))
in_repeats = pytest.mark.release(part="repeats")


@pytest.mark.timeout(1200)
@pytest.mark.parametrize(
    ("backend", "suites", "way", "short_paths"),
    [
        pytest.param("sqlite", CLAIMS, "plain", "on", id="claims-sqlite"),
        pytest.param("postgresql", CLAIMS, "plain", "on", id="claims-psycopg"),
        pytest.param("postgresql", CLAIMS, "asyncpg", "on", id="claims-asyncpg"),
        pytest.param("sqlite", ALL_SUITES, "plain", "on", id="all-sqlite", marks=in_repeats),
        pytest.param("sqlite", ALL_SUITES, "psycopg", "on", id="all-aiosqlite", marks=in_repeats),
        pytest.param("postgresql", ALL_SUITES, "plain", "on", id="all-psycopg", marks=in_repeats),
        pytest.param("postgresql", ALL_SUITES, "plain", "off", id="all-psycopg-long paths", marks=in_repeats),
        pytest.param("postgresql", ALL_SUITES, "psycopg", "on", id="all-async psycopg", marks=in_repeats),
        pytest.param("postgresql", ALL_SUITES, "asyncpg", "on", id="all-asyncpg", marks=in_repeats),
    ],
    indirect=["backend"],
)
def test_9_21_the_tests_pass(postgres_server, backend, suites, way, short_paths):
    variables = {VARIABLE: way, SHORT_PATHS_VARIABLE: short_paths, URL_VARIABLE: postgres_server.admin_url}
    options = ("-q", "--tb=short", "-p", "no:cacheprovider", "-k", backend)
    run(sys.executable, "-m", "pytest", *options, *suites, cwd=ROOT, **variables)
