"""Fixtures: a PgBouncer in transaction mode in front of the tests' PostgreSQL server."""

import os
import shutil
import subprocess
import tempfile
import time
from pathlib import Path

import pytest
import sqlalchemy as sa

from benchmarks.harness.postgres import give_to_server_user, server_user

SERVER_CONNECTIONS = 2
START_SECONDS = 10.0
CONFIGURATION = """[databases]
* = host={host} port={port} user={username} password={password}
[pgbouncer]
unix_socket_dir = {folder}
auth_type = any
pool_mode = transaction
default_pool_size = {connections}
"""


@pytest.fixture(scope="module")
def socket_folder(postgres_server):
    """The folder with the socket of a PgBouncer in front of the server of the tests."""
    program = shutil.which("pgbouncer", path=f"{os.environ.get('PATH')}:/usr/sbin")
    assert program, "This test needs PgBouncer: apt-get install pgbouncer"
    folder = Path(tempfile.mkdtemp(prefix="recovery-pgbouncer-"))
    server = sa.make_url(postgres_server.admin_url)._asdict()
    server["port"] = server["port"] or 5432
    file = folder / "pgbouncer.ini"
    file.write_text(CONFIGURATION.format(**server, folder=folder, connections=SERVER_CONNECTIONS))
    give_to_server_user(folder)
    # The shell kills PgBouncer when its input closes, which also happens if the tests crash. It then waits until
    # PgBouncer has exited, so that nothing changes the folder while it is being deleted.
    script = '"$0" -q "$1" <&- & read -r line; kill -KILL $!; wait'
    guard = subprocess.Popen(["/bin/sh", "-c", script, program, file], stdin=subprocess.PIPE, **server_user())
    until = time.monotonic() + START_SECONDS
    while not list(folder.glob(".s.PGSQL.*")):
        assert time.monotonic() < until, "PgBouncer did not start"
        time.sleep(0.02)
    yield folder
    guard.communicate(b"\n")
    shutil.rmtree(folder)


@pytest.fixture
def pooled(socket_folder):
    """Returns the URL through PgBouncer for the URL of a database."""
    return lambda url: f"postgresql://me@/{sa.make_url(url).database}?host={socket_folder}&port=6432"
