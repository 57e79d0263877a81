"""The seeds of the random walks in the release check. They are new in each run, unless RECOVERY_TEST_SEED is set."""

import os
import secrets

import pytest

VARIABLE = "RECOVERY_TEST_SEED"
SEED = int(os.environ.setdefault(VARIABLE, str(secrets.randbelow(10**9))))  # The workers of xdist inherit it.


def new_seeds(count, *values, step=1):
    """Return the parameters of `count` walks, each with a seed of its own and these values."""
    marks = pytest.mark.release(part="soaks")
    return [pytest.param(SEED + number * step, *values, marks=marks) for number in range(count)]


def pytest_report_header():
    return f"seed of the release check's random walks: {VARIABLE}={SEED}"
