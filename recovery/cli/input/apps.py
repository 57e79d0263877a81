"""The App of `recovery work --app`, and the database and the settings that it brings (clause 4.32)."""

from __future__ import annotations

import os
import pickle
import time
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, ExitStack, suppress
from typing import Any, Final, NamedTuple

import sqlalchemy as sa

from recovery import Queue, handlers
from recovery.app import App, FunctionRoutes
from recovery.app_database import SessionFactory, engine_of, url_of_engine
from recovery.cli.options import database_options, note_local_file, open_with_retry, shown
from recovery.errors import Misconfigured, RecoveryError, SchemaMismatch
from recovery.model.suggestions import suggested_url, suggesting
from recovery.queue import database_runtime
from recovery.queue.joining import is_same_database
from recovery.storage.settings import SCHEMA_VARIABLE, hide_urls, is_service
from recovery.worker.loop import logger
from recovery.worker.pool.processes import Note

WAIT_SECONDS: Final = 0.05
PLACE_BYTES: Final = 1_000_000


class Place(NamedTuple):
    """A database or a service, and the arguments of `Queue.open` for it."""

    url: str
    settings: dict[str, Any]


class ServedApp:
    """Imports the App in each worker process. The first one tells the pool's other processes where its queue is.

    `flags` is what the command would use by itself. Its URL counts only if a flag or a variable has named it.
    """

    def __init__(
        self,
        name: str,
        queues: Sequence[str] | None,
        flags: Place,
        *,
        is_url_named: bool,
        on_start: Callable[[str], None],
    ) -> None:
        self._name, self._queues, self._on_start = name, queues, on_start
        self._flags, self._is_url_named = flags, is_url_named
        self._note = Note(PLACE_BYTES)
        self._app: App | None = None
        self._place: Place | None = None
        self._urls_to_compare: list[str] = []
        self._until_exit = ExitStack()

    def load(self, is_first: bool = False) -> App:
        """Import the App once in this process, and find its place. Raises Misconfigured."""
        if self._app is not None:
            return self._app
        self._app = app = load_app(self._name)
        if self._place is not None:
            return app
        session_urls = [url for factory in self._factories(app) if (url := _url_of_sessions(app, factory))]
        place = self._place_of(app, session_urls)
        self._move_to(place)
        if is_first and (data := pickle.dumps(place)) != self._note.read():
            self._note.write(data)
            self._urls_to_compare = [url for url in session_urls if url != place.url]
            if not self._is_url_named and place.url == self._flags.url:
                note_local_file()
            self._on_start(place.url)
        return app

    def open_queue(self) -> Queue:
        """Open the worker's queue. A process that has not imported the App waits until the first one has."""
        while self._place is None:
            if data := self._note.read():
                self._move_to(pickle.loads(data))
            else:
                time.sleep(WAIT_SECONDS)
        queue = open_with_retry(Queue, self._place.url, **self._place.settings)
        while self._urls_to_compare and not queue.runtime.is_service:
            if _is_elsewhere(url := self._urls_to_compare.pop(), queue):
                logger.warning(
                    "Warning: The App's sessions are on another database (%s) than this worker (%s), so it cannot run "
                    "functions with session=True. Give it the same URL, or leave out --url and RECOVERY_URL.",
                    shown(url),
                    shown(self._place.url),
                )
        return queue

    def _factories(self, app: App) -> list[SessionFactory]:
        """Return the factories of the functions with `session=True` that this worker serves."""
        served = (route for name, route in app.routes.items() if not self._queues or name in self._queues)
        functions = (one for route in served if isinstance(route, FunctionRoutes) for one in route.routes.values())
        factories = (app.session if route.session is True else route.session for route in functions)
        return list(dict.fromkeys(factory for factory in factories if callable(factory)))

    def _place_of(self, app: App, session_urls: Sequence[str]) -> Place:
        url, settings = self._flags.url if self._is_url_named else None, dict(app.database.settings)
        if url is None and app.database.url is not None:
            url = _text(app.database.url)
        if url is None and settings.get("principal") and app.session is not None:
            url = _text(url_of_engine(_engine_in_contexts(app, app.session)))
        url = url or next(iter(session_urls), self._flags.url)
        if SCHEMA_VARIABLE in os.environ:
            settings.pop("schema", None)
        flags = {name: value for name, value in self._flags.settings.items() if value not in (None, "")}
        return Place(url, {"table_prefix": ""} | ({} if is_service(url) else settings) | flags)

    def _move_to(self, place: Place) -> None:
        """Let suggested commands and `Queue.open()` name this place, as they would if flags had."""
        self._place = place
        if place.settings.get("schema"):
            os.environ[SCHEMA_VARIABLE] = place.settings["schema"]
        options = database_options(place.url, place.settings["table_prefix"])
        if place.url == self._flags.url:  # `hide_urls` has made it the default, which a shell does not know.
            options["url"] = suggested_url()
        self._until_exit.enter_context(suggesting(options))
        hide_urls(place.url)


def load_app(name: str) -> App:
    """Import the App `MODULE:NAME`. Raises Misconfigured."""
    if ":" not in name:
        raise Misconfigured("An App is written as MODULE:NAME, for example shop:app.")
    app: object = handlers.load(name)
    if not isinstance(app, App):
        hint = " To call a factory, write --app 'MODULE:NAME()'." if callable(app) else ""
        raise Misconfigured(
            f"{name} is a {type(app).__name__}. --app needs a recovery.App; --handler takes a function.{hint}"
        )
    return app


def _url_of_sessions(app: App, factory: SessionFactory) -> str | None:
    """Return None if that cannot be told yet, as when `on_start` binds them. Then the first task checks them."""
    try:
        return _text(url_of_engine(_engine_in_contexts(app, factory)))
    except Exception:  # noqa: BLE001 - the factory and the contexts may raise anything
        return None


def _engine_in_contexts(app: App, factory: SessionFactory) -> sa.Engine:
    """Enter as few contexts of `around` as the sessions need to have an engine. Raises Misconfigured."""
    with ExitStack() as stack:
        for around in app.contexts:
            with suppress(Misconfigured):
                return engine_of(factory)
            with suppress(Exception):  # It may need a running attempt.
                if isinstance(manager := around(), AbstractContextManager):
                    stack.enter_context(manager)
        return engine_of(factory)


def _is_elsewhere(url: str, queue: Queue) -> bool:
    """Two URLs can lead to one database. If that cannot be told now, the first task checks it."""
    try:
        with Queue.open(url, lazy=True) as other, other.engine.begin() as connection:
            return not is_same_database(connection, database_runtime(queue).transactions)
    except (SchemaMismatch, Misconfigured):  # A file that does not exist, or a database in memory.
        return True
    except (RecoveryError, sa.exc.SQLAlchemyError):
        return False


def _text(url: sa.URL) -> str:
    return url.render_as_string(hide_password=False)
