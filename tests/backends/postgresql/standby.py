"""A PostgreSQL server and its synchronous standby, which takes its place when it crashes."""

from __future__ import annotations

import contextlib
import secrets
import shutil
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import psycopg

from benchmarks.harness.postgres import NoPostgres, give_to_server_user, program_folders, run_program, server_user
from tests.plugins.ports import free_port

PROGRAMS = ("initdb", "pg_ctl", "postgres", "pg_basebackup", "pg_rewind")
SETTINGS = """
listen_addresses = '127.0.0.1'
unix_socket_directories = ''
wal_log_hints = on
wal_keep_size = '256MB'
synchronous_standby_names = '{standbys}'
"""
PATIENCE_SECONDS = 60.0


class Server:
    """One of the two. Its address stays the same, whether it is the primary or the standby."""

    def __init__(self, programs: Path, folder: Path, name: str, password: str) -> None:
        self._programs, self._folder, self._password = programs, folder, password
        self._data = folder / name
        self.port = free_port()
        self._address = f"host=127.0.0.1 port={self.port} user=recovery passfile={folder}/passfile dbname=postgres"

    def create(self, standbys: str) -> None:
        """Create an empty cluster. No COMMIT succeeds before one of the `standbys` has it."""
        login = ("--username=recovery", "--auth=scram-sha-256", f"--pwfile={self._folder}/password")
        self._run("initdb", f"--pgdata={self._data}", *login, "--encoding=UTF8", "--no-locale", "--no-sync")
        with (self._data / "postgresql.conf").open("a") as file:
            file.write(SETTINGS.format(standbys=standbys))

    def start(self) -> None:
        """Start it, and return when it accepts connections."""
        log = self._folder / f"{self._data.name}.log"
        self._run("pg_ctl", "start", "--wait", f"--pgdata={self._data}", f"--log={log}", f"--options=-p {self.port}")

    def crash(self) -> None:
        """End all of its processes without any preparation."""
        self._run("pg_ctl", "stop", "--mode=immediate", f"--pgdata={self._data}")

    def copy(self, primary: Server) -> None:
        """Become a copy of a running primary."""
        source = f"--dbname={primary._address}"
        self._run("pg_basebackup", source, f"--pgdata={self._data}", "--write-recovery-conf", "--checkpoint=fast")

    def rewind(self, primary: Server) -> None:
        """After a crash, forget what the new primary does not have, and become its standby."""
        primary.ask("CHECKPOINT")  # Writes down that it was promoted.
        source = f"--source-server={primary._address}"
        self._run("pg_rewind", source, f"--target-pgdata={self._data}", "--write-recovery-conf")

    def promote(self) -> None:
        """Make a standby the primary."""
        self._run("pg_ctl", "promote", f"--pgdata={self._data}", "--wait")

    def ask(self, statement: str) -> Any:
        """Run a statement, and return its value if it has one."""
        with psycopg.connect(self._address, password=self._password, autocommit=True) as connection:
            cursor = connection.execute(statement)
            return cursor.fetchone()[0] if cursor.description else None

    def _run(self, program: str, *arguments: str) -> None:
        run_program(self._programs / program, *arguments, folder=self._folder)


class Pair:
    """Two servers. `url` names both, and leads to the one that can write."""

    def __init__(self, programs: Path, folder: Path, *, is_synchronous: bool) -> None:
        password = secrets.token_hex(16)
        for name, text in (("password", password), ("passfile", f"*:*:*:recovery:{password}\n")):
            (folder / name).touch(mode=0o600)
            (folder / name).write_text(text)
        give_to_server_user(folder)
        self.primary, self.standby = (Server(programs, folder, name, password) for name in "ab")
        hosts = f"host=127.0.0.1,127.0.0.1&port={self.primary.port},{self.standby.port}"
        self.url = f"postgresql://recovery:{password}@/postgres?{hosts}&target_session_attrs=read-write"
        self.primary.create("*" if is_synchronous else "")
        self.primary.start()
        self.standby.copy(self.primary)
        self.standby.start()
        self.wait_for_standby()

    def fail_over(self, *, outage_hook: Callable[[Server], None] | None = None) -> None:
        """Crash the primary, promote the standby, and let the crashed server follow it.

        If `outage_hook` is given, it is first called with the primary while the standby is down.
        """
        if self.primary.ask("SELECT pg_is_in_recovery()"):  # The last failover was in another process.
            self.primary, self.standby = self.standby, self.primary
        if outage_hook:
            self.standby.crash()
            outage_hook(self.primary)
        self.primary.crash()
        if outage_hook:
            self.standby.start()
        self.standby.promote()
        self.primary.rewind(self.standby)
        self.primary.start()
        self.primary, self.standby = self.standby, self.primary
        self.wait_for_standby()

    def wait_for_standby(self) -> None:
        """Return when the standby has everything."""
        until(lambda: self.primary.ask("SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'"))


@contextlib.contextmanager
def new_pair(*, is_synchronous: bool = True) -> Iterator[Pair]:
    """Create a pair. It ends with this process, however that ends."""
    programs = next((one for one in program_folders() if all((one / name).is_file() for name in PROGRAMS)), None)
    if programs is None:
        raise NoPostgres(f"No folder with PostgreSQL's programs has all of {', '.join(PROGRAMS)}.")
    folder = Path(tempfile.mkdtemp(prefix="recovery-pair-"))
    stop = 'read -r line; for name in a b; do "$0" stop --pgdata="$1/$name" --mode=immediate --silent; done'
    guard = subprocess.Popen(
        ["/bin/sh", "-c", f'{stop}; rm -rf "$1"', programs / "pg_ctl", folder],
        cwd="/",
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        start_new_session=True,  # Ctrl-C does not reach it.
        **server_user(),
    )
    try:
        yield Pair(programs, folder, is_synchronous=is_synchronous)
    finally:
        guard.communicate(b"\n", timeout=PATIENCE_SECONDS)
        shutil.rmtree(folder, ignore_errors=True)


def until(condition: Callable[[], object]) -> None:
    """Wait until something is true. A server that does not answer yet is asked again."""
    end = time.monotonic() + PATIENCE_SECONDS
    while True:
        with contextlib.suppress(psycopg.OperationalError):
            if condition():
                return
        assert time.monotonic() < end, "the servers did not come to the expected state"
        time.sleep(0.02)  # The servers send no event, so their state is polled.
