"""A program loads only the parts of the package that it uses."""

import subprocess
import sys

import pytest

from tests.plugins.databases import only_sqlite

STATUS = """
import sys, recovery
print(*sys.modules, sep=",")
from recovery.cli.app import app
app(["status", "--url", sys.argv[1]], standalone_mode=False)
print(*sys.modules, sep=",")
"""


@pytest.mark.slow
@only_sqlite
def test_an_import_and_status_leave_out_what_they_do_not_need(database_url):
    lines = subprocess.check_output([sys.executable, "-c", STATUS, database_url], text=True).splitlines()
    after_import, after_status = lines[0].split(","), lines[-1].split(",")
    assert "recovery.operations.attention" in set(after_status) - set(after_import)
    assert not {"pydantic", "cryptography"} & set(after_import)
    unused = ("agents", "http", "worker", "remote", "storage.backends.postgresql.backend")
    assert [name for name in after_status if name.startswith(tuple(f"recovery.{part}" for part in unused))] == []
