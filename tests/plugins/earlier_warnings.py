"""A fixture for modules whose tests expect a warning that a process gives only once."""

import pytest

from recovery.storage.log import warn_once


@pytest.fixture(autouse=True)
def _no_earlier_warnings():
    warn_once.cache_clear()
