"""Measure the time and the peak memory of `recovery migrate` on a large database of release 905cba8."""

from __future__ import annotations

import argparse
import os
import sys
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor
from contextlib import closing

from recovery import Queue
from tests.plugins.pg_server import start_server
from tests.upgrade import samples


def measure(url, count):
    """Fill an empty database, upgrade it, and print a line."""
    before = samples.load("905cba8", url)["counts"]["received"]
    sys.stderr.write(f"Storing {count:,} tasks.\n")
    with ProcessPoolExecutor(1) as pool:  # On Linux, a child inherits the peak memory of its parent.
        pool.submit(samples.grow, url, count).result()
    began_at = time.monotonic()
    command = [sys.executable, "-m", "recovery", "migrate"]
    child = os.posix_spawn(
        sys.executable, command, os.environ | {"RECOVERY_URL": url}, file_actions=[(os.POSIX_SPAWN_DUP2, 2, 1)]
    )
    _, status, usage = os.wait4(child, 0)
    seconds = time.monotonic() - began_at
    assert status == 0
    with Queue.open(url) as queue:
        assert queue.counts().received == before + count
    mebibytes = usage.ru_maxrss / (2**20 if sys.platform == "darwin" else 2**10)
    sys.stdout.write(f"{url.partition(':')[0]}: {count:,} tasks in {seconds:.1f} s, with {mebibytes:.0f} MiB\n")
    sys.stdout.flush()


def main():
    """Measure each size on both databases."""
    parser = argparse.ArgumentParser(prog="python -m tests.upgrade.large", description=__doc__)
    parser.add_argument("tasks", type=int, nargs="*", default=[50_000, 1_000_000])
    for count in parser.parse_args().tasks:
        with tempfile.TemporaryDirectory() as folder:
            measure(f"sqlite:///{folder}/recovery.db", count)
        with closing(start_server(durable=True)) as server:
            measure(server.create_database(), count)


if __name__ == "__main__":
    main()
