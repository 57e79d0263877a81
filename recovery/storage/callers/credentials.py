"""Make the library's own connections use the TLS settings and credentials of the application's engine.

The application may use a different driver, so its connection arguments are translated to libpq options.
"""

from __future__ import annotations

import inspect
import math
import os
import re
import ssl
import weakref
from collections.abc import Mapping
from contextlib import closing, suppress
from contextvars import Context, copy_context
from copy import copy
from typing import Any, Final, NoReturn

import sqlalchemy as sa

from recovery.errors import Misconfigured, Unavailable
from recovery.storage.callers import sqlalchemy_internals
from recovery.storage.callers.certificates import certificates_file
from recovery.storage.log import warn_once
from recovery.storage.urls import LOCAL_HOSTS

RENAMED: Final = {"database": "dbname", "timeout": "connect_timeout"}
ONLY_FOR_THE_APPLICATION: Final = frozenset(
    {
        *("autocommit", "client_encoding", "connection_factory", "context", "cursor_factory", "prepare_threshold"),
        *("row_factory", "async_fallback", "command_timeout", "connection_class", "loop", "record_class"),
        *("max_cacheable_statement_size", "max_cached_statement_lifetime", "statement_cache_size"),
        *("prepared_statement_cache_size", "prepared_statement_name_func"),
        *("jit", "timezone", "statement_timeout", "lock_timeout", "idle_in_transaction_session_timeout"),
    }
)
"""Arguments and server settings that are not copied, because the queue does not need them or sets its own."""
SAME_IN_ASYNCPG: Final = frozenset(
    {"host", "port", "user", "password", "passfile", "service", "target_session_attrs", "krbsrvname", "gsslib"}
)
PLAIN_TYPES: Final = (str, int, float, list, tuple, os.PathLike)
REMEDY: Final = (
    "Give the queue a complete URL, such as "
    'App(url="postgresql://user@host/name?sslmode=verify-full&sslrootcert=/path/ca.pem").'
)
UNREADABLE_CONTEXT: Final = (
    "Your engine verifies the server with an SSLContext whose certificates or revocation lists cannot be read, so the "
    f"queue's own connections need an sslmode and an sslrootcert. {REMEDY}"
)
ASYNC_PASSWORD: Final = (
    "The queue's own connections are made outside your event loop, so they cannot await your engine's password "
    "function. Make it synchronous."
)
REFUSED_BY_POOLER: Final = (
    "The pooler rejects the search_path or role in your engine's server_settings, so the queue connects without them. "
    "If its tables are not in the default schema, specify their schema with schema=."
)
UNKNOWN_TLS: Final = (
    "The queue's URL has no sslmode, and the queue cannot read the TLS settings that your own code may give to your "
    f"engine (creator=, pool=, or a do_connect listener). {REMEDY} If TLS is optional, write sslmode=prefer."
)
OTHER_SERVER: Final = (
    f"Your engine requires TLS, but the queue's URL for another server has no sslmode. {REMEDY} If that server needs "
    "no TLS, write sslmode=prefer."
)
HIDDEN_ENGINE: Final = (
    "The queue's URL has no sslmode, and the App cannot see here what the engine of its sessions requires of TLS. "
    "Give that URL the engine's sslmode and sslrootcert, or sslmode=prefer if the engine does not require TLS. If "
    "asyncpg reads the same URL, write ssl= instead of sslmode=."
)
LISTENER_FAILED: Final = (
    "Your engine's do_connect listener or password function raised {error}. Nothing was changed. Try again. The "
    f"queue calls it in its own threads, outside any request. If it needs a request context, bypass it: {REMEDY}"
)
WITHOUT_LISTENER: Final = (
    "Your engine's do_connect listener or password function raised {error}, so the queue connected without it. The "
    "queue calls it in its own threads, outside any request. If it requires TLS, add that sslmode to your engine's "
    "URL."
)
OTHER_USER: Final = (
    "Your engine's do_connect listener changes the URL's user. The queue's own connections serve all requests, so if "
    "that user depends on the request, give the App a URL with a user of its own. Otherwise, leave it out of the URL."
)
TLS_MODES: Final = ("require", "verify-ca", "verify-full")
"""The values of `sslmode` that demand TLS, from the weakest to the strictest."""
_demands: Final[weakref.WeakKeyDictionary[sa.Dialect, dict[str, Any]]] = weakref.WeakKeyDictionary()
"""The strictest TLS settings seen so far for each engine. The queue uses them when the engine's listener fails."""


def url_with_arguments(engine: sa.Engine) -> sa.URL:
    """Return the engine's URL, extended with any `connect_args` that can be expressed as URL options."""
    url = engine.url
    arguments = sqlalchemy_internals.connect_arguments(engine)
    if arguments is None and not (url.database or url.query):
        raise Misconfigured("Your engine creates its connections with creator=, so specify its database with url=.")
    in_url = _options_in_url(engine)
    options, _ = _for_libpq(engine.dialect, arguments or {})
    added = {name: value for name, value in options.items() if in_url.get(name) != value}
    if sqlalchemy_internals.connect_listeners(engine.dialect):  # A listener may have set these for the last request.
        added = {name: value for name, value in added.items() if name not in _location_arguments(url)}
    if "," in added.get("host", "") and "," not in added.get("port", ","):
        added["port"] = ",".join([added["port"]] * len(added["host"].split(",")))
    return url.difference_update_query(["ssl"] if "sslmode" in added else []).update_query_dict(added)


def _options_in_url(engine: sa.Engine) -> dict[str, str]:
    return _for_libpq(engine.dialect, engine.dialect.create_connect_args(engine.url)[1])[0]


def needs_code(engine: sa.Engine) -> bool:
    """Return whether an engine's URL is not enough to connect, for example because a function supplies the password."""
    arguments = sqlalchemy_internals.connect_arguments(engine) or {}
    # These server settings cannot go into a URL either, because a pooler may reject them.
    if "options" in _server_options(arguments.get("server_settings") or {}):
        return True
    return bool(sqlalchemy_internals.connect_listeners(engine.dialect)) or callable(arguments.get("password"))


def check_tls(url: sa.URL, engine: sa.Engine | None) -> None:
    """Raise Misconfigured if recovery's URL may have weaker TLS than an engine. None stands for an unknown engine."""
    own_host = str(url.query.get("host") or url.host or os.environ.get("PGHOST", "/"))
    if own_host.startswith("/") and url.query.keys().isdisjoint(("hostaddr", "service")):  # A Unix socket has no TLS.
        return
    has_mode = "sslmode" in url.query or "PGSSLMODE" in os.environ
    if engine is None:
        if not has_mode:
            raise Misconfigured(HIDDEN_ENGINE)
        return
    arguments = sqlalchemy_internals.connect_arguments(engine)
    options = _options_in_url(engine) | _for_libpq(engine.dialect, arguments or {})[0]
    host = options.get("host")
    is_same_host = host == own_host or {host, own_host} <= set(LOCAL_HOSTS)
    is_same_server = is_same_host and options.get("port", "5432") == str(url.query.get("port") or url.port or 5432)
    is_local = own_host in LOCAL_HOSTS
    if is_same_server or (is_same_host and not is_local):  # Another port may be a pooler's.
        _refuse_weaker(url.query, options)
    elif not has_mode and (is_same_host or not is_local) and _tls_mode(options) in TLS_MODES:
        raise Misconfigured(OTHER_SERVER)
    has_own_code = arguments is None or sqlalchemy_internals.connect_listeners(engine.dialect)
    if has_own_code and not has_mode and (is_same_server or host is None):
        raise Misconfigured(UNKNOWN_TLS)


def _refuse_weaker(own_options: Mapping[str, Any], engine_options: Mapping[str, Any]) -> None:
    required = _tls_mode(engine_options)
    if required in TLS_MODES and _tls_mode(own_options) not in TLS_MODES[TLS_MODES.index(required) :]:
        own_mode = f"sslmode={own_options['sslmode']}" if "sslmode" in own_options else "no sslmode"
        raise Misconfigured(f"Your engine requires TLS ({required}), but the queue's URL has {own_mode}. {REMEDY}")


def _tls_mode(options: Mapping[str, Any]) -> str:
    """Return the sslmode that libpq applies with these options."""
    certificates = options.get("sslrootcert") or os.environ.get("PGSSLROOTCERT")
    mode = options.get("sslmode") or os.environ.get("PGSSLMODE", "verify-full" if certificates == "system" else "")
    return "verify-ca" if mode == "require" and certificates else str(mode)


def _require_sslmode(options: Mapping[str, Any]) -> None:
    """Refuse to guess what the application's own connection code requires of TLS."""
    if "sslmode" not in options and "PGSSLMODE" not in os.environ:
        raise Misconfigured(UNKNOWN_TLS)


def connect_like(own: sa.Engine, engine: sa.Engine, context: Context | None, *, has_own_url: bool) -> None:
    """Make the library's engine connect with the same arguments, such as credentials, as the application's engine.

    Passwords can expire, so the application's code that supplies them runs for each new connection. If the user gave
    recovery a separate URL, the options in that URL take precedence, unless its TLS is weaker.
    """
    arguments = sqlalchemy_internals.connect_arguments(engine)
    kept = {"options", *own.url.query} if has_own_url else set()
    has_own_tls = "sslmode" in kept or "PGSSLROOTCERT" in os.environ
    engine_url = engine.url
    in_url = _options_in_url(engine)
    # Keep no strong reference to the application's engine.
    dialect_of = weakref.ref(engine.dialect)
    engine_of = weakref.ref(engine)
    own_dialect = own.dialect

    @sa.event.listens_for(own, "do_connect")
    def add_arguments(_own_dialect: sa.Dialect, record: object, positional: Any, own_arguments: dict[str, Any]) -> Any:
        if (dialect := dialect_of()) is None:
            raise Misconfigured("The engine for which this queue was opened no longer exists. Open a new queue.")
        if arguments is None:
            _require_sslmode(own_arguments)
            return None
        current = _marked_copy(arguments)
        try:
            # Without a `context`, the application's code runs in the connecting thread's context.
            variables = copy_context() if context is None else context.copy()
            current, is_complete = variables.run(_current_arguments, dialect, record, current)
        except Exception as error:  # The listener may need a request, or the service that issues passwords is down.
            with suppress(own_dialect.loaded_dbapi.OperationalError):  # For example, the URL lacks the password.
                if "sslmode" in kept:
                    _refuse_weaker(own_arguments, _for_libpq(dialect, _record_tls_demand(dialect, current))[0])
                    return own_dialect.connect(*positional, **own_arguments)
                if own.url.database:  # Otherwise, the listener chooses the database.
                    fallback = {name: value for name, value in _marked_copy(arguments).items() if not callable(value)}
                    _record_tls_demand(dialect, _arguments_in_pool(engine_of()))
                    fallback |= _record_tls_demand(dialect, current)
                    connection = apply(dialect, fallback, positional, own_arguments)
                    connection = connection or own_dialect.connect(*positional, **own_arguments)
                    warn_once(WITHOUT_LISTENER.format(error=type(error).__name__))
                    return connection
            raise Unavailable(LISTENER_FAILED.format(error=type(error).__name__)) from error
        if not is_complete:
            _require_sslmode(own_arguments | _for_libpq(dialect, current)[0])
        _record_tls_demand(dialect, current)
        return apply(dialect, current, positional, own_arguments)

    def apply(dialect: sa.Dialect, current: dict[str, Any], positional: Any, own_arguments: dict[str, Any]) -> Any:
        """Add the engine's current arguments to the queue's. Return a connection, if SQLAlchemy cannot make it."""
        options = _copied_options(dialect, current, engine_url, in_url)
        _check_certificates(current.get("ssl", current.get("ssl_context")), options, has_own_tls=has_own_tls)
        # A listener on all engines may have added `ssl`.
        for removed in ((arguments or {}).keys() - current.keys()) | {"ssl"}:
            own_arguments.pop(removed, None)
        own_arguments.update({name: value for name, value in options.items() if name not in kept})
        if has_own_url:
            _refuse_weaker(own_arguments, options)
        if "server_settings" in current and "options" in own_arguments and not has_own_url:
            return _connect_with_optional_settings(own_dialect, positional, own_arguments)
        return None


def _copied_options(
    dialect: sa.Dialect, arguments: Mapping[str, Any], url: sa.URL, in_url: Mapping[str, str]
) -> dict[str, str]:
    """Return the libpq options that the queue takes from an engine's connection arguments, and warn of the rest."""
    options, dropped = _for_libpq(dialect, arguments)
    if sqlalchemy_internals.connect_listeners(dialect):
        dropped += _remove_location_options(options, url, in_url, keeps_options=_has_unchanged_options(arguments))
    if dropped:
        warn_once(f"The queue's own connections do not get your engine's {', '.join(dropped)}. {REMEDY}")
    return options


def _check_certificates(tls: object, options: dict[str, str], *, has_own_tls: bool) -> None:
    """Raise Misconfigured if the queue needs an `SSLContext`'s certificates and lacks them. Remove them otherwise."""
    if _verifies(tls) and has_own_tls:
        options.pop("sslrootcert", None)
    elif _verifies(tls) and "sslrootcert" not in options:
        raise Misconfigured(UNREADABLE_CONTEXT)


def _arguments_in_pool(engine: sa.Engine | None) -> dict[str, Any]:
    """Return the libpq options of an idle connection of the application, which its listener may have set."""
    if engine is None or engine.dialect.is_async or not getattr(engine.pool, "checkedin", bool)():
        return {}
    with suppress(Exception), closing(engine.raw_connection()) as pooled:  # The pool may call the listener after all.
        driver: Any = pooled.driver_connection
        return dict(driver.get_dsn_parameters() if engine.driver == "psycopg2" else driver.info.get_parameters())
    return {}


def _record_tls_demand(dialect: sa.Dialect, arguments: Mapping[str, Any]) -> dict[str, Any]:
    """Record what connection arguments demand of TLS. Return the arguments of the strictest demand so far."""

    def strictness(demand: Mapping[str, Any]) -> int:
        mode = _for_libpq(dialect, demand)[0].get("sslmode")
        return TLS_MODES.index(mode) if mode in TLS_MODES else -1

    in_dsn = _dsn_options(arguments.get("dsn") or "")
    demand = {name: value for name, value in {**in_dsn, **arguments}.items() if name.startswith("ssl")}
    if strictness(demand) >= max(0, strictness(_demands.get(dialect, {}))):
        _demands[dialect] = demand
    return _demands.get(dialect, {})


def _verifies(tls: object) -> bool:
    return isinstance(tls, ssl.SSLContext) and tls.verify_mode != ssl.CERT_NONE


class _Unchanged(str):
    """Marks the original value of a connection argument.

    If the argument later holds a plain `str`, a `do_connect` listener has overwritten it.
    """

    # Comparing values would not detect an assignment, because an earlier request may have left the same value in place.

    __slots__ = ()


def _marked_copy(arguments: Mapping[str, Any]) -> dict[str, Any]:
    """Copy the connection arguments, to pass them to the application's `do_connect` listeners.

    PostgreSQL settings in the copy are wrapped in `_Unchanged`, which shows later whether a listener replaced them.
    """
    copied = dict(arguments)
    if isinstance(options := copied.get("options"), str):
        copied["options"] = _Unchanged(options)
    if (settings := copied.get("server_settings")) is not None:
        copied["server_settings"] = {name: _Unchanged(value) for name, value in settings.items()}
    return copied


def _has_unchanged_options(arguments: Mapping[str, Any]) -> bool:
    settings = arguments.get("server_settings") or {}
    values = (arguments.get("options"), settings.get("role"), settings.get("search_path"))
    return any(values) and all(value is None or isinstance(value, _Unchanged) for value in values)


def _remove_location_options(
    options: dict[str, str], url: sa.URL, in_url: Mapping[str, str], *, keeps_options: bool
) -> list[str]:
    """Keep the application's `do_connect` listeners from redirecting recovery to another server, database or schema.

    A listener may pick the current tenant's database, but recovery's tables serve all tenants. This deletes the
    redirecting entries from `options`, and returns a description of each.
    """
    names = [name for name in _location_arguments(url) if options.get(name) not in (None, in_url.get(name))]
    if keeps_options and "options" in names:
        names.remove("options")
    for name in names:
        del options[name]
    if url.username and options.get("user", url.username) != url.username:
        warn_once(OTHER_USER)
    return [f"{name} from a do_connect listener" for name in names]


def _location_arguments(url: sa.URL) -> list[str]:
    """Return the names of the connection arguments that select the server, database or schema."""
    names = ["options"]
    # If the URL leaves out the host or the database, a listener is allowed to set it.
    if url.host or "host" in url.query:
        names += ["host", "hostaddr", "port", "service"]
    if url.database:
        names.append("dbname")
    return names


def _connect_with_optional_settings(dialect: sa.Dialect, positional: Any, arguments: dict[str, Any]) -> Any:
    """Connect, and retry without the `options` startup parameter if a connection pooler rejects it."""
    import psycopg

    # PgBouncer before 1.20 rejects `options`, even if it is configured to ignore the same settings when asyncpg sends
    # them.
    try:
        return dialect.connect(*positional, **arguments)
    except psycopg.OperationalError as error:
        if "unsupported startup parameter" not in str(error):
            raise
    warn_once(REFUSED_BY_POOLER)
    return dialect.connect(*positional, **{name: value for name, value in arguments.items() if name != "options"})


class _Intercepted(BaseException):
    """Aborts a connection attempt by the application's `do_connect` listener, and carries the attempt's arguments.

    This lets the library learn the password, for example, without opening a connection.
    """


def _intercept(*positional: object, **arguments: object) -> NoReturn:
    raise _Intercepted(positional, arguments)


def _current_arguments(dialect: sa.Dialect, record: object, arguments: dict[str, Any]) -> tuple[dict[str, Any], bool]:
    """Run the application's `do_connect` listeners and password function.

    Return the connection arguments, and whether they are complete. They are not if a listener connects by itself.
    """
    # The arguments are in the format of the application's driver, because its listeners expect that.
    positional: list[str] = [] if arguments.keys() - {"context"} or dialect.driver == "asyncpg" else [""]
    stand_in = copy(dialect)
    vars(stand_in)["connect"] = _intercept
    is_complete = True
    try:
        for listener in sqlalchemy_internals.connect_listeners(dialect):
            if (connection := listener(stand_in, record, positional, arguments)) is not None:
                connection.close()
                is_complete = False
                break
    except _Intercepted as call:
        positional, arguments = call.args
    except sa.exc.MissingGreenlet:  # The listener tried to connect under asyncio, or to await something else.
        is_complete = False
    if callable(arguments.get("password")):
        arguments["password"] = arguments["password"]()
    if inspect.iscoroutine(arguments.get("password")):  # It may need the application's event loop.
        arguments.pop("password").close()
        warn_once(ASYNC_PASSWORD)
    return {"dsn": next(iter(positional), None), **arguments}, is_complete


def _for_libpq(dialect: sa.Dialect, arguments: Mapping[str, Any]) -> tuple[dict[str, str], list[str]]:
    """Translate a driver's connection arguments to libpq options.

    Returns the options, and the names of any arguments that could not be translated.
    """
    remaining = {name: value for name, value in arguments.items() if value is not None}
    options = _dsn_options(remaining.pop("dsn", "") or remaining.pop("conninfo", ""))
    dropped = []
    for name, value in remaining.items():
        if name in ("ssl", "ssl_context"):  # The second is pg8000's.
            options |= _tls_options(value)
        elif name == "direct_tls":
            options |= {"sslnegotiation": "direct"} if value else {}
        elif name == "server_settings":
            options |= _server_options(value)
            dropped += sorted(value.keys() - {"application_name", "role", "search_path"})
        elif not isinstance(value, PLAIN_TYPES) or (
            dialect.driver == "asyncpg" and name not in {*SAME_IN_ASYNCPG, *RENAMED}
        ):
            dropped.append(name)
        elif name not in ONLY_FOR_THE_APPLICATION:
            options[RENAMED.get(name, name)] = _as_text(value)
    return options, [name for name in dropped if name.lower() not in ONLY_FOR_THE_APPLICATION]


def _as_text(value: object) -> str:
    if isinstance(value, list | tuple):
        return ",".join(map(str, value))
    return str(math.ceil(value) if isinstance(value, float) else value)


def _dsn_options(dsn: str) -> dict[str, str]:
    try:
        import psycopg
    except ImportError:  # Then the queue makes no connections of its own.
        return {}
    with suppress(psycopg.Error):  # The error message may contain the password.
        return {name: str(value) for name, value in psycopg.conninfo.conninfo_to_dict(dsn).items()}
    raise Misconfigured(f"The queue cannot parse the dsn in your engine's connect_args. {REMEDY}")


def _tls_options(value: Any) -> dict[str, str]:
    """Translate asyncpg's `ssl` argument to libpq options."""
    if isinstance(value, ssl.SSLContext):
        options = {"sslmode": "require"}
        if _verifies(value):
            options["sslmode"] = "verify-full" if value.check_hostname else "verify-ca"
            if "PGSSLROOTCERT" not in os.environ and (file := certificates_file(value)):
                options["sslrootcert"] = str(file)
        if value.minimum_version == ssl.TLSVersion.TLSv1_3:
            options["ssl_min_protocol_version"] = "TLSv1.3"
        return options
    if value is True:  # The OpenSSL in psycopg's wheels may not find the system's certificates by itself.
        return {"sslmode": "verify-full", "sslrootcert": ssl.get_default_verify_paths().cafile or "system"}
    if value is False:
        return {"sslmode": "disable"}
    mode = value if isinstance(value, str) else value.name  # Otherwise, it is an asyncpg SSLMode.
    return {"sslmode": mode.replace("_", "-")}


def _server_options(settings: Mapping[str, str]) -> dict[str, str]:
    """Translate asyncpg's `server_settings` to libpq options."""
    # Keep only the settings that the queue needs, because a pooler may reject the `options` parameter.
    escaped = {
        name: re.sub(r"[\\\s]", r"\\\g<0>", settings[name]) for name in ("role", "search_path") if name in settings
    }
    options = {"options": " ".join(f"-c {name}={value}" for name, value in escaped.items())} if escaped else {}
    if "application_name" in settings:
        options["application_name"] = settings["application_name"]
    return options
