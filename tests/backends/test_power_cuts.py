"""Nothing that was acknowledged is lost in a simulated power cut (9.3). Needs root, to mount loop devices.

The database is on ext4 in an image file. What the file system has not written to its device is missing from that file.
So a copy of it, made after all processes were killed, is what a disk would hold after a power cut.
"""

import contextlib
import os
import random
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import psutil
import pytest

from recovery import Queue, migrate
from tests.plugins.pg_server import start_server
from tests.plugins.seeds import SEED

pytestmark = [pytest.mark.release(part="tortures"), pytest.mark.skipif(os.geteuid() != 0, reason="needs root")]
CUTS = 7
PROGRAM = """
import os, sys, recovery, sqlalchemy as sa

url, is_durable = sys.argv[1], sys.argv[2] == "True"
queue = recovery.Queue.open(url, principal="shop")
if not is_durable and url.startswith("sqlite"):
    sa.event.listen(queue.engine.pool, "checkout", lambda driver, *_: driver.execute("PRAGMA synchronous = OFF"))
while True:
    for _ in range(2):
        os.write(1, f"sent {queue.send('default', {'text': 'x' * 2000}).task_id}\\n".encode())
    if claim := queue.claim("w"):
        queue.finish(claim, 1)
        os.write(1, f"done {claim.task_id}\\n".encode())
"""


class Disk:
    """An image with ext4 that is mounted. Its journal is committed only when a program asks for that."""

    def __init__(self):
        self._home = Path(tempfile.mkdtemp(prefix="recovery-power-"))
        self._home.chmod(0o755)
        self._image, self.folder = self._home / "image", self._home / "disk"
        self.folder.mkdir()
        at_once = "lazy_itable_init=0,lazy_journal_init=0"  # Otherwise the kernel writes while the image is copied.
        subprocess.run(["mkfs.ext4", "-q", "-E", at_once, self._image, "400M"], check=True)
        self._mount()

    def _mount(self):
        subprocess.run(["mount", "-o", "loop,commit=600", self._image, self.folder], check=True)

    def flush(self):
        subprocess.run(["sync", "--file-system", self.folder], check=True)

    def cut_power(self):
        """Go on with what has reached the device. Unmounting writes the rest, so the copy is made before."""
        subprocess.run(["cp", "--sparse=always", self._image, self._home / "copy"], check=True)
        subprocess.run(["umount", self.folder], check=True)
        (self._home / "copy").replace(self._image)
        self._mount()

    def close(self):
        subprocess.run(["umount", "--lazy", self.folder], check=False)
        shutil.rmtree(self._home)


def kill_server(server):
    """Stop all of its processes first, so that none notices the death of another."""
    postmaster = psutil.Process(int((server.data / "postmaster.pid").read_text().split()[0]))
    postmaster.suspend()
    processes = [postmaster, *postmaster.children()]
    for act in (psutil.Process.suspend, psutil.Process.kill):
        for process in processes:
            with contextlib.suppress(psutil.NoSuchProcess):
                act(process)
    psutil.wait_procs(processes, timeout=5)


@pytest.fixture
def lost_in_a_cut(backend, is_durable):
    """Runs two programs until so many calls were acknowledged, cuts the power, and returns the calls that are lost."""
    with contextlib.ExitStack() as stack:
        disk, server = stack.enter_context(contextlib.closing(Disk())), None
        url = f"sqlite:///{disk.folder}/queue.db"
        if backend == "postgresql":
            server = stack.enter_context(contextlib.closing(start_server(durable=True)))
            url = server.admin_url
            server.stop()
            subprocess.run(["mv", server.data, disk.folder], check=True)
            server.data.symlink_to(disk.folder / "data")
            (server.data / "postgresql.auto.conf").write_text("" if is_durable else "fsync = off")
            server.start()
        migrate(url)
        disk.flush()

        def cut(count):
            command = [sys.executable, "-c", PROGRAM, url, str(is_durable)]
            reading, writing = os.pipe()
            programs = [subprocess.Popen(command, stdout=writing, stderr=subprocess.DEVNULL) for _ in range(2)]
            os.close(writing)
            with os.fdopen(reading) as output:
                lines = [next(output) for _ in range(count)]
                if server is not None:
                    kill_server(server)
                for program in programs:
                    program.kill()
                    program.wait()
                lines += output
            disk.cut_power()
            if server is not None:
                (server.data / "postmaster.pid").unlink(missing_ok=True)
                server.start()
            with Queue.open(url) as queue:
                tasks = [(what, queue.task(task_id)) for what, task_id in map(str.split, lines)]
            return [what for what, task in tasks if task is None or (what == "done" and task.state != "done")]

        yield cut


@pytest.mark.parametrize("is_durable", [True])
def test_9_3_nothing_acknowledged_is_lost_in_a_power_cut(lost_in_a_cut):
    rng = random.Random(SEED)
    assert [lost_in_a_cut(rng.randrange(20, 600)) for _ in range(CUTS)] == [[]] * CUTS


@pytest.mark.parametrize("is_durable", [False])
def test_without_fsync_a_power_cut_loses_something(lost_in_a_cut):
    """This shows that the simulation drops what was not flushed."""
    assert lost_in_a_cut(100)
