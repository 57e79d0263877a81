"""The generated pages say what the code says."""

import pytest

from tools.reference import cli, http, python, tables


@pytest.mark.slow
@pytest.mark.parametrize("module", [cli, http, python, tables], ids=["cli", "http", "python", "tables"])
def test_the_page_is_up_to_date(module):
    assert module.PAGE.read_text() == module.page(), "Run: make reference"


@pytest.mark.slow
def test_each_database_runs_the_sql_on_the_page(backend, database_url):
    """The page is made without a server."""
    assert tables.sql(tables.claim_statements(database_url), backend) in tables.page()
