"""The warnings and figures agree with a simulation that knows the answer (8.14, 8.18 and 8.19).

Each seed draws the shape of a shop's load. The simulation plants one incident, or none, and runs on a manual clock.
"""

import math
import random
from collections import Counter

import pytest

from recovery import ManualClock, Message, Queue, WorkerSlots
from recovery.operations import failure_groups, workload_statistics

pytestmark = pytest.mark.long_module
TICK_SECONDS = 20
TICKS = 120
OBSERVED_TICKS = range(90, TICKS, 3)
INCIDENT_TICK = 15
SLOTS = 20
LONG_RUN_SHARE = 0.1
TASKS_PER_TICK = SLOTS / 1.5
"""What the slots can do. One run in ten takes 2 to 10 ticks, and the others one."""
NIGHTLY_SECONDS = 7_200
FUNCTIONS = ("charge", "ship", "mail", "invoice", "index")
EXPECTED_KINDS = {
    "none": set(),
    "burst": set(),
    "flaky": set(),
    "overload": {"falling_behind"},
    "flood": {"falling_behind"},
    "hang": {"running_long"},
    "bad deploy": {"failed"},
}


class Shop:
    """Sends orders, works on them, and counts what really happens."""

    def __init__(self, queue, seed, incident):
        self.queue = queue
        self.clock = queue.settings.clock
        self.incident = incident
        self.random = random.Random(f"{seed} {incident}")
        self.functions = FUNCTIONS[: self.random.randint(2, 5)]
        self.batch_ticks = self.random.choice([1, 1, 9, 24])
        self.has_keys = self.random.random() < 0.5
        self.has_duplicates = self.random.random() < 0.5
        self.paused_ticks = range(3, self.random.choice([3, 12]))
        self.load = self.random.uniform(1.3, 2) if incident == "overload" else self.random.uniform(0.3, 0.6)
        queue.limit("default", running=self.random.choice([None, 2 * SLOTS]), fair=self.random.random() < 0.5)
        self.tick = 0
        self.orders = 0
        self.sent = []
        self.running = []
        self.hung_id = None
        self.done = Counter()
        self.failed = Counter()
        self.arrivals = Counter()

    def __repr__(self):
        return str({name: value for name, value in vars(self).items() if isinstance(value, int | float | range)})

    def run_nights(self):
        """A function that takes two hours has run on six nights, and is running again."""
        for night in range(7):
            self.queue.send("reports", {"recovery:function": "export"})
            claim = self.queue.claim("nightly", ["reports"])
            self.clock.advance(NIGHTLY_SECONDS if night < 6 else 3_600)
            if night < 6:
                self.queue.finish(claim, None)

    def send_orders(self, task_count):
        messages = []
        for _ in range(int(task_count / len(self.functions) + self.random.random())):
            self.orders += 1
            key = f"customer {self.random.randrange(1_000)}" if self.has_keys else None
            for function in self.functions:
                payload = {"recovery:function": function, "order": self.orders}
                messages.append(Message("default", payload, message_id=f"{function} {self.orders}", key=key))
        duplicates = self.sent[-50:] if self.has_duplicates else []
        self.queue.send_all(duplicates + messages)
        self.sent += messages
        self.arrivals[self.tick] += len(messages)

    def send(self):
        if self.tick % self.batch_ticks == 0:
            self.send_orders(self.load * TASKS_PER_TICK * self.batch_ticks)
        if self.incident == "burst" and self.tick == 75:
            self.send_orders(15 * TASKS_PER_TICK)
        if self.incident == "flood" and self.tick >= INCIDENT_TICK:
            self.queue.send_all([Message("default", {"recovery:function": "export"}, key="acme") for _ in range(2)])
            self.arrivals[self.tick] += 2

    def error_of(self, claim):
        if self.incident == "bad deploy" and self.tick >= INCIDENT_TICK:
            if claim.function == self.functions[-1]:
                return f"KeyError: 'vat {claim.payload['order']}' (at billing.py:12)"
            if claim.function == self.functions[0] and self.random.random() < 0.2:
                return "CardDeclined: no funds (at cards.py:7)"
        if self.incident == "flaky" and claim.attempt == 1 and self.random.random() < 0.02:
            return "TimeoutError (at cards.py:9)"
        return None

    def end_runs(self):
        finished = []
        for end_tick, claim in self.running:
            if end_tick == self.tick and (error := self.error_of(claim)):
                self.queue.fail(claim, error, retryable=self.incident == "flaky", delay=2 * TICK_SECONDS)
                self.failed[claim.function] += self.incident != "flaky"
            elif end_tick == self.tick:
                finished.append((claim, None))
                self.done[claim.function] += 1
        self.queue.finish_batch(finished)
        self.running = [run for run in self.running if run[0] > self.tick]

    def start_runs(self):
        free = SLOTS - len(self.running)
        for claim in self.queue.claim_batch("worker", free) if free else ():
            ticks = self.random.randint(2, 10) if self.random.random() < LONG_RUN_SHARE else 1
            if self.incident == "hang" and self.tick >= INCIDENT_TICK and self.hung_id is None:
                self.hung_id = claim.task_id
                ticks = TICKS
            self.running.append((self.tick + ticks, claim))

    def step(self):
        if self.paused_ticks and self.tick == self.paused_ticks.start:
            self.queue.pause("default")
        if self.tick == self.paused_ticks.stop:
            self.queue.unpause("default")
        self.end_runs()
        self.send()
        self.start_runs()
        self.clock.advance(TICK_SECONDS)
        self.tick += 1

    def attention(self):
        self.queue.note_worker("worker", slots=[WorkerSlots(("default",), SLOTS)])
        return self.queue.overview().attention


def about(count, is_estimate):
    """Allow three standard deviations of a sample of every eighth task."""
    return pytest.approx(count, abs=3 * math.sqrt(8 * count) if is_estimate else 0)


def check_figures(shop):
    """A figure is exact, or else it is marked and close."""
    current = shop.queue.workload()
    for stats in current.functions:
        if stats.function != "export":
            assert stats.done == about(shop.done[stats.function], stats.is_estimate), shop
            assert stats.failed == about(shop.failed[stats.function], stats.is_estimate), shop
    (flow,) = [flow for flow in current.queues if flow.queue == "default"]
    arrived = sum(shop.arrivals[shop.tick - ago] for ago in (1, 2))
    assert flow.arrived == about(arrived, flow.is_estimate), shop


def check_incident(shop, concern):
    if shop.incident == "flood":
        assert "for the key 'acme'" in concern.sentence
    if shop.incident == "hang":
        assert concern.task_ids == (shop.hung_id,)
    if shop.incident == "bad deploy":
        largest = concern.groups[0]
        assert (largest.function, largest.cause) == (shop.functions[-1], "KeyError at billing.py:12")
        assert largest.count == pytest.approx(shop.failed[largest.function], rel=0.2 if largest.is_estimate else 0)


@pytest.mark.release(part="soaks")
@pytest.mark.parametrize("incident", EXPECTED_KINDS)
@pytest.mark.parametrize("seed", range(10))
def test_8_14_attention_names_the_incident_and_nothing_else(database_url, monkeypatch, seed, incident):
    monkeypatch.setattr(workload_statistics, "EXACT_TASKS", 300)
    monkeypatch.setattr(failure_groups, "EXACT_FAILURES", 100)
    monkeypatch.setattr(failure_groups, "SAMPLES", 80)
    clock = ManualClock(1_800_000_000)
    with Queue.open(database_url, principal="shop", clock=clock, lease_seconds=86_400) as queue:
        shop = Shop(queue, seed, incident)
        shop.run_nights()
        while shop.tick < TICKS:
            shop.step()
            if shop.tick in OBSERVED_TICKS:
                attention = shop.attention()
                sentences = [concern.sentence for concern in attention]
                assert {concern.kind for concern in attention} == EXPECTED_KINDS[incident], (sentences, shop)
                for concern in attention:
                    check_incident(shop, concern)
        check_figures(shop)
