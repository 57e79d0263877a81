"""Transactions of a SQLAlchemy session on each driver, for the scenario `send-cost`."""

import asyncio
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Any

import sqlalchemy as sa
from driver import connect_asyncpg  # type: ignore[import-not-found]
from sqlalchemy.orm import sessionmaker

DRIVER_NAMES = {
    "sqlite3": "sqlite",
    "aiosqlite": "sqlite+aiosqlite",
    "psycopg": "postgresql+psycopg",
    "async psycopg": "postgresql+psycopg_async",
    "psycopg2": "postgresql+psycopg2",
    "asyncpg": "postgresql+asyncpg",
}
Send = Callable[[Any, Any], Any]
Commit = Callable[[Send, Iterable[Any]], None]


@contextmanager
def transactions(url: str, driver: str) -> Iterator[Commit]:
    """Yield a function that calls `send(session, item)` for each item, and commits. It awaits what is async."""
    parsed = sa.make_url(url).set(drivername=DRIVER_NAMES[driver])
    with _async_transactions(url, parsed) if parsed.get_dialect().is_async else _plain_transactions(parsed) as commit:
        yield commit


@contextmanager
def _plain_transactions(parsed: sa.URL) -> Iterator[Commit]:
    engine = sa.create_engine(parsed)
    new_session = sessionmaker(engine)

    def commit(send: Send, items: Iterable[Any]) -> None:
        with new_session.begin() as session:
            for item in items:
                send(session, item)

    yield commit
    engine.dispose()


@contextmanager
def _async_transactions(url: str, parsed: sa.URL) -> Iterator[Commit]:
    from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine

    # asyncpg does not take libpq's parameters as keywords.
    options = {"async_creator": lambda: connect_asyncpg(url)} if parsed.get_driver_name() == "asyncpg" else {}
    engine = create_async_engine(parsed, **options)
    new_session = async_sessionmaker(engine)

    async def commit(send: Send, items: Iterable[Any]) -> None:
        async with new_session.begin() as session:
            for item in items:
                await send(session, item)

    with asyncio.Runner() as runner:
        yield lambda send, items: runner.get_loop().run_until_complete(commit(send, items))
        runner.run(engine.dispose())
