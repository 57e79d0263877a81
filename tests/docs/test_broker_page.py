"""The programs of docs/database/broker.md handle each event once and in order, although Redis is killed.

Needs Redis, on Debian: apt-get install redis-server. The programs reach it through a proxy, which kills it at a chosen
command. So each run meets the same faults, however fast the machine is.
"""

import contextlib
import os
import re
import runpy
import select
import shutil
import socket
import socketserver
import subprocess
import sys
import threading
from collections import Counter
from pathlib import Path

import pytest
import redis
import sqlalchemy as sa
from sqlalchemy.orm import Session

from recovery import Queue
from tests.docs.doc_blocks import FILE_NAME
from tests.plugins.commands import PATIENCE_SECONDS, ROOT, wait_for
from tests.plugins.ports import free_port

pytestmark = pytest.mark.release(part="soaks")
BLOCK = re.compile(r"^```(python|py|sh)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
ORDER_IDS = range(5)
CHANGES_PER_BATCH = 3
FAULTS = {
    "an event is stored, but not confirmed": lambda request, response: b"XADD" in request and response,
    "entries become pending, but do not arrive": lambda request, response: b"\n>\r" in request and b"event" in response,
    "an acknowledgement does not arrive": lambda request, response: b"XACK" in request,
    "an acknowledgement is stored, but not confirmed": lambda request, response: b"XACK" in request and response,
}
"""When to kill Redis. The proxy checks before it forwards a request (the response is still empty) or a response."""


class Guide:
    """Saves the files of the guide in a folder, and runs its commands there."""

    def __init__(self, folder, **variables):
        self.folder, self.commands, self.guards = folder, [], []
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        self.environment = os.environ | {"PATH": path, "PYTHONPATH": str(ROOT)} | variables
        for language, text in BLOCK.findall((ROOT / "docs/database/broker.md").read_text()):
            if language == "sh":
                self.commands += text.splitlines()
            else:
                (folder / FILE_NAME.match(text)[1]).write_text(text)

    def command(self, part):
        (command,) = (command for command in self.commands if part in command)
        return command

    def run(self, part):
        subprocess.run(self.command(part), shell=True, cwd=self.folder, env=self.environment, check=True)

    def start(self, part, options="", signal_name="TERM"):
        """Return a shell that ends the program when its input ends, and so when the tests end in whatever way."""
        script = f"{self.command(part)} {options} </dev/null & read -r line; kill -{signal_name} $!; wait"
        guard = subprocess.Popen(script, shell=True, cwd=self.folder, env=self.environment, stdin=subprocess.PIPE)
        self.guards.append(guard)
        return guard

    def close(self):
        for guard in self.guards:
            guard.stdin.close()
        for guard in self.guards:
            guard.wait(PATIENCE_SECONDS)


class Forwarder(socketserver.BaseRequestHandler):
    def handle(self):
        client, request, response = self.request, b"", b""
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.server.redis_port)) as upstream:
            while True:
                source = select.select([client, upstream], [], [])[0][0]
                if not (data := source.recv(65536)):
                    return
                if source is upstream:
                    response += data
                else:
                    request, response = data if response else request + data, b""
                if self.server.kill_at_fault(request, response):
                    return
                (client if source is upstream else upstream).sendall(data)


class Broker(socketserver.ThreadingTCPServer):
    """A Redis server, and the proxy in front of it."""

    daemon_threads = True
    request_queue_size = 64

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Forwarder)
        self.url = f"redis://127.0.0.1:{self.server_address[1]}"
        self.redis_port, self.fault, self.guard = free_port(), None, None
        self.client = redis.Redis.from_url(f"redis://127.0.0.1:{self.redis_port}", decode_responses=True)
        self.lock, self.killed = threading.Lock(), threading.Event()

    def start_redis(self, guide):
        self.killed.clear()
        self.guard = guide.start("redis-server", f"--port {self.redis_port} --loglevel warning", "KILL")
        wait_for(self.is_ready)

    def is_ready(self):
        with contextlib.suppress(redis.ConnectionError):
            return self.client.ping()

    def kill_at_fault(self, request, response):
        with self.lock:
            if not (self.fault and self.fault(request, response)):
                return False
            self.fault = None
            self.guard.stdin.close()
            self.guard.wait(PATIENCE_SECONDS)
            self.killed.set()
            return True

    def is_consumed(self):
        (group,) = self.client.xinfo_groups("orders")
        last_id = self.client.xinfo_stream("orders")["last-generated-id"]
        return (group["last-delivered-id"], group["pending"]) == (last_id, 0)


@pytest.fixture
def broker():
    assert shutil.which("redis-server"), "This test needs Redis: apt-get install redis-server"
    with Broker() as broker, broker.client:
        threading.Thread(target=broker.serve_forever, daemon=True).start()
        yield broker
        broker.shutdown()


@pytest.fixture
def open_service(new_migrated):
    """Returns the engine and the queue of a new database, in which it has run the statements."""

    def open_service(principal, *statements):
        engine = sa.create_engine(new_migrated().replace("postgresql:", "postgresql+psycopg:"))
        stack.callback(engine.dispose)
        with engine.begin() as connection:
            for statement in statements:
                connection.exec_driver_sql(statement)
        return engine, stack.enter_context(Queue.open(engine.url, principal=principal))

    with contextlib.ExitStack() as stack:
        yield open_service


@pytest.fixture
def shop(open_service):
    inserts = (f"INSERT INTO orders VALUES ({order_id}, 'new')" for order_id in ORDER_IDS)
    return open_service("shop", "CREATE TABLE orders (id integer PRIMARY KEY, state text)", *inserts)


@pytest.fixture
def billing(open_service, backend):
    counter = "serial" if backend == "postgresql" else "integer"
    return open_service("test", f"CREATE TABLE order_history (id {counter} PRIMARY KEY, order_id integer, state text)")


@pytest.fixture
def guide(tmp_path, broker, shop, billing):
    shop_url, billing_url = (engine.url.render_as_string(hide_password=False) for engine, _ in (shop, billing))
    with contextlib.closing(Guide(tmp_path, SHOP_URL=shop_url, BILLING_URL=billing_url, REDIS_URL=broker.url)) as guide:
        yield guide


def test_12_1_each_event_is_handled_once_and_in_order(guide, broker, shop, billing):
    """Redis is killed at each fault while the shop goes on. No event is lost, repeated, or overtaken within its key."""
    (shop_engine, shop_queue), (billing_engine, billing_queue) = shop, billing
    change_order = runpy.run_path(str(guide.folder / "shop.py"))["change_order"]
    states = []

    def change_orders():
        for _ in range(CHANGES_PER_BATCH):
            states.append(f"state {len(states)}")
            with Session(shop_engine) as session:
                change_order(shop_queue, session, ORDER_IDS[0], "rolled back")
                session.rollback()
                for order_id in ORDER_IDS:
                    change_order(shop_queue, session, order_id, states[-1])
                session.commit()

    broker.start_redis(guide)
    guide.run("XGROUP")
    for part in ("relay:app", "consumer.py", "billing:app"):
        guide.start(part)

    for name, fault in FAULTS.items():
        broker.fault = fault
        change_orders()
        assert broker.killed.wait(PATIENCE_SECONDS), name
        change_orders()
        # The relay has met the outage: it has claimed a task and given it back.
        wait_for(lambda: any(task.fence for task in shop_queue.tasks(state="pending")))
        wait_for(lambda: "workers_paused" in {concern.kind for concern in shop_queue.overview().attention})
        broker.start_redis(guide)
        wait_for(lambda: not shop_queue.tasks(state="open"))
        wait_for(broker.is_consumed)
    wait_for(lambda: not billing_queue.tasks(state="open"))

    with billing_engine.connect() as connection:
        rows = connection.exec_driver_sql("SELECT order_id, state FROM order_history ORDER BY order_id, id").all()
    assert rows == [(order_id, state) for order_id in ORDER_IDS for state in states]
    copies = Counter(fields["id"] for _, fields in broker.client.xrange("orders"))
    assert len(copies) == len(rows) < copies.total(), "The lost confirmation must leave a duplicate in the stream."
    relay_tasks = shop_queue.tasks(limit=len(rows))
    assert {(task.state, task.attempts) for task in relay_tasks} == {("done", 1)}, "An outage must use no attempt."

    shop_queue.send("publish", {"order_id": 0, "state": "paid", "new field": 5}, key="order-0")
    wait_for(lambda: len(billing_queue.tasks(state="done", limit=1_000)) == len(rows) + 1)


def test_4_16_only_what_concerns_all_events_pauses_the_relay(guide, broker, shop):
    """An event that cannot be published uses attempts. While Redis refuses every write, no event does."""
    _, queue = shop
    broker.start_redis(guide)
    guide.start("relay:app")
    without_key = queue.send("publish", {"newsletter": 1}, max_attempts=1).task_id
    assert queue.wait(without_key, PATIENCE_SECONDS).state == "failed"
    broker.client.config_set("min-replicas-to-write", 1)
    refused = queue.send("publish", {"order_id": 1}, key="order-1", max_attempts=2).task_id
    wait_for(lambda: "workers_paused" in {concern.kind for concern in queue.overview().attention})
    broker.client.config_set("min-replicas-to-write", 0)
    task = queue.wait(refused, PATIENCE_SECONDS)
    assert (task.state, task.attempts) == ("done", 1)
