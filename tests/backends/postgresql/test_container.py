"""The tests of the contract on a PostgreSQL server in a container.

RECOVERY_POSTGRES_IMAGE names the image. Set TESTCONTAINERS_RYUK_DISABLED=true where no other image can be pulled.
"""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest
from testcontainers.community.postgres import PostgresContainer

from tests.plugins.databases import VARIABLE
from tests.plugins.pg_server import URL_VARIABLE

pytestmark = [pytest.mark.release(part="repeats"), pytest.mark.timeout(2400), pytest.mark.long_module]
ROOT = Path(__file__).resolve().parents[3]
IMAGE = os.environ.get("RECOVERY_POSTGRES_IMAGE", "postgres:17")


def test_the_contract_holds_in_a_container():
    """All tests that run on PostgreSQL pass there too."""
    # The server is deleted afterwards, so it need not wait for the disk.
    with PostgresContainer(IMAGE).with_command("postgres -c fsync=off -c full_page_writes=off") as container:
        variables = {URL_VARIABLE: container.get_connection_url(driver=None), VARIABLE: "postgresql"}
        ran = subprocess.run(
            [sys.executable, "-m", "pytest", "-q", "--tb=short", "tests/contract", "tests/repositories/races"],
            cwd=ROOT,
            env={**os.environ, **variables},
            check=False,
            capture_output=True,
            text=True,
        )
    assert ran.returncode == 0, ran.stdout[-5000:]
