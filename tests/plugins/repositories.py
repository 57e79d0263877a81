"""With RECOVERY_TEST_REPOSITORIES set, every Queue and Receiver that a test opens goes through the repositories.

Each call that a repository also offers then runs in a transaction of an application's own engine. The variable is
`plain`, or `psycopg` or `asyncpg` for the async classes. On SQLite, both of these use aiosqlite.
"""

import asyncio
import logging
import os
import threading
from collections import Counter
from functools import wraps

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import create_async_engine

import recovery
from recovery import Busy, Fenced, Queue, Receiver
from recovery.storage.database import Database

VARIABLE = "RECOVERY_TEST_REPOSITORIES"
WAY = os.environ.get(VARIABLE)
REPOSITORIES = {Queue: ("InboxRepository", "TaskRepository", "OutboxRepository"), Receiver: ("ReceiptRepository",)}
WITHOUT_CALLS = {}
"""The files that make no call of a repository, each with its reason."""
call_counts = Counter()
in_own_transactions = pytest.mark.skipif(bool(WAY), reason="The clause does not hold in the caller's transaction.")


def timeout_arguments(url, seconds):
    """`busy_seconds` applies only to the queue's own connections, so an application tells its driver."""
    if url.get_backend_name() == "sqlite":
        return {"timeout": seconds}
    milliseconds = round(1000 * seconds)
    if url.get_driver_name() == "asyncpg":
        return {"server_settings": {"lock_timeout": str(milliseconds)}}
    return {"options": f"{url.query.get('options', '')} -c lock_timeout={milliseconds}"}


class PlainApplication:
    """Calls the repositories on an engine with the defaults of SQLAlchemy and of the server, and a lock timeout."""

    def __init__(self, url, busy_seconds):
        self._engine = sa.create_engine(url, connect_args=timeout_arguments(url, busy_seconds))

    def call(self, kind, settings, method, arguments, options):
        with self._engine.begin() as connection:
            try:
                return getattr(getattr(recovery, kind)(connection, settings), method)(*arguments, **options)
            except Fenced:  # The call may have noted that a cancelled task has stopped (5.15).
                connection.commit()
                raise

    def close(self):
        self._engine.dispose()


class AsyncApplication:
    """Calls the async repositories in an event loop that has a thread of its own."""

    def __init__(self, url, busy_seconds):
        url = url.set(drivername="sqlite+aiosqlite" if url.get_backend_name() == "sqlite" else f"postgresql+{WAY}")
        self._engine = create_async_engine(url, connect_args=timeout_arguments(url, busy_seconds))
        logging.getLogger("aiosqlite").setLevel(logging.INFO)  # Below this level, the driver logs every parameter.
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._thread.start()

    def call(self, kind, settings, method, arguments, options):
        async def call():
            async with self._engine.begin() as connection:
                repository = getattr(recovery, f"Async{kind}")(connection, settings)
                try:
                    return await getattr(repository, method)(*arguments, **options)
                except Fenced:
                    await connection.commit()
                    raise

        return self._run(call())

    def close(self):
        self._run(self._engine.dispose())
        self._run(self._loop.shutdown_default_executor())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    def _run(self, coroutine):
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result()


class Detour:
    """Sends the calls of one Queue or Receiver to an application, which is started on first use in each process."""

    def __init__(self, url, file):
        self._url = url
        self._file = file
        self._applications = {}
        self._lock = threading.Lock()

    def call(self, kind, settings, method, arguments, options):
        call_counts[self._file] += 1
        while True:
            try:
                return self._application(settings).call(kind, settings, method, arguments, options)
            except Busy as error:
                if "deadlock" not in str(error):  # After a deadlock, the application repeats its transaction.
                    raise

    def close(self):
        if (application := self._applications.pop(os.getpid(), None)) is not None:
            application.close()

    def _application(self, settings):
        with self._lock:
            if os.getpid() not in self._applications:
                kind = PlainApplication if WAY == "plain" else AsyncApplication
                self._applications[os.getpid()] = kind(self._url, settings.busy_seconds)
            return self._applications[os.getpid()]


def detoured(method, kind, detours):
    """Return a replacement for a method of Queue or Receiver."""

    @wraps(method)
    def call(database, /, *arguments, **options):
        if database not in detours:
            return method(database, *arguments, **options)
        if method.__name__ == "accept" and len(arguments) < 3:
            options.setdefault("apply", database._apply)
        return detours[database].call(kind, database.settings, method.__name__, arguments, options)

    return call


@pytest.fixture(autouse=bool(WAY))
def through_repositories(request, monkeypatch):
    """Give each queue and receiver a detour when it is opened by its URL, and remove that when it is closed."""
    open_database = Database.open.__func__
    close_database = Database.close
    detours = {}

    def open_with_detour(cls, url=None, **options):
        database = open_database(cls, url, **options)
        own_url = database.engine.url
        if str(url).endswith("?mode=ro"):  # SQLAlchemy takes this option only in a URI.
            own_url = own_url.set(database=f"file:{own_url.database}", query={"mode": "ro", "uri": "true"})
        detours[database] = Detour(own_url, request.path)
        return database

    def close_with_detour(database):
        if (detour := detours.pop(database, None)) is not None:
            detour.close()
        close_database(database)

    monkeypatch.setattr(Database, "open", classmethod(open_with_detour))
    monkeypatch.setattr(Database, "close", close_with_detour)
    for owner, kinds in REPOSITORIES.items():
        for kind in kinds:
            for name in dir(getattr(recovery, kind)):
                if not name.startswith("_"):
                    monkeypatch.setattr(owner, name, detoured(getattr(owner, name), kind, detours))
    yield
    for detour in detours.values():
        detour.close()


@pytest.fixture(scope="module", autouse=bool(WAY))
def reaches_repositories(request):
    """Fail the run if a file's tests have passed without any call of a repository."""
    yield
    has_reason = request.path.name in WITHOUT_CALLS
    assert bool(call_counts[request.path]) != has_reason, f"{request.path.name}: update WITHOUT_CALLS in {__file__}"
