"""Reads and locks the queue's tables at either end of a move."""

from __future__ import annotations

from collections.abc import Generator, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final, TypeVar

import sqlalchemy as sa

from recovery.model.encoding.display import printable
from recovery.model.suggestions import suggested, suggesting
from recovery.storage import backends
from recovery.storage.backends.postgresql import migrations as locks
from recovery.storage.migrate import translating_errors
from recovery.storage.moves import marks, streams
from recovery.storage.moves.marks import Marks
from recovery.storage.settings import Settings
from recovery.storage.transactions import Transactions, Work
from recovery.storage.urls import without_password

R = TypeVar("R")
SCHEMA_OF_TABLES: Final = sa.text(
    "SELECT coalesce((SELECT nspname FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace"
    " WHERE pg_class.oid = to_regclass(:version)), current_schema())"
)


class QueueTables:
    """The queue's tables in one database. They need not exist yet."""

    def __init__(self, url: str | sa.URL, settings: Settings) -> None:
        self.url = backends.parse_url(url)
        self.engine = backends.open_engine(self.url, busy_seconds=locks.WAIT_SECONDS)
        self.backend = backends.backend_of(self.engine)
        self.settings = settings.for_backend(self.backend)
        self.tables = self.settings.tables
        self.options = {
            "url": without_password(url),
            "schema": self.tables.schema,
            "table_prefix": self.tables.prefix or None,
        }
        self._transactions = Transactions(self.engine, locks.WAIT_SECONDS)

    def close(self) -> None:
        """Close the connections."""
        self.engine.dispose()

    def command(self, name: str, **options: str | bool) -> str:
        """Return a `recovery` command line for these tables."""
        with suggesting({}):
            return suggested(name, **options, **self.options)

    def describe(self) -> str:
        """Return the URL without its password, followed by the schema and the table prefix if they are set."""
        details = (f"{name.replace('_', ' ')} {value}" for name, value in self.options.items() if value)
        return printable(", ".join(details).removeprefix("url "))

    def exists(self) -> bool:
        """Return False for a SQLite file that has yet to be created."""
        return self.engine.dialect.name != "sqlite" or Path(str(self.url.database)).exists()

    def read(self, work: Work[R]) -> R:
        """Run a function in a read-only transaction."""
        return self._transactions.read(work)

    def write(self, work: Work[R], *, locks_tables: bool = True) -> R:
        """Run a function in a transaction without a time limit, holding the same locks as a migration."""

        def locked(connection: sa.Connection) -> R:
            self.backend.lift_time_limit(connection)
            dialect = connection.dialect.name
            with locks.exclusively(connection.exec_driver_sql, dialect, self.tables.schema, self.tables.version.name):
                if dialect == "postgresql" and locks_tables:
                    locks.lock_naming_blockers(connection, dict.fromkeys(self.tables.names(), locks.EXCLUSIVE))
                streams.lift_limits(connection)
                return work(connection)

        return self._transactions.write(locked, by_index=False)

    def marks(self) -> Marks:
        """Return what is recorded here about moves."""
        return self.read(lambda connection: marks.read(connection, self.tables))

    def reopen(self) -> None:
        """Let the source of a move accept writes again, and discard the id of that move."""
        self.write(lambda connection: marks.reopen(connection, self.tables))

    def schema(self) -> str | None:
        """Return the schema that has the tables, or will get them. The search path selects it if none was named."""
        if self.tables.schema or not self.backend.has_schemas:
            return self.tables.schema
        version = {"version": self.tables.version.name}
        name: str | None = self.read(lambda connection: connection.scalar(SCHEMA_OF_TABLES, version))
        return name

    def count(self, table: sa.Table) -> int:
        """Return the number of rows in a table."""
        with self._reading() as connection:
            return connection.execute(sa.select(sa.func.count()).select_from(table)).scalar_one()

    def stream(self, table: sa.Table) -> Generator[streams.Row]:
        """Yield every row of a table."""
        with self._reading() as connection:
            yield from streams.stream(connection, table)

    @contextmanager
    def _reading(self) -> Iterator[sa.Connection]:
        # Errors are translated here, or they would be taken for the target's.
        with translating_errors(self.backend), self.engine.connect() as connection:
            streams.lift_limits(connection)
            yield connection
