"""The plug-ins of the tests; each holds the fixtures of one subject."""

import gc

import pytest

pytest_plugins = [
    "tests.plugins.commands",
    "tests.plugins.agents",
    "tests.plugins.databases",
    "tests.plugins.queues",
]
LONGEST = ("test_versions.py", "test_faults.py", "test_container.py")


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items):
    """Begin with the longest modules of `make proof`, so that none of them runs alone at the end."""
    items.sort(key=lambda item: item.path.name not in LONGEST)


def pytest_collection_finish():
    """Keep the collected tests out of every later garbage collection."""
    gc.freeze()
    gc.set_threshold(10_000)
