"""What people install: the dependencies, and the targets of `make`."""

import re
import subprocess
import tomllib
from importlib.metadata import packages_distributions
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]


def run(*command, **options):
    """Run a program, and return what it prints."""
    ran = subprocess.run(list(map(str, command)), check=False, capture_output=True, text=True, timeout=120, **options)
    assert ran.returncode == 0, ran.stdout + ran.stderr
    return ran.stdout


@pytest.mark.slow
def test_what_is_imported_is_installed_and_nothing_else():
    """The dependencies and the extras are the packages that the library imports."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    extras = project["optional-dependencies"]
    names = [
        *project["dependencies"],
        *(name for extra, names in extras.items() if extra not in ("all", "bench") for name in names),
    ]
    required = {re.split(r"[^\w-]", name)[0].replace("-", "_") for name in names} - {"recovery"}
    code = "\n".join(file.read_text() for file in (ROOT / "recovery").rglob("*.py"))
    installed = packages_distributions()
    imported = set(re.findall(r"^ *(?:from|import) (\w+)", code, re.MULTILINE)) & installed.keys() - {"recovery"}
    imported.discard("pytest")  # Only pytest itself loads the fixtures.
    imported.discard("flask")  # Only a Flask application asks for a blueprint.
    imported.discard("typing_extensions")  # It comes with pydantic, and is used only for that.
    imported.discard("pydantic_core")  # So does this.
    imported.discard("markupsafe")  # It comes with Jinja2, whose API it is part of.
    packages = [{package.lower().replace("-", "_") for package in installed[name]} & required for name in imported]
    assert all(packages), imported
    # SQLAlchemy, zoneinfo and urllib3 import these.
    assert set().union(*packages) | {"aiosqlite", "tzdata", "idna"} == required


def test_make_lists_its_targets():
    """`make` alone says what there is."""
    text = run("make", cwd=ROOT)
    assert [name for name in ("setup", "demo", "test", "check") if f"make {name} " not in text] == []
