"""The seeds and rounds that the release check adds.

The seeds of its random walks are new in each run, unless RECOVERY_TEST_SEED is set.
"""

import os
import secrets

import pytest

VARIABLE = "RECOVERY_TEST_SEED"
SEED = int(os.environ.setdefault(VARIABLE, str(secrets.randbelow(10**9))))  # The workers of xdist inherit it.
SEEDS_VARIABLE = "RECOVERY_TEST_GROWTH_SEEDS"
"""Sets how many seeds `tests/repositories/costs/test_growth.py` tries."""
in_rounds = pytest.mark.parametrize("rounds", [3, pytest.param(100, marks=pytest.mark.release(part="soaks"))])


def new_seeds(count, *values, step=1):
    """Return the parameters of `count` walks, each with a seed of its own and these values."""
    marks = pytest.mark.release(part="soaks")
    return [pytest.param(SEED + number * step, *values, marks=marks) for number in range(count)]


def pytest_report_header():
    return f"seed of --jitter, and of the release check's random walks: {VARIABLE}={SEED}"
