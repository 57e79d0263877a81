"""Whether two engines or queues use the same database, and the check that keeps a test off the real one."""

from __future__ import annotations

import os
from typing import Any

import sqlalchemy as sa

from recovery.errors import Misconfigured
from recovery.storage.backends import backend_of, is_in_memory
from recovery.storage.transactions import Transactions
from recovery.storage.urls import without_secrets


def engine_in_use(transactions: Transactions) -> sa.Engine:
    """Return a queue's engine or, while the queue is redirected, the test's."""
    return (transactions.stand_in or transactions).engine


def is_same_place(engine: sa.Engine, other: sa.Engine) -> bool:
    """Compare two engines without connecting, since one of them may lead to the real database in a test."""
    if engine.dialect is other.dialect:
        return True
    return _place_of(engine.url) == _place_of(other.url) and not is_in_memory(engine.url)


def _place_of(url: sa.URL) -> tuple[object, ...]:
    if url.get_backend_name() == "sqlite":
        return (os.path.realpath(url.database or ""),)
    return url.get_backend_name(), url.host, url.port, url.database


def default_schemas(first: Transactions, second: Transactions) -> set[str | None]:
    """Return the default schemas of two queues if they share a database, and otherwise an empty set.

    This connects to both, because two URLs can lead to one database.
    """
    backend = backend_of(first.engine)
    if backend is not backend_of(second.engine):
        return set()

    def compare(connection: sa.Connection, other: sa.Connection) -> set[str | None]:
        if not backend.is_same_database(connection, other.engine, lambda work: work(other)):
            return set()
        return {sa.inspect(each).default_schema_name for each in (connection, other)}

    return first.read(lambda connection: second.read(lambda other: compare(connection, other)))


def check_test_bind(bind: Any, transactions: Transactions) -> None:
    """Raise Misconfigured for a connection or a session on any database but that of a test's queue."""
    try:
        inner = bind.get_bind() if hasattr(bind, "get_bind") else getattr(bind, "sync_engine", bind)
    except sa.exc.UnboundExecutionError:  # `on` explains this.
        return
    test_engine = engine_in_use(transactions)
    if isinstance(inner, sa.Engine | sa.Connection) and not is_same_place(inner.engine, test_engine):
        raise Misconfigured(
            f"on() was given a session on another database ({without_secrets(inner.engine.url)}) than the test's queue "
            f"({without_secrets(test_engine.url)}). Bind your sessions to a test engine, and use "
            "recovery.testing.redirect(app, test_engine)."
        )
