"""What the two databases do differently, and the helpers that both need."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import AbstractContextManager
from contextvars import Context
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final, Literal, NamedTuple, Protocol
from weakref import WeakSet

import sqlalchemy as sa
from sqlalchemy.engine.interfaces import Dialect
from sqlalchemy.exc import DBAPIError, StatementError
from sqlalchemy.exc import TimeoutError as PoolTimeout

from recovery.errors import Busy, Misconfigured, RecoveryError, StatementFailed
from recovery.storage import sqlalchemy_internals

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncEngine

Phase = Literal["connect", "begin", "work", "commit"]
BUSY_SECONDS: Final = 10.0
BEGIN_OPTION: Final = "recovery_begin"
"""The execution option with a `Begin`. A connection without it is in a transaction of the caller's own."""
LOST_AT_BEGIN: Final = "recovery_lost_at_begin"
"""An attribute of a driver's error: the connection was lost during the statement with which BEGIN was sent."""
SERVER_SAID: Final = " The server said: "
"""In an error, this stands before the server's own words. They can name a user or a database."""
DEPENDENT_OBJECTS: Final = "2BP01"
SQLITE_CONSTRAINT: Final = re.compile(r"(?:UNIQUE|NOT NULL|CHECK) constraint failed: (.+)")
"""SQLite's message for these names a constraint or columns, and no values."""
prepared: Final[WeakSet[Dialect]] = WeakSet()


@dataclass(frozen=True, slots=True)
class Begin:
    """How a transaction of the library begins.

    `busy_seconds` limits the wait for the one writer of SQLite, `row_lock_seconds` the wait for a row of PostgreSQL.
    `by_index` makes PostgreSQL prefer indexes. `is_own_engine` says that the queue has created the engine itself.
    """

    write: bool
    busy_seconds: float
    row_lock_seconds: float
    by_index: bool = False
    is_own_engine: bool = False
    is_unobserved: bool = field(default=False, compare=False)
    """Whether statements may bypass SQLAlchemy: the engine is the queue's own, and nobody listens to them."""
    has_short_paths: bool = field(default=False, compare=False)
    """Whether the usual case may be one statement. Such work may raise `NeedsLongPath`."""


class Caller(NamedTuple):
    """The session of a caller: where it finds tables, and whether it would return rounded times."""

    search_path: str = ""
    rounds_floats: bool = False


class Rows(NamedTuple):
    """The whole answer to a statement."""

    columns: tuple[str, ...]
    rows: Sequence[Sequence[Any]]
    rowcount: int


class Changes(NamedTuple):
    """The topics that have changed, those that may have, and when to read again at the latest (monotonic time)."""

    certain: Collection[str]
    possible: Collection[str]
    read_at: float


class Listener(Protocol):
    """Learns of the commits of other connections."""

    socket: int | None
    """Becomes readable when there is news."""

    def read(self, topics: Collection[str]) -> Changes:
        """Return what has changed since the last call, without waiting. `topics` are those of interest."""
        ...

    def lent(self) -> AbstractContextManager[sa.Connection | None]:
        """Lend the listening connection for lookups, if it can run them. Call `read` afterwards, before any wait."""
        ...


class Backend(Protocol):
    """One database system. The two are in `postgresql/backend.py` and `sqlite/backend.py`.

    `connection` is a connection of SQLAlchemy, `driver` the driver's own.
    """

    name: str
    has_schemas: bool
    has_one_writer: bool
    keeps_dead_rows: bool
    """Whether an index keeps the entries of old versions of rows while any transaction may need them."""
    has_short_paths: bool
    """Whether one statement can write several tables."""
    async_library: str
    """What to install for asyncio."""
    execute: Callable[..., Rows]
    """`compiled.execute` with this database's driver: it takes a connection, a statement and its parameters."""

    def checked_url(self, url: sa.URL) -> sa.URL:
        """Return the URL with the driver. Raises Misconfigured for one that cannot be used."""
        ...

    def engine(self, url: sa.URL, *, create: bool, pool_size: int, busy_seconds: float) -> sa.Engine:
        """Return a new engine. Nothing is connected yet. `create` allows SQLite to create the file."""
        ...

    def async_engine(self, url: sa.URL, *, pool_size: int, busy_seconds: float) -> AsyncEngine:
        """Return a new engine for the caller's own transactions under asyncio."""
        ...

    def sync_engine_for(self, engine: sa.Engine, busy_seconds: float) -> sa.Engine:
        """Return a new engine for threads that reaches the same database as the `sync_engine` of an AsyncEngine."""
        ...

    def url_of(self, engine: sa.Engine) -> sa.URL:
        """Return the URL by which a queue reaches the database of a caller's engine. Raises Misconfigured."""
        ...

    def check_tls(self, url: sa.URL, engine: sa.Engine) -> None:
        """Raise Misconfigured if a URL could connect without the TLS that a caller's engine requires."""
        ...

    def connect_like(self, own: sa.Engine, engine: sa.Engine, context: Context | None = None) -> None:
        """Give the new connections of `own` the TLS settings and the credentials of a caller's engine."""
        ...

    def needs_code_to_connect(self, engine: sa.Engine) -> bool:
        """Whether the caller's code supplies some of them, so that `url_of` is not enough."""
        ...

    def check_engine(self, engine: sa.Engine) -> None:
        """Raise Misconfigured for a caller's engine that cannot be used."""
        ...

    def check_own_engine(self, engine: sa.Engine) -> None:
        """Raise Misconfigured for an engine that `on` takes, but that cannot run the transactions of the library."""
        ...

    def prepare_for_queue(self, engine: sa.Engine) -> None:
        """Do what a migration inside the caller's transaction had to leave undone."""
        ...

    def explain_missing(self, connection: sa.Connection, table: sa.Table) -> str | None:
        """Say why a table is not found, unless all that it lacks is a migration. A named schema may need one too."""
        ...

    def is_same_database(self, connection: sa.Connection, own: sa.Engine, read_own: Callable[..., Any]) -> bool:
        """Whether a caller's connection leads to the database of `own`. `read_own(work)` runs work on that engine."""
        ...

    def check_database(self, connection: sa.Connection) -> None:
        """Raise Misconfigured for a database that cannot be used, for example because of its encoding."""
        ...

    def keep_plans_on_indexes(self, connection: sa.Connection, metadata: sa.MetaData) -> None:
        """In a transaction that writes: remove statistics that would mislead the planner for good."""
        ...

    def check_caller(self, connection: sa.Connection) -> Caller:
        """Describe the session of a caller. Raises Misconfigured if its transaction cannot be used."""
        ...

    def own_settings(self, connection: sa.Connection, caller: Caller, by_index: bool) -> AbstractContextManager[None]:
        """Use the library's settings in a savepoint of the caller. If the block raises, roll that savepoint back."""
        ...

    def lock_for_writing(self, connection: sa.Connection, table: sa.Table) -> None:
        """Take the write lock in a caller's transaction, if the database has only one."""
        ...

    def beginning_before_writes(self, connection: sa.Connection) -> AbstractContextManager[None]:
        """While the block runs, a rollback of a caller's transaction also undoes its savepoints and its DDL."""
        ...

    def lock_principals(self, connection: sa.Connection) -> None:
        """Wait for other transactions that give a name to a token or a webhook."""
        ...

    def prepare_engine(self, engine: sa.Engine) -> None:
        """Change a new engine, before its first connection."""
        ...

    def prepare_database(self, engine: sa.Engine) -> None:
        """Do what a migration cannot do in its transaction."""
        ...

    def lift_time_limit(self, connection: sa.Connection) -> None:
        """Let a transaction of the library wait for an answer as long as a migration takes."""
        ...

    def on_connect(self, driver: Any, record: Any) -> None:
        """Set up a new connection."""
        ...

    def on_begin(self, connection: sa.Connection) -> None:
        """Begin a transaction, in the way that the option `recovery_begin` says."""
        ...

    def after_begin(self, connection: sa.Connection, begin: Begin) -> None:
        """Complete the beginning of a transaction of the library, after all listeners of the engine have run."""
        ...

    def on_close(self, driver: Any, record: Any) -> None:
        """Do what must be done before a connection is closed."""
        ...

    def on_checkin(self, driver: Any, record: Any) -> None:
        """Reset a connection that returns to the pool."""
        ...

    def is_intact(self, connection: sa.Connection) -> bool:
        """Whether the transaction is open and can be committed. Sends nothing."""
        ...

    def has_transaction(self, connection: sa.Connection) -> bool:
        """Whether the driver has an open transaction, even one that has failed. Sends nothing."""
        ...

    def write_check(self, connection: sa.Connection) -> Callable[[], bool]:
        """Return a function that tells whether the transaction that has just begun has changed a row."""
        ...

    def check_commit(self, connection: sa.Connection) -> None:
        """Raise CommitUnknown if the server has warned that the commit may not be on its standby."""
        ...

    def notify(self, connection: sa.Connection, topics: Collection[str]) -> None:
        """Tell listeners of changed topics: now, or in a transaction when that commits."""
        ...

    def listener(self, connection: sa.Connection) -> Listener | None:
        """Make a listener of a connection that nothing else uses. Return None if it cannot be one."""
        ...

    def insert(self, connection: sa.Connection, insert: sa.Insert, rows: Sequence[Mapping[str, Any]]) -> Rows:
        """Run an INSERT for one or many rows, which have the same columns."""
        ...

    def update_and_insert(
        self,
        connection: sa.Connection,
        update: sa.Update,
        parameters: Mapping[str, Any],
        insert: sa.Insert,
        rows: Sequence[Mapping[str, Any]],
    ) -> Rows:
        """Run an UPDATE and then, if it has changed as many rows as there are to insert, an INSERT."""
        ...

    def update_each(
        self,
        connection: sa.Connection,
        table: sa.Table,
        names: tuple[str, ...],
        by_number: Mapping[int, Sequence[Any]],
        shared: Mapping[str, Any],
    ) -> Rows:
        """Run an UPDATE that gives each row its own values for the columns `names`, and all rows the `shared` ones."""
        ...

    def insert_new(self, table: sa.Table, *key: str) -> sa.Insert:
        """Return an INSERT that skips rows whose `key` is already stored."""
        ...

    def translate(self, error: Exception, phase: Phase) -> RecoveryError:
        """Return the error of the contract for an error of the driver."""
        ...

    def is_retryable(self, error: BaseException) -> bool:
        """Whether the transaction was rolled back for a reason that a second try does not meet, such as a deadlock."""
        ...


def original(error: BaseException) -> BaseException:
    """Return the driver's error, if SQLAlchemy has wrapped one."""
    return error.orig if isinstance(error, DBAPIError) and error.orig is not None else error


def sqlstate(error: BaseException) -> str | None:
    """Return PostgreSQL's code for an error of any of its drivers."""
    driver = original(error)
    return getattr(driver, "sqlstate", None) or getattr(driver, "pgcode", None)


def reported(error: BaseException, field: Literal["message_detail", "source_function"]) -> str | None:
    """Return a field of PostgreSQL's report of an error, from any of its drivers."""
    driver = original(error)
    if (diag := getattr(driver, "diag", None)) is not None:
        return getattr(diag, field, None)
    in_asyncpg = {"message_detail": "detail", "source_function": "server_source_function"}[field]
    return getattr(driver.__cause__, in_asyncpg, None)


def unwrapped(error: Exception) -> Exception:
    """Return the caller's own exception, if it came while SQLAlchemy prepared a statement and was wrapped for that."""
    own = error.orig if type(error) is StatementError else None
    return own if isinstance(own, Exception) and not is_database_error(own) else error


def is_database_error(error: BaseException) -> bool:
    """Whether an error comes from SQLAlchemy or a driver, and not from the caller's own code."""
    if isinstance(error, sa.exc.SQLAlchemyError):
        return True
    packages = {kind.__module__.partition(".")[0] for kind in type(error).__mro__}
    return bool(packages & {"asyncpg", "psycopg", "psycopg2", "sqlite3", "pysqlite3"})


def _code_of(error: BaseException) -> str | None:
    """Return PostgreSQL's or SQLite's code for an error, as people read it."""
    state = sqlstate(error)
    return f"SQLSTATE {state}" if state else getattr(error, "sqlite_errorname", None)


def safe_details(error: BaseException) -> str:
    """Describe a database error by the driver's class, its code and its constraint. Its text may quote rows."""
    driver: Any = original(error)
    if type(driver.__cause__).__module__.startswith("asyncpg"):
        driver = driver.__cause__
    constraint = getattr(getattr(driver, "diag", driver), "constraint_name", None)
    if hasattr(driver, "sqlite_errorname") and (failed := SQLITE_CONSTRAINT.fullmatch(str(driver))):
        constraint = failed[1]
    kind = None if driver is error else type(driver).__name__
    details = ", ".join(filter(None, (kind, _code_of(driver), constraint and f"constraint {constraint}")))
    return f"from a database ({details})" if details else "from a database"


def remove_values(error: BaseException) -> None:
    """Remove parameters and row contents from an error: it becomes a cause, and a log may show it.

    SQLAlchemy prints the parameters. PostgreSQL names the values of a row that breaks a constraint. The error
    of a trigger can say anything.
    """
    if isinstance(error, StatementError):
        error.hide_parameters = True
    driver = original(error)
    cause: Any = driver.__cause__
    sentence = None
    if (diag := getattr(driver, "diag", None)) is not None:
        sentence = _without_values(diag.message_primary, diag.sqlstate, diag.context)
    elif type(cause).__module__.startswith("asyncpg") and getattr(cause, "sqlstate", None):
        sentence = _without_values(cause.args[0], cause.sqlstate, cause.context)
        if cause.sqlstate != DEPENDENT_OBJECTS:  # This one names tables and views, and no values.
            cause.detail = None
        vars(driver)["detail"] = cause.hint = None
        cause.args = (sentence,)
    elif getattr(driver, "sqlite_errorname", None) == "SQLITE_CONSTRAINT_TRIGGER":
        sentence = "A trigger refused the statement."
    if sentence is not None:
        driver.args = (sentence,)
        if driver is not error:
            error.args = (f"({type(driver).__module__}.{type(driver).__name__}) {sentence}",)


def _without_values(sentence: str | None, sqlstate: str | None, context: str | None) -> str | None:
    """Return PostgreSQL's sentence, unless it comes from a function, or quotes a value as those of class 22 do."""
    if context or (sqlstate or "").startswith("22"):
        return f"SQLSTATE {sqlstate}. The message may quote stored data: read it in the server's log."
    return sentence


def translate(backend: Backend, error: Exception, phase: Phase) -> RecoveryError:
    """Return the error of the contract for an error of SQLAlchemy or of the driver."""
    remove_values(error)
    if isinstance(error, RecoveryError):
        return error
    if isinstance(error, PoolTimeout):
        return Busy("All connections in the pool were in use for too long. Nothing was changed. Call again.")
    driver = original(error)
    if isinstance(driver, sa.exc.SQLAlchemyError) or not isinstance(driver, Exception):
        return unknown_failure(driver)
    return backend.translate(driver, phase)


def unknown_failure(error: BaseException) -> StatementFailed:
    """Name an error by its class and its code. Its text may quote stored data."""
    code = _code_of(error)
    name = f"{type(error).__name__}, {code}" if code else type(error).__name__
    return StatementFailed(f"A database statement failed ({name}). Nothing was changed.")


def is_autocommit(bind: sa.Engine | sa.Connection) -> bool:
    """Whether an engine or connection is at the isolation level AUTOCOMMIT."""
    level = bind.get_execution_options().get("isolation_level") or sqlalchemy_internals.isolation_level(bind)
    return str(level).upper() == "AUTOCOMMIT"


def is_prepared(bind: sa.Engine | sa.Connection) -> bool:
    """Whether an engine came from `open_engine` or was given to `prepare_engine`."""
    return bind.dialect in prepared


def refuse_autocommit(bind: sa.Engine | sa.Connection) -> None:
    """Raise Misconfigured for the isolation level AUTOCOMMIT, where nothing can be rolled back."""
    if is_autocommit(bind):
        raise Misconfigured(
            "recovery cannot work at the isolation level AUTOCOMMIT, where a rollback would not take the task back. "
            "Leave it at the default."
        )
