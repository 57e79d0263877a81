"""After a fork, parent and child use the same objects, each on connections of its own (9.5)."""

from __future__ import annotations

import os
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
import sqlalchemy as sa

from recovery import Queue
from recovery.storage.backends.sqlite import fork_gate
from tests.plugins.databases import only_sqlite
from tests.plugins.processes import exit_code, fork
from tests.plugins.queues import AUTH, SETTINGS, envelope

POOL_SIZE = 5
FORKS = 10


@pytest.fixture
def queue(engine, clock):
    """A queue whose connections a test can see."""
    with Queue(engine, **SETTINGS, clock=clock) as opened:
        yield opened


def connections(engine):
    """The driver's connections that the pool hands out when several threads ask at once."""
    held = [engine.connect() for _ in range(POOL_SIZE)]
    drivers = [connection.connection.driver_connection for connection in held]
    for connection in held:
        assert connection.execute(sa.text("SELECT 1")).scalar() == 1
        connection.close()
    return drivers


def test_9_5_a_child_has_its_own_connections(queue, engine):
    """A child gets none of the parent's connections. When it closes what it has inherited, they still work."""
    parents = connections(engine)

    def work():
        assert not {id(driver) for driver in connections(engine)} & {id(driver) for driver in parents}
        queue.receive(envelope("from the child"), AUTH)
        queue.close()
        engine.dispose()

    with engine.begin() as connection:
        connection.execute(sa.text("SELECT 1"))
        assert exit_code(fork(work)) == 0
        queue.on(connection).receive(envelope("in the parent's transaction"), AUTH)
    assert connections(engine)
    assert queue.counts().received == 2


@pytest.mark.slow
def test_9_5_a_fork_while_other_threads_write(queue):
    """Whatever the other threads are doing at that moment, the child can write at once, and so can they."""
    stop, acknowledged = threading.Event(), []

    def send(name):
        number = 0
        while not stop.is_set():
            number += 1
            acknowledged.append(queue.receive(envelope(f"{name} {number}"), AUTH).task_id)

    threads = [threading.Thread(target=send, args=(name,)) for name in "abcd"]
    for thread in threads:
        thread.start()
    try:
        children = []
        for number in range(FORKS):
            before = len(acknowledged)
            children.append(fork(partial(queue.receive, envelope(f"child {number}"), AUTH)))
            while len(acknowledged) < before + 10:
                os.sched_yield()
        assert [exit_code(child) for child in children] == [0] * FORKS
    finally:
        stop.set()
        for thread in threads:
            thread.join()
    assert queue.counts().received == len(set(acknowledged)) + FORKS


IN_C = """
import ctypes, os, sys
import recovery

sys.setswitchinterval(100)  # No other thread is asking for the interpreter at the fork.
url, fork = sys.argv[1], ctypes.PyDLL(None).fork
queue = recovery.Queue.open(url, principal="shop")
"""
FIRST_USE = """
import itertools, threading

def driver():
    with engine.connect() as connection:
        return connection.connection.driver_connection

def use(way):
    if way == "engine":
        assert driver() is not parents
    elif way == "threads":
        threads = [threading.Thread(target=queue.send, args=("default", {})) for _ in range(4)]
        [thread.start() for thread in threads]
        [thread.join() for thread in threads]
        assert driver() is not parents
    queue.close()

engine = queue.engine
parents = driver()
for way, is_kept in itertools.product(("engine", "threads", "close"), (False, True)):
    if is_kept:
        queue.send("default", {})  # The queue keeps the connection of its last write out of the pool.
    if fork() == 0:
        use(way)
        os._exit(0)
    assert os.wait()[1] == 0, way
    queue.counts()
    assert driver() is parents, way
"""
PARENT_CLOSES = """
read_end, write_end = os.pipe()
if fork() == 0:
    os.read(read_end, 1)
    queue.send("default", {})
    os._exit(0)
queue.close()
os.write(write_end, b".")
assert os.wait()[1] == 0
"""


@pytest.mark.slow
def test_9_5_a_fork_that_python_is_not_told_of(queue, database_url):
    """UWSGI forks in C. Whatever the child uses first, it leaves the parent's connection alone."""
    subprocess.run([sys.executable, "-c", IN_C + FIRST_USE, database_url], check=True, timeout=60)
    assert queue.counts().received == 11


@pytest.mark.slow
def test_9_6_the_parent_closes_after_such_a_fork(database_url):
    """On SQLite, it must not take itself for the last user of the file."""
    subprocess.run([sys.executable, "-c", IN_C + PARENT_CLOSES, database_url], check=True, timeout=60)
    with Queue.open(database_url) as queue:
        assert queue.counts().received == 1


@only_sqlite
def test_9_5_a_long_transaction_delays_only_one_fork(engine, monkeypatch):
    with ThreadPoolExecutor(1) as other_thread, engine.connect() as connection:
        other_thread.submit(connection.scalar, sa.text("SELECT 1")).result()
        for patience_seconds in (0.01, 3_600):
            monkeypatch.setattr(fork_gate, "PATIENCE_SECONDS", patience_seconds)
            assert exit_code(fork(bool)) == 0
