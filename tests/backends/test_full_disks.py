"""A disk that fills up under a queue, and has room again (10.1). Needs root, to mount small disks in memory."""

from __future__ import annotations

import itertools
import os
import random
import shutil
import subprocess
import tempfile
from pathlib import Path

import pytest
import sqlalchemy as sa
from psycopg import sql

from benchmarks.harness.postgres import give_to_server_user
from recovery import Queue, Receiver, Unavailable, migrate, open_engine
from tests.plugins.queues import AUTH, SETTINGS, envelope

pytestmark = [pytest.mark.slow, pytest.mark.skipif(os.geteuid() != 0, reason="needs root")]
ROOM_BYTES = 512 * 1024
MESSAGE_BYTES = 8_000


class Disk:
    """A small disk, most of which is taken by one file."""

    def __init__(self, size_mib: int) -> None:
        self.folder = Path(tempfile.mkdtemp(prefix="recovery-disk-"))
        subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size_mib}m", "tmpfs", self.folder], check=True)
        give_to_server_user(self.folder)

    def fill(self) -> None:
        """Leave little room."""
        size = shutil.disk_usage(self.folder).free - ROOM_BYTES
        (self.folder / "ballast").write_bytes(b"\0" * size)

    def make_room(self) -> None:
        """Delete the file."""
        (self.folder / "ballast").unlink()

    def close(self) -> None:
        """Unmount it."""
        subprocess.run(["umount", "--lazy", self.folder], check=True)
        self.folder.rmdir()


@pytest.fixture
def disk(backend):
    """The disk that has the database."""
    made = Disk(4 if backend == "sqlite" else 24)
    yield made
    made.close()


@pytest.fixture
def url(backend, disk, request):
    """The URL of a migrated database on that disk."""
    if backend == "sqlite":
        yield f"sqlite:///{disk.folder}/recovery.db"
        return
    server = request.getfixturevalue("private_postgres")
    place = disk.folder / "tables"
    place.mkdir()
    give_to_server_user(disk.folder)
    name = sql.Identifier(disk.folder.name)
    server.administer(sql.SQL("CREATE TABLESPACE {} LOCATION {}").format(name, sql.Literal(str(place))))
    found = server.create_database()
    database = sql.Identifier(sa.make_url(found).database)
    server.administer(sql.SQL("ALTER DATABASE {} SET TABLESPACE {}").format(database, name))
    yield found
    server.drop_database(found)
    server.administer(sql.SQL("DROP TABLESPACE {}").format(name))


def text(seed, size):
    """A text that no database can compress."""
    return random.Random(seed).randbytes(size // 2).hex()


def until_full(call):
    """Call it with 0, 1, 2 and so on until the disk is full. Return how often it succeeded."""
    for number in itertools.count():
        try:
            call(number)
        except Unavailable as error:
            assert "disk" in str(error)
            return number
    raise AssertionError


def test_10_1_a_full_disk(url, disk, clock):
    """What was acknowledged is stored, what was refused is not, and both can go on when there is room."""
    migrate(url)
    with Queue.open(url, **SETTINGS, clock=clock) as queue, Receiver.open(url, clock=clock) as receiver:

        def send(number):
            return queue.receive(envelope(f"m-{number}", payload={"text": text(number, MESSAGE_BYTES)}), AUTH)

        send(0)
        claim = queue.claim("w")
        disk.fill()
        stored = until_full(send)
        assert stored == queue.counts().received > 1
        with pytest.raises(Unavailable):
            queue.finish(claim, text("result", 900_000))
        with pytest.raises(Unavailable):
            receiver.accept("reply:1", text("reply", 900_000))
        assert (queue.task(claim.task_id).state, receiver.effect_count()) == ("running", 0)
        disk.make_room()
        queue.finish(queue.renew(claim), text("result", 100_000))
        assert not receiver.accept("reply:1", text("reply", 100_000)).duplicate
        assert [send(number).duplicate for number in range(stored + 2)] == [True] * stored + [False] * 2
    engine = open_engine(url)
    with engine.connect() as connection:
        if engine.dialect.name == "sqlite":
            assert connection.exec_driver_sql("PRAGMA integrity_check").scalar() == "ok"
    engine.dispose()
