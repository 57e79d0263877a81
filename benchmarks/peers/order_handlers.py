"""The handlers of the scenario `same-handler`. Every queue runs this code, which confirms one order."""

import asyncio
from collections.abc import Callable
from functools import cache, partial
from typing import Any

import sqlalchemy as sa
from driver import connect_asyncpg  # type: ignore[import-not-found]
from sqlalchemy import orm
from workloads import CONFIRM_ORDER, count_task  # type: ignore[import-not-found]

UPDATE = sa.text(CONFIRM_ORDER.format(id=":id"))


def session_factory(kind: str, url: str, pool_size: int) -> Any:
    """Return a factory of sessions on psycopg, or of async sessions on asyncpg."""
    if kind == "Session":
        return orm.sessionmaker(sa.create_engine(url.replace(":", "+psycopg:", 1), pool_size=pool_size))
    from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine

    url_without_options = url.replace(":", "+asyncpg:", 1).partition("?")[0]
    connect = partial(connect_asyncpg, url, "worker")
    engine = create_async_engine(url_without_options, async_creator=connect, pool_size=pool_size, max_overflow=0)
    return async_sessionmaker(engine)


def committing_handler(kind: str, url: str, pool_size: int, tasks: int) -> Callable[[int], Any]:
    """Return a handler that commits its own UPDATE."""

    @cache
    def pool() -> Any:
        return asyncio.ensure_future(connect_asyncpg(url, "worker", pool_size=pool_size))

    async def on_pool(order_id: int) -> None:
        await (await pool()).execute(CONFIRM_ORDER.format(id="$1"), order_id)
        count_task(tasks)

    if kind == "asyncpg pool":
        return on_pool
    factory = session_factory(kind, url, pool_size)
    confirm = handler_with_session(kind, tasks)

    def in_session(order_id: int) -> None:
        with factory.begin() as session:
            confirm(session, order_id)

    async def in_async_session(order_id: int) -> None:
        async with factory.begin() as session:
            await confirm(session, order_id)

    return in_session if kind == "Session" else in_async_session


def handler_with_session(kind: str, tasks: int) -> Callable[[Any, int], Any]:
    """Return a handler that gets its session, and leaves the commit to its caller."""

    def confirm(session: Any, order_id: int) -> None:
        session.execute(UPDATE, {"id": order_id})
        count_task(tasks)

    async def confirm_async(session: Any, order_id: int) -> None:
        await session.execute(UPDATE, {"id": order_id})
        count_task(tasks)

    return confirm if kind == "Session" else confirm_async
