"""The service keeps to its own description, whatever is sent to it."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from recovery import Queue
from tests.plugins.commands import on_sqlite
from tests.plugins.service import Api

pytestmark = pytest.mark.release(part="web")
EXCLUDED = "positive_data_acceptance"
"""A schema cannot say that a task has no deadline beside expires_in, or that a name has 128 bytes."""
REPEATABLE = ["--generation-deterministic", "--workers", "1"]
"""The same requests in each run. With several threads, Python 3.11 can fail in ast.parse (python/cpython#106905)."""


@on_sqlite
@pytest.mark.timeout(900)  # It takes minutes even on a quiet machine.
def test_generated_requests(command, tmp_path):
    """Thousands of valid and invalid requests: no internal error, no invalid one is accepted, and answers fit."""
    with Queue.open(command.url) as queue:
        token = queue.create_token("shop", sends_to=["default"], works_on=["default"], operates=True)
    api = Api(command)
    description = api.call("GET", "/openapi.json")[1]
    for methods in description["paths"].values():
        for operation in methods.values():
            # Requests that wait would take hours.
            operation["parameters"] = [one for one in operation["parameters"] if one["name"] != "wait"]
    (tmp_path / "openapi.json").write_text(json.dumps(description))
    program = Path(sys.executable).with_name("schemathesis")
    ran = subprocess.run(
        [program, "run", "openapi.json", "--url", api.url, "--header", f"Authorization: Bearer {token}",
         "--exclude-checks", EXCLUDED, "--max-examples", "50", "--continue-on-failure", *REPEATABLE],
        cwd=tmp_path, capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert ran.returncode == 0, ran.stdout[-20_000:]
