"""Fixtures for moving a queue. The test's `backend` is the source's, and the target is the other database."""

import pytest

from recovery import migrate


@pytest.fixture
def target_url(backend, tmp_path, postgres_server):
    """The URL of an empty database of the other kind."""
    if backend == "postgresql":
        yield f"sqlite:///{tmp_path}/target.db"
        return
    url = postgres_server.create_database()
    yield url
    postgres_server.drop_database(url)


@pytest.fixture
def database_url(empty_url):
    """A database that no later test reuses, because a move closes it."""
    migrate(empty_url)
    return empty_url
