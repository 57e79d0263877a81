"""The application of docs/reference/customer-webhooks.md, against endpoints on a server of the test's own."""

import runpy
import shutil
import threading
import time
from collections import Counter, defaultdict
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace

import psutil
import pytest
import sqlalchemy as sa
from standardwebhooks import Webhook

from recovery.testing import run_claimable
from tests.plugins.commands import ROOT, wait_for
from tests.plugins.sites import SECRET

pytestmark = pytest.mark.slow
SOURCE = ROOT / "examples/webhooks/relay.py"
STATUSES = {"dead": 500, "busy": 429, "gone": 410}


class Endpoints(BaseHTTPRequestHandler):
    def do_POST(self):
        name = self.path[1:]
        with suppress(OSError):  # The worker may have been killed.
            body = self.rfile.read(int(self.headers["Content-Length"]))
            if len(body) < int(self.headers["Content-Length"]):
                return
            number = Webhook(SECRET).verify(body, self.headers)["data"]["number"]
            self.server.received[name].append((self.headers["webhook-id"], number))
            if name == "slow":
                self.server.may_answer.wait()
            self.send_response_only(500 if (name, number) == ("picky", 0) else self.server.statuses.get(name, 204))
            self.send_header("Retry-After", "600")
            self.end_headers()


class Server(ThreadingHTTPServer):
    request_queue_size = 64


@pytest.fixture
def server():
    with Server(("127.0.0.1", 0), Endpoints) as server:
        server.received, server.may_answer = defaultdict(list), threading.Event()
        server.statuses = dict(STATUSES)
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server
        server.may_answer.set()
        server.shutdown()


@pytest.fixture
def relay(database_url, monkeypatch):
    monkeypatch.setenv("RELAY_DATABASE", database_url)
    monkeypatch.setenv("RELAY_ALLOW_PRIVATE", "1")
    relay = SimpleNamespace(**runpy.run_path(str(SOURCE), run_name="relay"))
    relay.Base.metadata.create_all(relay.engine)
    yield relay
    relay.engine.dispose()


def publish(relay, server, names, count):
    with relay.Session.begin() as session:
        for name in names:
            url = f"http://127.0.0.1:{server.server_port}/{name}"
            session.add(relay.Endpoint(customer_id=1, url=url, secret=SECRET))
        for number in range(count):
            relay.publish(session, 1, "counted", {"number": number})


def rows(relay, *columns):
    with relay.Session() as session:
        return [tuple(row) for row in session.execute(sa.select(*columns))]


def test_bad_endpoints_and_kills_hold_up_no_other_and_each_ended_attempt_has_one_row(relay, server, command):
    healthy = [f"healthy-{number}" for number in range(17)]
    publish(relay, server, ["dead", "slow", "busy", *healthy], 15)
    queue = relay.app.get_queue()
    shutil.copy(SOURCE, command.folder)

    def work_until(count):
        worker = command.start("work", "--app", "relay:app")
        threads = [threading.Thread(target=pipe.read) for pipe in (worker.stdout, worker.stderr)]
        for thread in threads:
            thread.start()
        wait_for(lambda: queue.count_tasks(state="done") >= count)
        for process in (parent := psutil.Process(worker.pid), *parent.children(recursive=True)):
            with suppress(psutil.NoSuchProcess):
                process.kill()
        for thread in threads:
            thread.join()
        command.expire_leases()

    for count in (40, 100, 160, 17 * 15):
        work_until(count)
    events = {(webhook_id, number - 1) for webhook_id, number in rows(relay, relay.Event.webhook_id, relay.Event.id)}
    assert [name for name in healthy if set(server.received[name]) != events] == []
    assert (queue.count_tasks(state="done"), len(set(server.received["busy"])) < 15) == (17 * 15, True)
    ended = Counter()
    for task in queue.tasks(limit=1_000):
        reasons = [change.reason or "" for change in queue.explain(task.task_id).timeline]
        failures = sum("has answered" in reason or "has not answered" in reason for reason in reasons)
        ended[task.payload["endpoint_id"], task.payload["event_id"]] = failures + (task.state == "done")
    assert Counter(rows(relay, relay.Attempt.endpoint_id, relay.Attempt.event_id)) == +ended
    assert {(500,), (429,)} < set(rows(relay, relay.Attempt.status))


def use_all_attempts(relay):
    queue = relay.app.get_queue()
    while queue.has_open(["webhooks"]):
        for task in queue.tasks(state="retrying"):
            queue.run_now(task.task_id)
        run_claimable(queue, relay.app)
    return [is_enabled for _, is_enabled in sorted(rows(relay, relay.Endpoint.id, relay.Endpoint.is_enabled))]


def test_an_outage_disables_nothing_and_a_retry_delivers_with_the_same_id(relay, server):
    publish(relay, server, ["dead"], 2)
    queue = relay.app.get_queue()
    assert use_all_attempts(relay) == [True]
    server.statuses.clear()
    queue.retry_batch([task.task_id for task in queue.tasks(state="failed")])
    use_all_attempts(relay)
    assert (queue.count_tasks(state="done"), list(Counter(server.received["dead"]).values())) == (2, [11, 11])


def test_an_endpoint_is_disabled_after_days_of_nothing_but_failures(relay, server):
    publish(relay, server, ["dead", "picky"], 2)
    with relay.Session.begin() as session:
        session.execute(sa.update(relay.Endpoint).values(failing_since=time.time() - 6 * 86_400))
    assert use_all_attempts(relay) == [False, True]


def test_disabling_needs_no_attention_and_enable_sends_only_what_it_has_ended(relay, server):
    publish(relay, server, ["gone"], 120)
    queue = relay.app.get_queue()
    queue.cancel(queue.tasks(argument="event_id=7")[0].task_id, why="withdrawn")
    assert use_all_attempts(relay) == [False]
    queue.retry(queue.tasks(argument="event_id=1")[0].task_id)
    use_all_attempts(relay)
    assert (queue.count_tasks(), queue.count_tasks(state="cancelled"), list(queue.overview().attention)) == (
        121,
        121,
        [],
    )
    assert rows(relay, relay.Attempt.status) == [(410,)]
    server.statuses.clear()
    with relay.Session.begin() as session:
        relay.enable(session, 1)
    assert (use_all_attempts(relay), queue.count_tasks(state="done")) == ([True], 119)
    assert {number for _, number in server.received["gone"]} == set(range(120)) - {6}


@pytest.mark.parametrize(("limits", "per_tenant"), [({}, 2), ({"backlog": 99}, 2), ({"per_tenant": 5}, 5)])
def test_a_worker_limits_each_endpoint_unless_an_operator_has(relay, limits, per_tenant):
    queue = relay.app.get_queue()
    queue.limit("webhooks", **limits)
    run_claimable(queue, relay.app)
    assert [status.limit.per_tenant for status in queue.queues()] == [per_tenant]


def test_a_new_row_gets_no_id_of_a_deleted_one(relay, server):
    """Nor does an event get an earlier `webhook-id` if its row's id is repeated, as after a restore."""
    publish(relay, server, ["ann"], 1)
    first = rows(relay, relay.Event.webhook_id)
    with relay.Session.begin() as session:
        session.execute(sa.delete(relay.Endpoint))
        session.execute(sa.delete(relay.Event))
        session.add(relay.Event(id=1, body="{}"))
    publish(relay, server, ["bob"], 0)
    use_all_attempts(relay)
    assert (server.received, rows(relay, relay.Event.webhook_id) == first) == ({}, False)
