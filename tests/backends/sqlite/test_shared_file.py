"""A SQLite file that is shared with an application stays usable after the application's accidents."""

import asyncio
import gc
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

from recovery import Queue, prepare_engine
from tests.plugins.commands import on_sqlite

pytestmark = [on_sqlite, pytest.mark.slow]
DYING_WRITER = """
import os, sys, recovery, sqlalchemy as sa
with recovery.prepare_engine(sa.create_engine(sys.argv[1])).begin() as connection:
    connection.exec_driver_sql("DELETE FROM workers")
    if os.fork() == 0:
        sys.stdin.read()
    os._exit(0)
"""


def send(database_url):
    with Queue.open(database_url, principal="shop") as queue:
        return queue.task(queue.send("default", {}).task_id)


def test_9_9_a_child_does_not_keep_the_write_lock_of_its_dead_parent(database_url):
    with subprocess.Popen([sys.executable, "-c", DYING_WRITER, database_url], stdin=subprocess.PIPE) as writer:
        assert writer.wait() == 0
        assert send(database_url).state == "pending"


@pytest.mark.filterwarnings("ignore:The garbage collector is trying to clean up")
def test_9_9_an_unclosed_async_session_does_not_keep_the_write_lock(database_url):
    async def main():
        engine = prepare_engine(create_async_engine(sa.make_url(database_url).set(drivername="sqlite+aiosqlite")))
        await AsyncSession(engine).execute(sa.text("DELETE FROM workers"))
        gc.collect()
        return await asyncio.to_thread(send, database_url)

    assert asyncio.run(main()).state == "pending"


def test_a_backup_with_an_applications_sql_function_replaces_a_damaged_file(command, database_url):
    file = Path(sa.make_url(database_url).database)
    task = send(database_url)
    with closing(sqlite3.connect(file)) as connection:
        connection.create_function("casefold", 1, str.casefold, deterministic=True)
        connection.executescript("CREATE TABLE people (name); CREATE INDEX by_name ON people (casefold(name))")
    assert command.run("backup", "copy.db").code == 0
    file.write_bytes(b"damaged" * 1_000)
    assert "move its file aside" in " ".join(command.run("restore", "copy.db").err.split())
    file.unlink()
    assert command.run("restore", "copy.db").code == 0
    with Queue.open(database_url) as queue:
        assert queue.task(task.task_id).state == "pending"
