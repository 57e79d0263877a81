"""An application's own engines, with each supported driver."""

import sys
from contextlib import contextmanager

import pytest
import sqlalchemy as sa
from alembic.migration import MigrationContext
from alembic.operations import Operations

ENGINES = [
    ("sqlite", "sqlite", {}),
    ("postgresql", "postgresql+psycopg", {}),
    ("postgresql", "postgresql+psycopg2", {}),
    *([("sqlite", "sqlite", {"connect_args": {"autocommit": False}})] if sys.version_info >= (3, 12) else []),
]
ASYNC_ENGINES = [
    ("sqlite", "sqlite+aiosqlite", {}),
    ("postgresql", "postgresql+psycopg", {}),
    ("postgresql", "postgresql+asyncpg", {}),
]


def each(engines):
    ids = [f"{driver}{options or ''}".replace(" ", "") for _, driver, options in engines]
    return pytest.mark.parametrize(("backend", "driver", "options"), engines, indirect=["backend"], ids=ids)


def plain_engine(url, driver=None, **options):
    """An engine that recovery has not touched."""
    url = sa.make_url(url)
    default = "sqlite" if url.get_backend_name() == "sqlite" else "postgresql+psycopg"
    return sa.create_engine(url.set(drivername=driver or default), poolclass=sa.NullPool, **options)


def table_names(url, schema=None):
    return sa.inspect(plain_engine(url)).get_table_names(schema)


def run(engine, *statements):
    """Run statements of the host application."""
    with engine.begin() as connection:
        for statement in statements:
            connection.exec_driver_sql(statement)


@contextmanager
def in_revision(url):
    """Run the block as Alembic runs one of the application's revisions, and commit."""
    with plain_engine(url).begin() as connection, Operations.context(MigrationContext.configure(connection)):
        yield connection
