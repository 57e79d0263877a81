"""Consumers share their receipts' table with a process of the last release (7.13, 9.2)."""

import subprocess
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from recovery import Receiver
from recovery.storage.upgrades.releases import LAST_RELEASE
from tests.plugins.commands import unpack_release

EVENTS = 500
OLD_CONSUMER = f"""
import os, sys, recovery
assert recovery.__file__.startswith(os.getcwd())
with recovery.Receiver.open(sys.argv[1]) as receiver:
    print("ready", flush=True)
    for number in reversed(range({EVENTS})):
        if not receiver.accept(f"event-{{number}}", "placed", consumer="billing").duplicate:
            print(number)
"""


@pytest.mark.slow
def test_7_13_two_consumers_and_the_last_release_race_for_each_event(database_url, tmp_path):
    """Each consumer applies each event once, although one of them has processes of both releases."""

    def consume(name):
        receipts = {number: receiver.accept(f"event-{number}", "placed", consumer=name) for number in range(EVENTS)}
        return [(name, number) for number, receipt in receipts.items() if not receipt.duplicate]

    unpack_release(LAST_RELEASE, tmp_path)
    program = [sys.executable, "-c", OLD_CONSUMER, database_url]
    with (
        subprocess.Popen(program, cwd=tmp_path, stdout=subprocess.PIPE, text=True) as old,
        Receiver.open(database_url, busy_seconds=60) as receiver,
        ThreadPoolExecutor(10) as pool,
    ):
        assert old.stdout.readline() == "ready\n"
        applied = Counter(pair for pairs in pool.map(consume, ["billing", "shipping"] * 5) for pair in pairs)
        applied.update(("billing", int(line)) for line in old.stdout)
    assert old.returncode == 0
    assert (len(applied), applied.total()) == (2 * EVENTS, 2 * EVENTS)
