"""Find the SQLAlchemy engines of an App's sessions, and the one whose connection settings a URL should get.

Senders and workers choose their URL by different rules (clauses 4.31 and 4.32), but match it to an engine alike.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

import sqlalchemy as sa

from recovery.errors import Misconfigured
from recovery.storage.backends import backend_of, check_tls, is_url_of, needs_application_credentials, protect_engine

SessionFactory = Callable[[], Any]
"""A sessionmaker, async_sessionmaker or scoped_session, or any other function that returns a new session."""


def engine_of(factory: SessionFactory) -> sa.Engine:
    """Return the engine that a session factory is bound to, without connecting. Raises Misconfigured."""
    try:
        # For a scoped_session, use the underlying factory, so that the scope's current session is not affected.
        bind = getattr(factory, "session_factory", factory)().get_bind()
    except (sa.exc.UnboundExecutionError, RuntimeError, AttributeError) as error:
        raise Misconfigured(
            "The App cannot find its database, because its sessions have no engine here. Bind the sessionmaker to an "
            "engine, or pass url= to the App, with an sslmode on PostgreSQL. With Flask-SQLAlchemy, send inside an "
            "application context, and give the worker one: app.around(flask_app.app_context)"
        ) from error
    engine: sa.Engine = bind.engine
    protect_engine(engine)
    return engine


def visible_engine(factory: SessionFactory | None) -> sa.Engine | None:
    """Return the engine of a session factory, or None if there is no factory, or if it does not work here and now."""
    if factory is None:
        return None
    try:
        return engine_of(factory)
    except Exception:  # noqa: BLE001 - the factory may work only after `on_start`, or only during an attempt
        return None


def engine_for_url(url: str | sa.URL, engines: Iterable[sa.Engine]) -> sa.Engine | None:
    """Return the first of the application's engines whose credentials and TLS settings apply to a URL, or None.

    If there is none, this raises Misconfigured if the URL has weaker TLS settings than one of the engines.
    """
    others = []
    for engine in engines:
        if is_url_of(engine, url) or needs_application_credentials(engine, url):
            return engine
        others.append(engine)
    for engine in others:
        check_tls(url, engine)
    return None


def protect_engines_of(factory: object) -> None:
    """Protect the engine that a sessionmaker is already bound to, without calling it. `engine_of` protects others."""
    options = getattr(getattr(factory, "session_factory", factory), "kw", {})
    protect_engine(options.get("bind"))


def url_of_engine(engine: sa.Engine) -> sa.URL:
    """Return the URL for opening a queue on the same database as `engine`. Raises Misconfigured."""
    return backend_of(engine).url_of(engine)
