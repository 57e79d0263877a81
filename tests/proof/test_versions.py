"""The contract holds on the oldest and on the newest versions that the project supports."""

import tomllib

import pytest

from benchmarks import conda
from benchmarks.postgres import PROGRAMS_VARIABLE
from tests.plugins.pg_server import URL_VARIABLE
from tests.proof.environments import ROOT, new_environment, run

pytestmark = pytest.mark.proof
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
REQUIRED = [*PROJECT["dependencies"], *PROJECT["optional-dependencies"]["postgres"]]
LOWER_BOUNDS = [requirement.replace(">=", "==") for requirement in REQUIRED]
SUITES = (
    "tests/contract",
    "tests/races",
    "tests/upgrade",
    "tests/application/test_joining.py",
    "tests/command/test_database.py",
)


@pytest.mark.parametrize(
    ("python", "postgresql", "pins"), [("3.11", "14", LOWER_BOUNDS), ("3.14", "18", [])], ids=["oldest", "newest"]
)
def test_the_contract_holds(tmp_path, python, postgresql, pins):
    """Python and PostgreSQL are conda-forge's. The libraries are at their lower bounds, or at their latest releases."""
    packages = ("--editable", f"{ROOT}[all]", "pytest", "hypothesis", "asyncpg", *pins)
    programs = new_environment(tmp_path / "venv", conda.programs("python", python) / "python", *packages)
    server = {PROGRAMS_VARIABLE: str(conda.programs("postgresql", postgresql)), URL_VARIABLE: ""}
    run(programs / "pytest", "-q", "--tb=short", "-p", "no:cacheprovider", *SUITES, cwd=ROOT, **server)
