"""A backfill changes each row once, through kills, stops, lost answers to COMMIT and failing chunks (clause 4.44)."""

import pytest

from recovery import Queue
from tests.end_to_end.workers import start_quietly

pytestmark = pytest.mark.slow
SHOP = """
import os, pathlib, random, signal, threading
import recovery, sqlalchemy as sa
from sqlalchemy.orm import sessionmaker

engine = recovery.open_engine(os.environ["SHOP_URL"])
app = recovery.App(session=sessionmaker(engine), principal="shop")
commit = engine.dialect.do_commit

def kill(_=None):
    os.kill(os.getpid(), signal.SIGKILL)

def lose(_):
    raise ConnectionResetError

def at_commit(*steps):
    def run(connection):
        engine.dialect.do_commit = commit
        for step in steps:
            step(connection)
    engine.dialect.do_commit = run

FAULTS = [
    lambda: 1 / 0,
    lambda: at_commit(commit, lose),
    lambda: at_commit(lose),
    lambda: at_commit(commit, kill),
    lambda: at_commit(kill),
    lambda: threading.Timer(random.uniform(0, 0.01), kill).start(),
    lambda: os.kill(os.getppid(), signal.SIGTERM),
]

@app.task(session=True, backoff=0, max_attempts=10)
def backfill(session, after: int = 0):
    update = sa.text("UPDATE orders SET changes = changes + 1 WHERE id > :after AND id <= :after + 1000")
    if session.execute(update, {"after": after}).rowcount:
        app.get_queue().send("mail", {"after": after})
        if after % 3000 == 0 and not (mark := pathlib.Path(f"fault-{after}")).exists():
            mark.touch()
            FAULTS[after // 3000 % len(FAULTS)]()
        return recovery.NextChunk(after=after + 1000)
"""


@pytest.mark.timeout(900)
@pytest.mark.parametrize("count", [21_000, pytest.param(200_000, marks=pytest.mark.release(part="soaks"))])
def test_4_44_each_row_is_changed_once_and_each_send_is_stored_once(command, count):
    (command.folder / "shop.py").write_text(SHOP)
    with Queue.open(command.url, principal="shop") as queue:
        with queue.engine.begin() as connection:
            connection.exec_driver_sql("CREATE TABLE orders (id integer PRIMARY KEY, changes integer)")
            ids = f"WITH RECURSIVE ids(id) AS (SELECT 1 UNION ALL SELECT id + 1 FROM ids WHERE id < {count})"
            connection.exec_driver_sql(f"INSERT INTO orders {ids} SELECT id, 0 FROM ids")
        task_id = queue.send("default", {"recovery:function": "backfill"}).task_id
        while queue.has_open(["default"]):
            arguments = ("work", "--app", "shop:app", "--drain", "--concurrency", 2, "--lease-seconds", 3)
            start_quietly(command, arguments).wait(200)
        with queue.engine.connect() as connection:
            changes = connection.exec_driver_sql("SELECT changes, count(*) FROM orders GROUP BY changes").all()
        mails = sorted(task.payload["after"] for task in queue.tasks(queue="mail", limit=1000))
        assert (queue.task(task_id).state, changes, mails) == ("done", [(1, count)], list(range(0, count, 1000)))
