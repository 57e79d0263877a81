"""The tests notice each fault in `faults.txt`. Their own runs show that they pass without one."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.plugins.databases import BACKENDS, VARIABLE
from tests.plugins.pg_server import URL_VARIABLE

pytestmark = pytest.mark.proof
ROOT = Path(__file__).resolve().parents[2]
FOLDERS = ("tests/races", "tests/model", "tests/contract", "tests/faults")
FILES = ("tests/http/test_budgets.py",)
TEST = re.compile(r"def (test_\w+)")
SECONDS_MAX = 600


class Fault(NamedTuple):
    """One text in one file of the library, and what to write in its place."""

    name: str
    tests: str
    file: str
    old: str
    new: str


def faults():
    """Read the list. The paragraphs before the first fault explain it."""
    for paragraph in Path(__file__).with_name("faults.txt").read_text().split("\n\n")[2:]:
        title, old, new = paragraph.strip("\n").split("\n")
        yield Fault(*title.split(" | "), old[2:], new[2:])


def modules_for(expression):
    """The modules that can have tests for an expression of `-k`. Importing all takes longer than most faults do."""
    words = set(re.findall(r"\w+", expression)) - {"and", "or", *BACKENDS}
    modules = [module.relative_to(ROOT) for folder in FOLDERS for module in sorted((ROOT / folder).rglob("test_*.py"))]
    return [
        module
        for module in (*modules, *map(Path, FILES))
        if any(word in name for word in words for name in (str(module), *TEST.findall((ROOT / module).read_text())))
    ]


@pytest.mark.parametrize("fault", list(faults()), ids=lambda fault: fault.name)
def test_the_fault_is_noticed(tmp_path, postgres_server, fault):
    """In a copy of the library with the fault, at least one of the named tests fails."""
    unused = shutil.ignore_patterns("*.pyc.*", "baselines")  # The first are being written.
    for folder in ("recovery", "migrations", "benchmarks", "tests", "tools"):
        shutil.copytree(ROOT / folder, tmp_path / folder, ignore=unused)
    shutil.copy(ROOT / "pyproject.toml", tmp_path)
    changed = tmp_path / "recovery" / fault.file
    changed.write_text(changed.read_text().replace(fault.old, fault.new))
    options = ("-x", "-q", "--tb=line", "-p", "no:cacheprovider", "--disable-plugin-autoload", "-k", fault.tests)
    variables = {URL_VARIABLE: postgres_server.admin_url, VARIABLE: ",".join(BACKENDS), "PYTHONPATH": str(tmp_path)}
    ran = subprocess.run(
        [sys.executable, "-m", "pytest", *options, *modules_for(fault.tests)],
        check=False,
        cwd=tmp_path,
        env=os.environ | variables,
        capture_output=True,
        text=True,
        timeout=SECONDS_MAX,
    )
    assert (ran.returncode, " failed" in ran.stdout) == (1, True), ran.stdout[-2000:]
