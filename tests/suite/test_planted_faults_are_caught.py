"""The tests that `.ci/run` runs notice each fault in `faults.txt`."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from functools import cache
from pathlib import Path

import pytest

from tests.plugins.databases import BACKENDS, VARIABLE
from tests.plugins.pg_server import URL_VARIABLE
from tests.suite.planted_faults import faults

pytestmark = [pytest.mark.release(part="faults"), pytest.mark.timeout(900), pytest.mark.long_module]
ROOT = Path(__file__).resolve().parents[2]
FOLDERS = ("tests/repositories", "tests/contract", "tests/end_to_end", "tests/storage", "tests/backends")
WORKER_FOLDERS = ("tests/worker", "tests/app/functions")
FILES = ("tests/http/test_budgets.py",)
TARGETS_OF_CI = ("--target=test", "--target=test-slow")
TEST = re.compile(r"def (test_\w+)")
FAILED = re.compile(r"^FAILED (\S+::\w+(?:\[.*?\](?= - |$))?)", re.MULTILINE)


def modules_for(fault):
    """The modules that can have the tests that a fault names. Importing all takes longer than most faults do."""
    words = set(re.findall(r"\w+", fault.tests)) - {"and", "or", *BACKENDS}
    # For other faults, a word such as 4_1 would select many slow tests of the worker.
    folders = (*FOLDERS, *WORKER_FOLDERS) if fault.file.startswith(("worker/", "app/")) else FOLDERS
    modules = [module.relative_to(ROOT) for folder in folders for module in sorted((ROOT / folder).rglob("test_*.py"))]
    return [
        module
        for module in (*modules, *map(Path, FILES))
        if any(word in name for word in words for name in (str(module), *TEST.findall((ROOT / module).read_text())))
    ]


def failures(copy, server, *arguments):
    """Run tests in a copy of the project until one fails, and return its id. An error in a fixture does not count."""
    options = ("-x", "-q", "--tb=line", "-rf", "-p", "no:cacheprovider", "--disable-plugin-autoload", "-p", "timeout")
    options += ("-p", "no:unraisableexception")  # A test that fails may leak a connection, which would crash pytest.
    variables = {URL_VARIABLE: server.admin_url, VARIABLE: ",".join(BACKENDS), "PYTHONPATH": str(copy)}
    ran = subprocess.run(
        [sys.executable, "-m", "pytest", *options, *TARGETS_OF_CI, *arguments],
        check=False,
        cwd=copy,
        env=os.environ | variables | {"COLUMNS": "1000"},
        capture_output=True,
        text=True,
    )
    failed = FAILED.findall(ran.stdout)
    assert ran.returncode == bool(failed), ran.stdout[-2000:] + ran.stderr[-2000:]
    return failed


@cache
def passes_without_a_fault(server, test):
    return not failures(ROOT, server, test)


@pytest.mark.parametrize("fault", list(faults()), ids=lambda fault: fault.name)
def test_the_fault_is_noticed(tmp_path, postgres_server, fault):
    """One of the named tests fails twice in a copy of the library with the fault, and passes without it."""
    unused = shutil.ignore_patterns("*.pyc.*", "baselines")  # The first are being written.
    for folder in ("recovery", "migrations", "benchmarks", "tests", "tools"):
        shutil.copytree(ROOT / folder, tmp_path / folder, ignore=unused)
    shutil.copy(ROOT / "pyproject.toml", tmp_path)
    changed = tmp_path / "recovery" / fault.file
    changed.write_text(changed.read_text().replace(fault.old, fault.new))
    failed = failures(tmp_path, postgres_server, "-k", fault.tests, *modules_for(fault))
    assert failed, "no test has noticed the fault"
    assert failures(tmp_path, postgres_server, *failed) == failed, "the test has failed by chance"
    assert passes_without_a_fault(postgres_server, *failed), "the test also fails without the fault"
