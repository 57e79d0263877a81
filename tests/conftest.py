"""The plug-ins of the tests; each holds the fixtures of one subject."""

import gc

pytest_plugins = [
    "tests.plugins.commands",
    "tests.plugins.agents",
    "tests.plugins.databases",
    "tests.plugins.queues",
]


def pytest_collection_finish():
    """Keep the collected tests out of every later garbage collection."""
    gc.freeze()
    gc.set_threshold(10_000)
