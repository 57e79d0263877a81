"""Translate the URL options of hosting providers and other clients for libpq, and name those that it refuses."""

from __future__ import annotations

import os
import re
from contextlib import suppress
from typing import Final

import sqlalchemy as sa

from recovery.errors import Misconfigured
from recovery.storage.callers.credentials import TLS_MODES
from recovery.storage.schema import SCHEMA

IGNORED: Final = (
    # Prepared statements. The queue turns them off by itself behind a pooler.
    *("pgbouncer", "prepare_threshold", "prepareThreshold", "prepared_statement_cache_size", "statement_cache_size"),
    # The pool and timeouts of Prisma or asyncpg.
    *("connection_limit", "pool_timeout", "command_timeout", "async_fallback"),
    # Markers for JavaScript clients.
    *("supa", "workaround", "uselibpqcompat"),
)
SSL_MODES: Final = {"true": "require", "1": "require", "no-verify": "require", "false": "disable", "0": "disable"}
"""Other clients' values of `ssl` and `sslmode`. libpq itself reads `ssl=true` as `sslmode=require`."""
BY_STRENGTH: Final = ("disable", "allow", "prefer", *TLS_MODES)
SCHEMA_OPTIONS: Final = ("schema", "currentSchema", "search_path")
UNKNOWN_OPTION: Final = re.compile(r'invalid connection option "(?:([\w-]{1,40})")?')
INVALID_VALUE: Final = re.compile(r'invalid "?(\w+)"? value: |for connection option "(\w+)"|^bad value for (\w+)')
UNNAMED_OPTION: Final = (
    "The URL has an option that psycopg does not recognize. Its name is not shown, because it may be part of the "
    "password. In a password, write & as %26."
)


def for_libpq(url: sa.URL) -> sa.URL:
    """Return a URL whose options mean the same to libpq. Refuses a schema or an unclear TLS option."""
    url = url.difference_update_query(IGNORED)
    for name in SCHEMA_OPTIONS:
        if name in url.query:
            schema = url.query[name] if SCHEMA.match(str(url.query[name])) else "NAME"
            raise Misconfigured(
                f"PostgreSQL has no URL option {name!r}. Remove it, and write --schema {schema}, "
                f'RECOVERY_SCHEMA={schema}, or schema="{schema}" in Python.'
            )
    if modes := [_ssl_mode(name, value) for name in ("ssl", "sslmode") for value in url.normalized_query.get(name, ())]:
        names_no_mode = "sslmode" not in url.query and url.query["ssl"] not in BY_STRENGTH
        if names_no_mode and os.environ.get("PGSSLMODE") in TLS_MODES:
            modes.append(os.environ["PGSSLMODE"])
        url = url.difference_update_query(["ssl"]).update_query_dict({"sslmode": max(modes, key=BY_STRENGTH.index)})
    return url


def _ssl_mode(name: str, value: str) -> str:
    mode = SSL_MODES.get(value.lower(), value.lower())
    if mode not in BY_STRENGTH:
        raise Misconfigured(
            f"The URL's option {name!r} has an unknown value. Use sslmode= with one of: {', '.join(BY_STRENGTH)}."
        )
    return mode


def check_after_password(url: sa.URL) -> None:
    """Refuse an unknown option that follows `password=`, before another error can show its name."""
    with suppress(ImportError):  # Without psycopg, the queue never connects.
        from psycopg.pq import Conninfo

        libpq_options = {option.keyword.decode() for option in Conninfo.get_defaults()}
        names = list(url.query)
        if set(names[names.index("password") :]) - {*libpq_options, *IGNORED, *SCHEMA_OPTIONS, "ssl", "plugin"}:
            raise Misconfigured(UNNAMED_OPTION)


def refusal(error: Exception) -> Misconfigured | None:
    """Return the error that names an option which the driver has refused, if any. It never shows a value."""
    if invalid := INVALID_VALUE.search(str(error)):
        name = "".join(invalid.groups(""))
        return Misconfigured(f"The connection option {name!r} has an invalid value. Correct it, or remove it.")
    if not (unknown := UNKNOWN_OPTION.match(str(error))):
        return None
    if unknown[1] is None:
        return Misconfigured(UNNAMED_OPTION)
    remedy = "Remove it, or use its libpq equivalent."
    if unknown[1].startswith("ssl"):
        remedy = "Configure TLS with sslmode, sslrootcert, sslcert and sslkey instead."
    return Misconfigured(f"psycopg does not recognize the URL's option {unknown[1]!r}. {remedy}")
