"""A fixture that turns the garbage collector off."""

import gc

import pytest

reaches_recursion_limit = pytest.mark.usefixtures("no_garbage_collection")
"""If garbage is collected near the recursion limit, finalizers can raise RecursionError, which fails the test."""


@pytest.fixture
def no_garbage_collection():
    """Turn the garbage collector off during the test. Reference counting still frees objects."""
    gc.disable()
    yield
    gc.enable()
