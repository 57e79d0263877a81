"""No setting of the server changes an answer (9.18): the contract, on a server that is set up unlike ours."""

import contextlib
import sys

import pytest
from psycopg import sql

from tests.package.environments import ROOT, run
from tests.plugins.databases import VARIABLE, only_postgresql
from tests.plugins.pg_server import URL_VARIABLE, start_server

pytestmark = [pytest.mark.release(part="repeats"), pytest.mark.timeout(1200), only_postgresql, pytest.mark.long_module]
SETTINGS = {
    "array_nulls": "off",
    "backslash_quote": "off",
    "bytea_output": "escape",
    "client_min_messages": "error",
    "DateStyle": "German, DMY",
    "default_transaction_deferrable": "on",
    "default_transaction_isolation": "serializable",
    "enable_indexonlyscan": "off",
    "enable_sort": "off",
    "extra_float_digits": "-3",
    "IntervalStyle": "sql_standard",
    "jit": "off",  # With a plan type switched off, each statement would look expensive enough to compile.
    "quote_all_identifiers": "on",
    "standard_conforming_strings": "off",
    "synchronous_commit": "off",
    "TimeZone": "Pacific/Chatham",
    "transform_null_equals": "on",
}


@pytest.mark.usefixtures("backend")
def test_9_18_the_contract_holds():
    with contextlib.closing(start_server()) as server:
        for name, value in SETTINGS.items():
            server.administer(sql.SQL("ALTER SYSTEM SET {} = {}").format(sql.Identifier(name), value))
        server.restart()
        variables = {URL_VARIABLE: server.admin_url, VARIABLE: "postgresql"}
        options = ("-q", "--tb=short", "-p", "no:cacheprovider", "-p", "tests.backends.postgresql.read_committed")
        run(sys.executable, "-m", "pytest", *options, "-k", "postgresql", "tests/contract", cwd=ROOT, **variables)
