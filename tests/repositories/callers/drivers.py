"""The PostgreSQL drivers that an application may use, and how to run a scenario on each."""

import asyncio

import psycopg
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import create_async_engine

ENGINES = {
    "psycopg": {},
    "psycopg_async": {},
    "psycopg2": {},
    "asyncpg": {},
    "psycopg that prepares everything": {"connect_args": {"prepare_threshold": 0}},
    "psycopg with client cursors": {"connect_args": {"cursor_factory": psycopg.ClientCursor}},
}


def connected(url, kind, scenario, **options):
    """Call `scenario` with a connection that has no transaction yet."""
    url = sa.make_url(url).set(drivername=f"postgresql+{kind.split()[0]}")
    options |= ENGINES[kind] | {"poolclass": sa.NullPool}

    async def main():
        async with create_async_engine(url, **options).connect() as connection:
            await connection.run_sync(scenario)

    if "async" in kind:
        asyncio.run(main())
    else:
        with sa.create_engine(url, **options).connect() as connection:
            scenario(connection)
