"""To save time, CI runs some slow tests only on SQLite. The release check repeats them on PostgreSQL."""

from pathlib import Path

import pytest

TESTS = Path(__file__).resolve().parents[1]
REPEATED_PATHS = (
    "cli",
    "http",
    "remote",
    "worker",
    "model/test_effects.py",
    "proof/test_examples.py",
    "proof/test_team.py",
)
"""These test the layers above the repositories, which depend least on the database."""


def pytest_itemcollected(item):
    is_slow_ci_test = item.get_closest_marker("slow") and not item.get_closest_marker("release")
    if is_slow_ci_test and is_in_repeated_path(item) and repeats_sqlite_test(item):
        item.add_marker(pytest.mark.release(part="repeats"))


def is_in_repeated_path(item):
    return any(item.path.is_relative_to(TESTS / path) for path in REPEATED_PATHS)


def repeats_sqlite_test(item):
    """Return whether this is the PostgreSQL run of a test that also runs on SQLite."""
    parameters = item.callspec.params if hasattr(item, "callspec") else {}
    chooses_backend = any("backend" in marker.args[0] for marker in item.iter_markers("parametrize"))
    return parameters.get("backend") == "postgresql" and not chooses_backend
