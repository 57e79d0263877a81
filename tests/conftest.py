"""The plug-ins of the tests; each holds the fixtures of one subject."""

import gc
from pathlib import Path

import pytest

# pytest only explains failed asserts in tests and plug-ins, unless a helper module is listed here.
pytest.register_assert_rewrite(
    "tests.repositories.random_histories.walk",
    "tests.plugins.service",
    "tests.docs.doc_blocks",
    "tests.migrations.commands",
    "tests.migrations.samples",
    "tests.worker.sessions.shop",
)
pytest_plugins = [
    "tests.plugins.windows",  # The others import it.
    "tests.plugins.commands",
    "tests.plugins.agents",
    "tests.plugins.compiled_statements",
    "tests.plugins.databases",
    "tests.plugins.garbage",
    "tests.plugins.leftovers",
    "tests.plugins.pgbouncer",
    "tests.plugins.queues",
    "tests.plugins.races",
    "tests.plugins.repositories",
    "tests.plugins.seeds",
    "tests.plugins.sentry",
    "tests.plugins.time_limits",
    "tests.plugins.triggers",
    "tests.plugins.ways",
    # These import some of the above.
    "tests.plugins.jitter",
    "tests.plugins.selection",
]
CONTRACT = Path(__file__).with_name("contract")


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items):
    """Keep all cores busy to the end: the longest modules come first, and the short tests of the contract last.

    Between them, the order of names mixes modules that mostly wait for processes with those that compute.
    """
    items.sort(
        key=lambda item: (
            not item.get_closest_marker("long_module"),
            item.path.is_relative_to(CONTRACT),
            item.path.name,
        )
    )


def pytest_configure():
    gc.set_threshold(10_000)


def pytest_collection_finish():
    """Keep the collected tests out of every later garbage collection."""
    gc.freeze()
