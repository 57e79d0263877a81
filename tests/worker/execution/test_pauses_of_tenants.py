"""A function's pause after failures spares the other tenants if only one has failed (clause 4.17)."""

import pickle
from contextlib import ExitStack

import pytest

from recovery import App, Backoff, Postponed
from recovery.worker import Worker
from tests.worker.execution.billing import Fleet
from tests.worker.execution.billing import shop as shop


class Texts:
    """A function that fails for the tenants in `errors`, and its worker."""

    def __init__(self, queue, **options):
        self.queue = queue
        self.errors = {}
        self.app = App()
        self.function = self.app.task(self.text, name="text", claim=True, backoff=Backoff(5), **options)

    def text(self, claim):
        if claim.tenant in self.errors:
            raise self.errors[claim.tenant]

    def send(self, tenants):
        self.queue.send_all([self.function.using(tenant=tenant.strip("-")).message() for tenant in tenants])

    def count(self, state, tenant=None):
        return self.queue.count_tasks(state=state, tenant=tenant)


@pytest.fixture
def start(shop, clock, monkeypatch):
    with ExitStack() as stack:

        def start(broken, max_attempts=1, **options):
            texts = Texts(shop, max_attempts=max_attempts)
            texts.errors = {tenant.strip("-") or None: PermissionError("401") for tenant in broken}
            texts.worker = Worker(shop, texts.app, **options)
            texts.live = stack.enter_context(Fleet(clock, [texts.worker], monkeypatch).running()).live
            return texts

        yield start


@pytest.mark.slow
def test_4_17_a_failing_tenant_has_its_own_pause_and_its_own_trials(shop, start, caplog):
    texts = start("a")
    texts.send("a" * 20)
    texts.live()
    for _ in range(3):
        texts.send("bc-")
        texts.live()
    assert (texts.count("failed"), texts.count("done")) == (5, 9)
    assert "pauses the function 'text' for the tenant 'a' for 60 s" in caplog.text
    (concern,) = [concern for concern in shop.overview().attention if concern.kind == "function_paused"]
    assert (concern.tenant, concern.tenant_to_unpause()) == ("a", None)
    assert "15 held by a pause for the tenant 'a'" in concern.sentence
    texts.live(60)
    assert texts.count("failed") == 6
    texts.errors.clear()
    texts.live(70)
    assert texts.count("done", "a") == 14


@pytest.mark.slow
def test_4_17_each_failed_tenant_stays_paused_until_its_own_success(start):
    texts = start("ab")
    texts.send("a" * 10 + "c" + "b" * 10)
    texts.live()
    del texts.errors["b"]
    texts.live(70)
    assert (texts.count("failed", "a"), texts.count("pending", "a"), texts.count("done", "b")) == (6, 4, 5)


@pytest.mark.slow
def test_4_17_any_tenants_success_ends_a_pause_of_retries(start):
    """Otherwise, the retries of one tenant's bad records would run at one a minute, ahead of its good ones."""
    texts = start("a", max_attempts=3)
    texts.send("a" * 20)
    for _ in range(20):
        texts.live(10)
        texts.send("b")
    assert texts.count("failed", "a") == 20


@pytest.mark.parametrize(
    ("tenants", "options"), [("aaaab", {}), ("aaaa-", {}), ("aaaaa", {"pause_all": True}), ("a", {"pause_after": 1})]
)
def test_4_17_otherwise_the_whole_function_is_paused(start, tenants, options):
    texts = start(tenants, **options)
    texts.send(tenants)
    texts.live()
    texts.send("z")
    texts.live(10)
    assert texts.count("done") == 0


@pytest.mark.slow
def test_4_17_an_outage_is_recognized_although_each_tenants_tasks_come_together(shop, start):
    tenants = "abcdefghijklmnopqrst"
    texts = start(tenants)
    texts.send("".join(tenant * 3 for tenant in tenants))
    texts.live()
    assert texts.count("failed") == 5
    (concern,) = [concern for concern in shop.overview().attention if concern.kind == "function_paused"]
    assert "55 held by a pause, next trial" in concern.sentence
    texts.live(200)
    assert texts.count("failed") == 8
    texts.errors.clear()
    texts.live(70)
    assert texts.count("done") == 52


@pytest.mark.slow
def test_4_17_an_outage_among_few_tenants_has_one_trial_for_all(start):
    texts = start("abc")
    texts.send("".join(tenant * 20 for tenant in "abc"))
    texts.live()
    assert [texts.count("failed", tenant) for tenant in "abc"] == [5, 1, 0]
    texts.live(200)
    assert texts.count("failed") == 9


def test_4_17_a_queues_handler_is_paused_for_all_tenants(shop, clock, monkeypatch):
    for tenant in "aaaaaz":
        shop.send("default", {}, tenant=tenant, max_attempts=1)
    with Fleet(clock, [Worker(shop, lambda payload: 1 / 0)], monkeypatch).running() as fleet:
        fleet.live()
    assert shop.count_tasks(state="pending", tenant="z") == 1


def test_4_16_postponed_stops_all_tenants_even_in_a_paused_tenants_trial(start):
    texts = start("a")
    texts.send("a" * 7)
    texts.live()
    texts.errors["a"] = Postponed(seconds=300, began=False)
    texts.live(60)
    texts.errors.clear()
    texts.send("b")
    texts.live(120)
    assert texts.count("done") == 0


@pytest.mark.parametrize("idle_seconds", [0, 200])
def test_4_17_unpause_of_the_queue_ends_a_tenants_pause(shop, start, idle_seconds):
    """Also if the tenant has had no task for a while, during which the worker did not ask."""
    texts = start("a")
    texts.send("a" * 5)
    texts.live(5 + idle_seconds)
    assert texts.worker.slots[0].queues_with_pauses(shop.settings.clock.now) == ["default"] * (not idle_seconds)
    shop.unpause("default")
    texts.live()
    texts.send("aaaa")
    texts.live(10)
    assert texts.count("failed") == 9


def test_4_17_the_worker_remembers_a_limited_number_of_tenants(start, monkeypatch):
    monkeypatch.setattr("recovery.worker.execution.pauses.TENANTS_MAX", 3)
    texts = start("abcde", pause_after=2)
    for tenant in "abcde":
        texts.send(f"{tenant}{tenant}z")
        texts.live()
    healths = pickle.loads(pickle.dumps(texts.worker.slots[0].healths()))  # As for the process that replaces it.
    assert list(healths["default", "text"].paused_tenants) == ["c", "d", "e"]


def test_4_17_the_process_that_replaces_a_worker_watches_its_tenants_pauses(shop, start):
    texts = start("a")
    texts.send("a" * 7)
    texts.live()
    (slots,) = Worker(shop, texts.app).slots
    slots.inherit(pickle.loads(pickle.dumps(texts.worker.slots[0].healths())))
    assert slots.queues_with_pauses(shop.settings.clock.now) == ["default"]
