"""Create or upgrade the tables: all or nothing, by any number of processes at once.

The revisions are in `migrations/`. Alembic is imported only here, when it is needed.
"""

from __future__ import annotations

import io
import logging
import random
import time
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import sqlalchemy as sa

from recovery.errors import Busy, Misconfigured, SchemaMismatch, StatementFailed
from recovery.storage import backends, release_905cba8
from recovery.storage.database import check_schema, missing_columns, stored_revision
from recovery.storage.schema import VERSION, tables
from recovery.storage.settings import data_folder, make_data_folder, url_or_default
from recovery.storage.transactions import Transactions

if TYPE_CHECKING:
    from alembic.config import Config

log = logging.getLogger("recovery")

WAIT_SECONDS: Final = 60.0
"""How long to wait for another process that upgrades the same database, or for its readers."""
DEPENDENT_OBJECTS: Final = "2BP01"
NAME_TAKEN: Final = (
    "The database already has a table or index with a name that recovery needs. Choose a table_prefix. "
    "Nothing was changed."
)


def migrate(
    url: str | sa.URL | None = None, *, table_prefix: str = "", report: Callable[[str], object] = log.info
) -> str:
    """Create or upgrade the tables and, on SQLite, the file. Return the revision. If it raises, nothing was changed.

    Without a URL, this is the database that `Queue.open()` uses. The tables of a newer release stay as they are.
    During an upgrade, `report` is called with lines of progress.
    """

    def run_revisions(connection: sa.Connection) -> None:
        if (stored_revision(connection, tables(table_prefix)) or "") < VERSION:
            _run_alembic(_config(table_prefix, connection=connection, report=report), "head")

    return upgrade(url_or_default(url), table_prefix, run_revisions)


def upgrade(url: str | sa.URL, table_prefix: str, run_revisions: Callable[[sa.Connection], None]) -> str:
    """Call `run_revisions` in a transaction, while no other process upgrades this database. Return the revision."""
    url = backends.parse_url(url)
    if url.database and Path(url.database).parent == data_folder():
        make_data_folder()
    wanted = tables(table_prefix)
    engine = backends.open_engine(url, create=True, pool_size=1, busy_seconds=WAIT_SECONDS)
    backend = backends.backend_of(engine)

    def work(connection: sa.Connection) -> str:
        backend.lock_for_migration(connection)
        run_revisions(connection)
        revision = stored_revision(connection, wanted) or ""
        if revision >= VERSION:  # `alembic upgrade REVISION` may stop before.
            check_schema(connection, wanted)
            if missing := missing_columns(connection, wanted):
                raise SchemaMismatch(f"The tables lack {missing[0]}, and cannot be upgraded. Restore a backup.")
        return revision

    try:
        _prepare_database(engine)
        return _repeated_while_busy(lambda: Transactions(engine, WAIT_SECONDS).write(work, by_index=False))
    except StatementFailed as error:
        if "already exists" in str(error.__cause__) or "there is already" in str(error.__cause__):
            raise Misconfigured(NAME_TAKEN) from error.__cause__
        details = getattr(backends.original(error.__cause__ or error), "diag", None)
        if details is not None and details.sqlstate == DEPENDENT_OBJECTS:
            raise Misconfigured(
                f"The upgrade has to replace a table, but {details.message_detail}. Drop that, upgrade, and create it "
                "again. Nothing was changed."
            ) from error.__cause__
        raise
    finally:
        engine.dispose()


def _prepare_database(engine: sa.Engine) -> None:
    backend = backends.backend_of(engine)
    try:
        backend.prepare_database(engine)
    except Exception as error:
        if backends.is_database_error(error):
            raise backends.translate(backend, error, "work") from error
        raise


def migration_sql(url: str | sa.URL, *, table_prefix: str = "", from_revision: str | None = None) -> str:
    """Return the statements that create the tables, or upgrade those of `from_revision`. Connects to nothing."""
    tables(table_prefix)
    if from_revision is not None and not (len(from_revision) == len(VERSION) and from_revision.isdecimal()):
        raise Misconfigured(f"A revision is a number from 0001 to {VERSION}, as in the table recovery_version.")
    text = io.StringIO()
    dialect = backends.parse_url(url).get_backend_name()
    converts = from_revision == release_905cba8.REVISION
    revisions = "head" if from_revision is None else f"{'0001' if converts else from_revision}:head"
    _run_alembic(_config(table_prefix, text, dialect=dialect, converts=converts, report=log.debug), revisions, sql=True)
    return text.getvalue()


def _repeated_while_busy(upgrade: Callable[[], str]) -> str:
    """An upgrade gives up its place after short waits, because every claim waits behind it."""
    give_up_at = time.monotonic() + WAIT_SECONDS
    while True:
        try:
            return upgrade()
        except Busy:
            if time.monotonic() > give_up_at:
                raise
        time.sleep(random.uniform(0.1, 1.0))


def _run_alembic(config: Config, revisions: str, *, sql: bool = False) -> None:
    from alembic import command
    from alembic.util import CommandError

    try:
        command.upgrade(config, revisions, sql=sql)
    except CommandError as error:
        if "locate revision" in str(error):
            raise SchemaMismatch(f"This release knows only the revisions 0001 to {VERSION}.") from error
        raise Misconfigured(str(error)) from error


def _config(table_prefix: str, text: io.StringIO | None = None, **attributes: Any) -> Config:
    from alembic.config import Config

    config = Config(output_buffer=text or io.StringIO(), stdout=io.StringIO())
    # A percent sign would be read as a placeholder.
    config.set_main_option("script_location", str(_migrations_folder()).replace("%", "%%"))
    config.attributes.update(attributes, table_prefix=table_prefix)
    return config


def _migrations_folder() -> Path:
    """In the installed package, or beside it in a checkout."""
    package = Path(__file__).resolve().parents[1]
    for folder in (package / "migrations", package.parent / "migrations"):
        if (folder / "env.py").is_file():
            return folder
    raise Misconfigured("The migrations are missing. Install recovery again.")
