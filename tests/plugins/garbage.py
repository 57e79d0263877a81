"""A fixture that turns the garbage collector off."""

import gc

import pytest

reaches_recursion_limit = pytest.mark.usefixtures("no_garbage_collection")
"""If a collection starts near the limit, its finalizers raise RecursionError, and pytest fails the test for that."""


@pytest.fixture
def no_garbage_collection():
    """Only reference counting frees objects during the test."""
    gc.disable()
    yield
    gc.enable()
