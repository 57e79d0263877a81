"""`make test` runs the upper layers on SQLite only. `.ci/run` repeats their tests on PostgreSQL."""

from pathlib import Path

import pytest

TESTS = Path(__file__).resolve().parents[1]
UPPER_LAYERS = ("agents", "app/functions", "cli", "http", "remote", "worker")
"""These depend least on the database. The marker `both_databases` makes an exception."""


def pytest_itemcollected(item):
    if is_in_upper_layer(item) and repeats_sqlite_test(item) and not item.get_closest_marker("release"):
        item.add_marker(pytest.mark.slow)


def is_in_upper_layer(item):
    if item.get_closest_marker("both_databases"):
        return False
    return any(item.path.is_relative_to(TESTS / path) for path in UPPER_LAYERS)


def repeats_sqlite_test(item):
    """Return whether this is the PostgreSQL run of a test that also runs on SQLite."""
    parameters = item.callspec.params if hasattr(item, "callspec") else {}
    chooses_backend = any("backend" in marker.args[0] for marker in item.iter_markers("parametrize"))
    return parameters.get("backend") == "postgresql" and not chooses_backend
