"""The contract holds on the oldest and on the newest versions that the project supports."""

import tomllib

import pytest

from benchmarks import conda
from benchmarks.postgres import PROGRAMS_VARIABLE
from tests.plugins.pg_server import URL_VARIABLE
from tests.proof.environments import ROOT, new_environment, run

pytestmark = pytest.mark.proof
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
EXTRAS = PROJECT["optional-dependencies"]
CORE = ("tests/contract", "tests/upgrade/test_released.py", "tests/command/test_database.py")
ASYNC_ENGINES = ("tests/application/test_joining.py",)
COMBINATIONS = {
    "oldest": ("3.11", "14", "postgres,sqlite,http,mcp", PROJECT["dependencies"] + EXTRAS["postgres"], CORE),
    "oldest-async": ("3.11", "14", "all", EXTRAS["async"], ASYNC_ENGINES),
    "newest": ("3.14", "18", "all", [], (*CORE, *ASYNC_ENGINES, "tests/worker")),
}


@pytest.mark.parametrize(
    ("python", "postgresql", "extras", "lowest", "suites"), COMBINATIONS.values(), ids=COMBINATIONS
)
def test_the_contract_holds(tmp_path, python, postgresql, extras, lowest, suites):
    """Python and PostgreSQL are conda-forge's. The libraries are at their lower bounds, or at their latest releases."""
    pins = [requirement.replace(">=", "==") for requirement in lowest]
    packages = ("--editable", f"{ROOT}[{extras}]", "pytest", "hypothesis", "asyncpg", "opentelemetry-sdk", *pins)
    programs = new_environment(tmp_path / "venv", conda.programs("python", python) / "python", *packages)
    server = {PROGRAMS_VARIABLE: str(conda.programs("postgresql", postgresql)), URL_VARIABLE: ""}
    run(programs / "pytest", "-q", "--tb=short", "-p", "no:cacheprovider", *suites, cwd=ROOT, **server)
