"""The databases that are measured. Every measurement gets new, empty tables, and removes them afterwards."""

from __future__ import annotations

import contextlib
import importlib.util
import os
import secrets
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path

import sqlalchemy as sa

from recovery import AuthContext, Envelope, Misconfigured, Queue, Receiver, migrate, open_engine
from recovery.model.messages import generated_id
from recovery.storage import schema
from recovery.storage.backends.sqlite import drivers

from .postgres import Server, free_port

SENDER = "benchmark"
AUTH = AuthContext(SENDER)
IMAGE = os.environ.get("RECOVERY_POSTGRES_IMAGE") or "postgres:17"
NAMES = {"sqlite": "SQLite", "postgresql": "PostgreSQL"}
LOOPBACK = "127.0.0.1"
WITHOUT_DOCKER = "Use --embedded instead, which starts PostgreSQL without Docker."
STORE_AT_ONCE = 1000
FLEET_CONNECTIONS = 500
START_SECONDS = 60.0
DAY_SECONDS = 24 * 3600
LEASE_SECONDS = 3600
"""Longer than any measurement, so that no task may be claimed twice."""


@dataclass(frozen=True)
class Tables:
    """The tables of one measurement. Worker processes receive this object."""

    url: str
    prefix: str = ""

    def queue(self) -> Queue:
        """Open the queue."""
        return Queue.open(
            self.url, table_prefix=self.prefix, principal=SENDER, allowed_sources={SENDER}, lease_seconds=LEASE_SECONDS
        )

    def receiver(self) -> Receiver:
        """Open the receiver of the replies."""
        return Receiver.open(self.url, table_prefix=self.prefix)

    @property
    def folder(self) -> Path | None:
        """The folder of a SQLite file."""
        url = sa.make_url(self.url)
        return Path(str(url.database)).parent if url.get_backend_name() == "sqlite" else None

    @property
    def schema(self) -> schema.Tables:
        """The tables as SQLAlchemy knows them."""
        return schema.tables(self.prefix)

    @property
    def workers_url(self) -> str:
        """The URL with a name that tells the workers' sessions from all others on PostgreSQL."""
        if self.folder:
            return self.url
        named = sa.make_url(self.url).update_query_dict({"application_name": self.prefix})
        return named.render_as_string(hide_password=False)

    @contextlib.contextmanager
    def connect(self, *, autocommit: bool = False) -> Iterator[sa.Connection]:
        """A connection of its own."""
        engine = open_engine(self.url)
        try:
            with engine.connect() as connection:
                yield connection.execution_options(isolation_level="AUTOCOMMIT") if autocommit else connection
        finally:
            engine.dispose()

    @contextlib.contextmanager
    def snapshot(self) -> Iterator[None]:
        """Keep a snapshot open, as a long report does."""
        with self.connect() as report:
            if self.folder:
                # The engine would warn about a plain BEGIN, which is harmless in a transaction that only reads.
                drivers.execute(report.connection.dbapi_connection, "BEGIN")
            else:
                report.exec_driver_sql("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
            report.scalar(sa.select(sa.func.count()).select_from(self.schema.pauses))
            yield

    @contextlib.contextmanager
    def begin(self) -> Iterator[sa.Connection]:
        """A transaction on a connection of its own."""
        with self.connect() as connection, connection.begin():
            yield connection


@dataclass(frozen=True)
class Database:
    """A database, and its name in the report. If its server is ours, `crash` kills it and starts it again."""

    name: str
    url: str
    crash: Callable[[], None] | None = None

    @property
    def is_sqlite(self) -> bool:
        return self.url.startswith("sqlite")

    @property
    def is_ours(self) -> bool:
        """Whether this is a server that was started for the run."""
        return self.crash is not None

    @contextlib.contextmanager
    def new_tables(self) -> Iterator[Tables]:
        """Create empty tables: in a new file beside the SQLite file, or with a prefix of their own on PostgreSQL."""
        if self.is_sqlite:
            with self.new_file() as url:
                migrate(url)
                yield Tables(url)
            return
        tables = Tables(self.url, f"bench_{secrets.token_hex(4)}_")
        migrate(tables.url, table_prefix=tables.prefix)
        try:
            yield tables
        finally:
            _drop(tables)

    @contextlib.contextmanager
    def new_database(self) -> Iterator[str]:
        """The URL of an empty database on the same server or disk."""
        if self.is_sqlite:
            with self.new_file() as file_url:
                yield file_url
            return
        name = f"bench_{secrets.token_hex(4)}"
        with Tables(self.url).connect(autocommit=True) as connection:
            try:
                connection.exec_driver_sql(f"CREATE DATABASE {name}")
            except sa.exc.ProgrammingError as error:
                raise Misconfigured(
                    "This scenario creates databases. Give the role CREATEDB, or use --embedded."
                ) from error
            try:
                url = sa.make_url(self.url).set(drivername="postgresql", database=name)
                yield url.render_as_string(hide_password=False)
            finally:
                connection.exec_driver_sql(f"DROP DATABASE {name} WITH (FORCE)")

    @contextlib.contextmanager
    def new_file(self) -> Iterator[str]:
        """The URL of a SQLite file that does not exist yet, on the same disk as the one that was named."""
        url = sa.make_url(self.url)
        parent = Path(url.database or "").absolute().parent
        if not os.access(parent, os.W_OK):
            raise Misconfigured(f"{parent} is no folder in which you may write. Name a file elsewhere with --url.")
        with tempfile.TemporaryDirectory(prefix="recovery-bench-", dir=parent) as folder:
            yield url.set(database=f"{folder}/bench.db").render_as_string()


def prepare_for_fleet(database: Database) -> None:
    """Restart a server of ours with room for a fleet's connections and, if it has that, with `pg_stat_statements`."""
    with Tables(database.url).connect(autocommit=True) as connection:
        connection.exec_driver_sql(f"ALTER SYSTEM SET max_connections = {FLEET_CONNECTIONS}")
        if connection.exec_driver_sql("SELECT 1 FROM pg_available_extensions WHERE name = 'pg_stat_statements'").all():
            connection.exec_driver_sql("ALTER SYSTEM SET shared_preload_libraries = 'pg_stat_statements'")
    assert database.crash is not None
    database.crash()


def _drop(tables: Tables) -> None:
    with tables.begin() as connection:
        names = [name for name in sa.inspect(connection).get_table_names() if name.startswith(tables.prefix)]
        if names:
            connection.exec_driver_sql(f"DROP TABLE {', '.join(names)} CASCADE")


def named(url: str) -> Database:
    """The database of a URL. Raises Misconfigured if the library cannot open such a URL."""
    engine = open_engine(url)
    engine.dispose()
    return Database(NAMES[engine.dialect.name], url)


def temporary_sqlite() -> Database:
    """SQLite files in the folder for temporary files."""
    return Database(NAMES["sqlite"], f"sqlite:///{tempfile.gettempdir()}/bench.db")


@contextlib.contextmanager
def embedded() -> Iterator[Database]:
    """A PostgreSQL server for this run."""
    require("--embedded", "psycopg")
    with contextlib.closing(Server.create(durable=True)) as server:

        def crash() -> None:
            server.stop_immediate()
            server.start()

        yield Database(NAMES["postgresql"], server.admin_url, crash)


@contextlib.contextmanager
def container(image: str) -> Iterator[Database]:
    """A PostgreSQL server in a container for this run."""
    try:
        require("--container", "psycopg", "testcontainers")
    except Misconfigured as error:
        raise Misconfigured(f"{error}\n{WITHOUT_DOCKER}") from error
    from docker.errors import DockerException
    from testcontainers.community.postgres import PostgresContainer

    try:
        server = PostgresContainer(image, password=secrets.token_hex(16))
        docker = server.get_docker_client()
    except DockerException as error:
        reason = "--container needs Docker, which is not installed, is not running, or is closed to this user."
        raise Misconfigured(f"{reason} {WITHOUT_DOCKER}") from error
    try:
        # A port that Docker chooses would change with a restart.
        is_local = docker.host() in ("localhost", LOOPBACK)  # Otherwise, its loopback would be out of reach.
        server.ports["5432"] = (LOOPBACK if is_local else "", free_port())  # type: ignore[assignment]
        server.start()
    except DockerException as error:
        raise Misconfigured(f"--container could not start {image} with Docker: {error}\n{WITHOUT_DOCKER}") from error

    def crash() -> None:
        server.get_wrapped_container().kill()
        server.get_wrapped_container().start()
        _wait_for(url)

    try:
        is_mapped = docker.get_connection_mode().use_mapped_port
        url = server.get_connection_url(LOOPBACK if is_local and is_mapped else None, driver=None)
        yield Database("PostgreSQL in a container", url, crash)
    finally:
        server.stop()


def require(option: str, *modules: str) -> None:
    """Raise Misconfigured unless these modules are installed."""
    if missing := [module for module in modules if importlib.util.find_spec(module) is None]:
        packages = " ".join("'psycopg[binary]'" if module == "psycopg" else module for module in missing)
        raise Misconfigured(f"{option} needs {' and '.join(missing)}: pip install {packages}")


def _wait_for(url: str) -> None:
    import psycopg

    until = time.monotonic() + START_SECONDS
    while True:
        try:
            return psycopg.connect(url, connect_timeout=2).close()
        except psycopg.OperationalError:
            if time.monotonic() > until:
                raise
            time.sleep(0.05)


def unique_name() -> str:
    """A beginning for the ids of messages that no earlier ones have."""
    return secrets.token_hex(6)


def messages(count: int, name: str = "message", *, padding_bytes: int = 0) -> Iterator[Envelope]:
    """Small messages with the ids `name-0`, `name-1` and so on."""
    deadline = time.time() + DAY_SECONDS
    padding = {"padding": "x" * padding_bytes} if padding_bytes > 0 else {}
    for number in range(count):
        yield Envelope(f"{name}-{number}", SENDER, {"number": number, **padding}, deadline)


def store(
    queue: Queue, count: int, name: str = "message", *, padding_bytes: int = 0, keep: str | None = None
) -> set[str]:
    """Store new messages in large transactions, and return their task ids. With `keep`, they want no reply."""
    envelopes = list(messages(count, name, padding_bytes=padding_bytes))
    if keep is not None:
        envelopes = [replace(envelope, message_id=generated_id(), keep=keep, reply_to=None) for envelope in envelopes]
    batches = (envelopes[first : first + STORE_AT_ONCE] for first in range(0, count, STORE_AT_ONCE))
    return {ack.task_id for batch in batches for ack in queue.receive_all(batch, AUTH)}
