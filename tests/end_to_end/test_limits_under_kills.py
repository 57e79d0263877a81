"""Worker processes share the limits of a queue, while they are killed and frozen."""

import random
import signal
import time

import psutil
import pytest

from benchmarks.torture.limits import Limits, starts, violations
from recovery import Message, Queue
from recovery.testing import Place
from recovery.testing.tables import read_queue
from tests.plugins.commands import SHORT_LEASE_SECONDS, wait_for

pytestmark = pytest.mark.release(part="soaks")
LIMITS = Limits("default", per_second=20, running=5)
HANDLER = "import random, time\ndef run(payload):\n    time.sleep(random.choice([0.02] * 30 + [0.6]))\n"


def signal_all(process, number):
    family = psutil.Process(process.pid)
    for member in [*family.children(recursive=True), family]:
        try:
            member.send_signal(number)
        except psutil.NoSuchProcess:
            continue


def test_17_2_and_17_4_eight_processes_keep_the_limits(command, database_url):
    def start():
        return command.start("work", "--handler", "paced:run", "--slots", 3, "--lease-seconds", SHORT_LEASE_SECONDS)

    (command.folder / "paced.py").write_text(HANDLER)
    chance = random.Random(0)
    with Queue.open(database_url, principal="shop") as queue:
        queue.limit(LIMITS.queue, rate=f"{LIMITS.per_second}/second", running=LIMITS.running)
        workers = [start() for _ in range(8)]
        wait_for(lambda: len(queue.workers()) == 8)
        queue.send_all([Message(LIMITS.queue, {}, max_attempts=10)] * 300)
        for _ in range(4):
            frozen, killed = chance.sample(range(8), 2)
            signal_all(workers[frozen], signal.SIGSTOP)
            time.sleep(SHORT_LEASE_SECONDS * 1.3)  # Longer than a lease.
            signal_all(workers[frozen], signal.SIGCONT)
            signal_all(workers[killed], signal.SIGKILL)
            workers[killed] = start()
            time.sleep(2)  # The workers run undisturbed until the next fault.
        wait_for(lambda: time.sleep(0.3) or not queue.has_open())  # Rare polls leave the database to the workers.
        assert queue.counts().ended["done"] == 300
    rows = read_queue(Place(database_url))
    assert list(violations(rows, LIMITS)) == []
    assert len(list(violations(rows, LIMITS._replace(per_second=1, running=0)))) == 2
    busy = starts(rows, LIMITS.queue)[LIMITS.per_second : 290]  # After the saved starts, and while there is work.
    share = (len(busy) - 1) / (busy[-1].began_at - busy[0].began_at) / LIMITS.per_second
    print(f"{share:.2f} of the rate")  # noqa: T201 - for `pytest -s`: speed depends on the machine, so it is not asserted


def test_17_10_four_processes_keep_each_tenants_limit_under_kills(command, database_url):
    def start():
        return command.start("work", "--handler", "paced:run", "--slots", 3, "--lease-seconds", SHORT_LEASE_SECONDS)

    (command.folder / "paced.py").write_text(HANDLER)
    chance = random.Random(0)
    limits = Limits("default", per_second=10**6, running=100, per_tenant=2)
    with Queue.open(database_url, principal="shop") as queue:
        queue.limit(limits.queue, per_tenant=limits.per_tenant)
        workers = [start() for _ in range(4)]
        wait_for(lambda: len(queue.workers()) == 4)
        tenants = chance.choices(["big", "a", "b", None], [6, 1, 1, 1], k=900)
        queue.send_all(Message(limits.queue, {}, max_attempts=10, tenant=tenant) for tenant in tenants)
        for _ in range(6):
            killed = chance.randrange(4)
            signal_all(workers[killed], signal.SIGKILL)
            workers[killed] = start()
            time.sleep(1)
        wait_for(lambda: time.sleep(0.3) or not queue.has_open())
        assert (queue.counts().ended["done"], len(queue.replies(limit=1_000))) == (900, 900)
    rows = read_queue(Place(database_url))
    assert list(violations(rows, limits)) == []
    assert "tenant big" in [violation.subject for violation in violations(rows, limits._replace(per_tenant=1))]
