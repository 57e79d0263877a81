"""Imports the App named by `--app`, and chooses its database and settings. See clause 4.32 of the contract."""

from __future__ import annotations

import os
import pickle
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, redirect_stdout, suppress
from contextvars import Context, copy_context
from functools import partial
from typing import Any, Final, NamedTuple

import sqlalchemy as sa

from recovery import Queue, handlers, system
from recovery.app.application import App, call_in_contexts, task_functions
from recovery.app.session_engines import SessionFactory, engine_for_url, engine_of, url_of_engine, visible_engine
from recovery.cli.options import database_options, note_local_file, open_with_retry
from recovery.errors import Misconfigured, RecoveryError, SchemaMismatch
from recovery.model.cron import DAY_SECONDS
from recovery.model.suggestions import suggested_url, suggesting
from recovery.queue import database_runtime
from recovery.queue.joining import is_same_database
from recovery.storage.backends import backend_of, check_tls, is_url_of, lend_credentials
from recovery.storage.folders import data_folder
from recovery.storage.log import warn_once
from recovery.storage.settings import (
    SCHEMA_VARIABLE,
    SECRET_VARIABLES,
    Settings,
    hide_urls,
    is_service,
    url_in_environment,
)
from recovery.storage.urls import database_of, read_url, without_secrets
from recovery.worker.loop import logger
from recovery.worker.pool.processes import Job, Processes, ProcessNote

WAIT_SECONDS: Final = 0.05
PLACE_BYTES: Final = 1_000_000
SAME_URL_REMEDY: Final = (
    "Give it the same URL, or leave out --url and RECOVERY_URL. For a team file, set url in the file, or RECOVERY_URL."
)
NEEDS_APP: Final = (
    "The code of {name} supplies the credentials for its database, and this command does not import it. Pass a "
    "complete URL with --url, or run `recovery serve --app` and `recovery work --app`."
)
LIMIT_SETTINGS: Final = (
    "retention_seconds",
    "lease_seconds",
    "attempts_max",
    "max_hops",
    "chain_tasks_max",
    "json_bytes_max",
)
TABLE_SETTINGS: Final = {"table_prefix": "--table-prefix", "schema": f"--schema and {SCHEMA_VARIABLE}"}
"""Maps each setting that selects the tables within a database to the options that override it."""
imported_apps: Final[dict[str, App]] = {}
"""The App whose `work` method is running, by the name that stands for it after `--app`."""


class AppPlace(NamedTuple):
    """The URL of a database or service, together with the `Queue.open` arguments to use for it."""

    url: str
    settings: dict[str, Any]
    url_with_arguments: str | None = None
    """The URL with the `connect_args` of the App's engine added. It is None if no engine of the App matches `url`."""
    needs_app: bool = False
    """Whether the App's code supplies TLS settings or credentials that cannot be expressed in a URL."""
    queues: tuple[str, ...] | None = None
    """The App's queues, for the advice of commands other than `work`."""


class ServedApp:
    """Imports the user's App in each worker process, and determines which database the worker uses.

    A URL from --url or RECOVERY_URL takes precedence over the App's own. The first worker process passes the chosen URL
    and settings to the other processes through shared memory.
    """

    def __init__(
        self,
        name: str,
        queues: Sequence[str] | None,
        flags: AppPlace,
        *,
        is_url_named: bool,
        on_start: Callable[[str], None],
    ) -> None:
        self._name = name
        self._queues = queues
        self._on_start = on_start
        # The URL and settings that the command would use without an App.
        self._flags = flags
        self._is_url_named = is_url_named
        self._note = ProcessNote(PLACE_BYTES)
        self._app: App | None = None
        self._place: AppPlace | None = None
        self._shell_url = url_in_environment()
        self._must_compare = False
        self._session_urls: list[str] = []
        self.sending_url: str | None = None
        self._until_exit = ExitStack()

    def load(self, is_first: bool = False) -> App:
        """Import and return the App, and choose the worker's database. Raises Misconfigured.

        The first worker process passes `is_first=True`, to share its choice with the other processes.
        """
        if self._app is not None:
            return self._app
        # Expose RECOVERY_URL during the import, as it would be in a sending process. It is hidden again below.
        if self._shell_url == self._flags.url:
            os.environ["RECOVERY_URL"] = self._shell_url
        self._app = app = load_app(self._name)
        if self._place is not None:
            self._with_credentials(app, self._place)
            hide_urls(self._place.url)
            return app
        # The import may have loaded these variables from a file, and the other processes need them too.
        variables = {name: os.environ[name] for name in (*SECRET_VARIABLES, SCHEMA_VARIABLE) if name in os.environ}
        place = self.find_place(app)
        if place.url_with_arguments is None and read_url(place.url).get_backend_name() == "postgresql":
            app.on_start(partial(self._check_late_engines, app, place.url))
        self._set_default_place(place)
        if is_first and (data := pickle.dumps((place, variables))) != self._note.read():
            self._note.write(data)
            self._must_compare = True
            if not self._is_url_named and place.url == self._flags.url:
                note_local_file()
            self._on_start(place.url)
        return app

    def find_place(self, app: App) -> AppPlace:
        """Return the database URL and settings that a worker should use for an App. Raises Misconfigured."""
        self._session_urls = [url for factory in self._factories(app) if (url := _url_of_sessions(app, factory))]
        self.sending_url = self._url_of_senders(app)
        return self._with_credentials(app, self._place_of(app))

    def needs_app(self) -> bool:
        """Return whether connecting to the database needs credentials or TLS settings that only the App's code has."""
        return self._wait_for_place().needs_app

    def _wait_for_place(self) -> AppPlace:
        """Wait until the first worker process has chosen the database, and return its URL and settings."""
        while self._place is None:
            if data := self._note.read():
                place, variables = pickle.loads(data)
                os.environ.update(variables)
                self._set_default_place(place)
            else:
                time.sleep(WAIT_SECONDS)
        return self._place

    def open_queue(self) -> Queue:
        """Open the worker's queue."""
        place = self._wait_for_place()
        if place.needs_app:
            self.load()
        queue = open_with_retry(Queue, place.url_with_arguments or place.url, **place.settings)
        if self._must_compare and self._app is not None:
            self._must_compare = False
            for difference in self._differences(self._app, queue, place.url):
                logger.warning("Warning: %s", difference)
        return queue

    def _differences(self, app: App, queue: Queue, served_url: str) -> Iterator[str]:
        """Yield a warning for each way in which the worker's database settings differ from the App's."""
        if queue.runtime.is_service:  # A client cannot find out which database a service uses.
            return
        for url in self._session_urls:
            # The first task checks them again.
            if url != served_url and _is_different_database(url, queue, if_unknown=False):
                yield (
                    f"The App's sessions are on another database ({without_secrets(url)}) than this worker "
                    f"({without_secrets(served_url)}), so it cannot run functions with session=True. {SAME_URL_REMEDY}"
                )
        url = self.sending_url or served_url
        is_comparable = url not in (served_url, *self._session_urls) and not is_service(url)
        if is_comparable and _is_different_database(url, queue, if_unknown=True):
            yield (
                f"The App sends its tasks to {without_secrets(url)}, but this worker serves "
                f"{without_secrets(served_url)}. {SAME_URL_REMEDY}"
            )
        for name, flags in TABLE_SETTINGS.items():
            own = app.database.settings.get(name)
            served = getattr(queue.settings, name)
            if served and own not in (None, served):
                yield (
                    f"The App has {name}={own!r}, but this worker uses {served!r}. "
                    f"To serve the App's tables, leave out {flags}."
                )

    def _url_of_senders(self, app: App) -> str | None:
        """Return the URL to which the application sends its tasks, or None if it is unknown.

        The worker may be using a different URL, for example one from --url.
        """
        if app.database.url is not None:
            return _text(app.database.url)
        if not app.database.settings.get("principal"):
            return None
        if app.session is not None:
            return _url_of_sessions(app, app.session)
        file = data_folder() / "recovery.db"
        # If --url hid the shell's RECOVERY_URL from the import, still prefer that value, as `load_dotenv` would.
        hidden_url = "" if self._shell_url == self._flags.url else self._shell_url
        return hidden_url or url_in_environment() or (f"sqlite:///{file}" if os.access(file, os.F_OK) else None)

    def _with_credentials(self, app: App, place: AppPlace) -> AppPlace:
        """Return `place`, set up to connect with the credentials and TLS settings of the App's SQLAlchemy engine.

        Raises Misconfigured if the worker would end up with weaker TLS settings than the App.
        """
        contexts = self._engine_contexts(app) if read_url(place.url).get_backend_name() == "postgresql" else {}
        engine = engine_for_url(place.url, contexts)
        if engine is None:
            if app.database.url is not None and app.session is not None and not contexts:
                check_tls(place.url, None)
            return place
        with_arguments = place.url_with_arguments
        if with_arguments is None:
            with_arguments = _text(url_of_engine(engine)) if is_url_of(engine, place.url) else place.url
        for url in (place.url, with_arguments):
            contexts[engine].run(lend_credentials, engine, url)
        needs_app = backend_of(engine).needs_code_to_connect(engine)
        return place._replace(url_with_arguments=with_arguments, needs_app=needs_app)

    def _check_late_engines(self, app: App, url: str) -> None:
        """Raise Misconfigured if the worker may lack the TLS settings of an engine that an `on_start` hook has created.

        The worker normally copies the settings of the App's SQLAlchemy engines, but these hooks run too late for that.
        """
        for factory in (app.session, *self._factories(app)):
            if (engine := visible_engine(factory)) is not None:
                check_tls(url, engine)

    def _engine_contexts(self, app: App) -> dict[sa.Engine, Context]:
        """Return the engines of the sessions that this worker uses, each with the context in which to use it."""
        contexts: dict[sa.Engine, Context] = {}
        for factory in filter(None, dict.fromkeys([app.session, *self._factories(app)])):
            with suppress(Exception):  # See `_url_of_sessions`.
                engine, context = _engine_in_contexts(app, factory)
                contexts.setdefault(engine, context)
        return contexts

    def _factories(self, app: App) -> list[SessionFactory]:
        """Return the SQLAlchemy session factories that this worker's task functions use."""
        served = (route for name, route in app.routes.items() if not self._queues or name in self._queues)
        factories = (app.session if route.session is True else route.session for route, _ in task_functions(served))
        return list(dict.fromkeys(factory for factory in factories if callable(factory)))

    def _place_of(self, app: App) -> AppPlace:
        url = self._flags.url if self._is_url_named else None
        settings = dict(app.database.settings)
        if url is None and app.database.url is not None:
            url = _text(app.database.url)
        if url is None and settings.get("principal") and app.session is not None:
            url = self.sending_url or _text(url_of_engine(_engine_in_contexts(app, app.session)[0]))
        # The user's code may have set RECOVERY_URL after `hide_urls` ran, for example with `load_dotenv()`.
        url = url or next(iter(self._session_urls), None) or url_in_environment() or self._flags.url
        if SCHEMA_VARIABLE in os.environ:
            settings.pop("schema", None)
        flags = {name: value for name, value in self._flags.settings.items() if value not in (None, "")}
        return AppPlace(url, {"table_prefix": ""} | ({} if is_service(url) else settings) | flags)

    def _set_default_place(self, place: AppPlace) -> None:
        """Make the chosen database this process's default, for `Queue.open()` and for hints that suggest a command."""
        self._place = place
        if place.settings.get("schema"):
            os.environ[SCHEMA_VARIABLE] = place.settings["schema"]
        options = database_options(place.url, place.settings["table_prefix"])
        if place.url == self._flags.url:  # `hide_urls` made this URL the default, but only within this process.
            options["url"] = suggested_url()
        self._until_exit.enter_context(suggesting(options))
        hide_urls(place.url)


def place_of_app(name: str, flags: AppPlace, *, is_url_named: bool) -> AppPlace:
    """Import an App, and return the database that `recovery work` would use for it. Raises Misconfigured."""
    with redirect_stdout(sys.stderr):
        app = load_app(name)
        served = ServedApp(name, None, flags, is_url_named=is_url_named, on_start=print)
        place = served.find_place(app)
    if schema := os.environ.get(SCHEMA_VARIABLE, "").strip():  # The import may set it, possibly in a subprocess.
        place = place._replace(settings=place.settings | {"schema": schema})
    own_url = served.sending_url or place.url
    if not (is_service(own_url) or is_service(place.url)) and database_of(own_url) != database_of(place.url):
        used_url = without_secrets(place.url)
        warn_once(f"The App sends its tasks to {without_secrets(own_url)}, but this command uses {used_url}.")
    # A queue whose last function has moved may still have options.
    queues = tuple(name for name, route in app.routes.items() if getattr(route, "routes", True))
    return place._replace(queues=queues)


def place_of_app_in_subprocess(name: str, flags: AppPlace, *, is_url_named: bool) -> AppPlace:
    """Return the database that `recovery work` would use for an App. Raises Misconfigured.

    The App is imported in a subprocess, so that workers forked later do not inherit an outdated copy of its code.
    """
    if not system.CAN_FORK:  # Then each worker imports the code anew anyway.
        return _without_need_for_app(place_of_app(name, flags, is_url_named=is_url_named), name, is_url_named)
    answer = ProcessNote(PLACE_BYTES)

    def find(_: ProcessNote) -> int:
        try:
            answer.write(pickle.dumps(place_of_app(name, flags, is_url_named=is_url_named)))
        except RecoveryError as error:
            answer.write(pickle.dumps(str(error)))
        return 0

    Processes([Job(find)], grace_seconds=0, once=True).run()
    if not (data := answer.read()):
        raise Misconfigured(f"The process exited while importing {name}.")
    place: AppPlace | str = pickle.loads(data)
    if isinstance(place, str):
        raise Misconfigured(place)
    return _without_need_for_app(place, name, is_url_named)


def _without_need_for_app(place: AppPlace, name: str, is_url_named: bool) -> AppPlace:
    if place.needs_app and not is_url_named:
        raise Misconfigured(NEEDS_APP.format(name=name))
    return place


def limits_of(place: AppPlace) -> dict[str, Any]:
    """Return the limits that an App sets, as arguments for `Queue.open`."""
    return {name: value for name, value in place.settings.items() if name in LIMIT_SETTINGS}


def settings_for_options(place: AppPlace) -> dict[str, Any]:
    """Convert an App's limits, such as its retention period, to values for the matching command-line options."""
    limits = limits_of(place)
    settings = Settings(**limits)
    options = {name: getattr(settings, name) for name in limits}
    if "retention_seconds" in options:
        options["days"] = settings.retention_seconds / DAY_SECONDS
    return options


def load_app(name: str) -> App:
    """Import the App `MODULE:NAME`. Raises Misconfigured."""
    if name in imported_apps:
        return imported_apps[name]
    if ":" not in name:
        raise Misconfigured("Specify the App as MODULE:NAME, for example shop:app.")
    app: object = handlers.load(name)
    if not isinstance(app, App):
        hint = " To call a factory, write --app 'MODULE:NAME()'." if callable(app) else ""
        raise Misconfigured(
            f"{name} is a {type(app).__name__}. --app needs a recovery.App; --handler takes a function.{hint}"
        )
    return app


def _url_of_sessions(app: App, factory: SessionFactory) -> str | None:
    """Return the database URL of a SQLAlchemy session factory, or None if its engine is not available yet."""
    try:
        return _text(url_of_engine(_engine_in_contexts(app, factory)[0]))
    except Exception:  # noqa: BLE001 - the factory and the contexts may raise anything
        # The factory may not be bound until `on_start` runs. The first task then checks its database.
        return None


def _engine_in_contexts(app: App, factory: SessionFactory) -> tuple[sa.Engine, Context]:
    """Return a session factory's engine, and the `contextvars.Context` in which to use it."""
    return call_in_contexts(app, lambda: (engine_of(factory), copy_context()))


def _is_different_database(url: str, queue: Queue, *, if_unknown: bool) -> bool:
    """Return whether `url` and `queue` refer to different databases. This opens a connection to find out."""
    # Comparing the URLs is not enough, because two different URLs can point to the same database.
    try:
        with Queue.open(url, lazy=True) as other, other.engine.begin() as connection:
            return not is_same_database(connection, database_runtime(queue).transactions)
    except (SchemaMismatch, Misconfigured):  # The URL names a missing file or an in-memory database.
        return True
    except (RecoveryError, sa.exc.SQLAlchemyError):
        return if_unknown


def _text(url: sa.URL) -> str:
    return url.render_as_string(hide_password=False)
