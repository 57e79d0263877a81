"""A failed attempt always counts, and waits only for its own backoff (clauses 3.5, 4.17 and 4.19)."""

import random
from collections import Counter, defaultdict
from itertools import pairwise

import pytest

from recovery import App, Backoff, Message, Retry, Settings
from recovery.testing import run_claimable, run_request, sent
from tests.plugins.databases import only_sqlite
from tests.plugins.seeds import new_seeds
from tests.worker.execution.billing import TICK_SECONDS
from tests.worker.execution.billing import start as start

HOUR = 3_600
PAYLOAD = {"recovery:function": "charge"}


@pytest.fixture
def shop(open_queue):
    return open_queue(principal="shop", lease_seconds=HOUR, backoff=Settings().backoff)


def app_of(kind, charge, slots=1, **options):
    """Return an App that calls `charge(claim)` from a task function or a handler."""
    app = App()
    if kind == "handler":
        app.handler("default", slots=slots, **options)(lambda payload, claim: charge(claim))
    else:
        app.task(charge, name="charge", claim=True, **options)
        app.queue("default", slots=slots)
    return app


@only_sqlite
@pytest.mark.timeout(1_200)
@pytest.mark.parametrize("kind", ["function", "handler", "key"])
@pytest.mark.parametrize(
    "gap_seconds",
    [pytest.param(HOUR, marks=pytest.mark.slow), pytest.param(6, marks=pytest.mark.release(part="soaks"))],
)
def test_4_19_with_the_defaults_an_outage_of_eight_hours_fails_no_task(shop, clock, start, kind, gap_seconds):
    back_at = clock.now + 8 * HOUR
    order = defaultdict(list)

    def charge(claim):
        if clock.now < back_at:
            raise ConnectionError
        order[claim.key].append(int(claim.message_id))

    app = app_of(kind, charge)
    count = 8 * HOUR // gap_seconds
    for number in range(count):
        options = {"message_id": str(number), "delay": number * gap_seconds}
        if kind == "handler":
            shop.send("default", {}, **options)
        else:
            key = f"customer {number % 3}" if kind == "key" else None
            shop.send(app.tasks["charge"].using(key=key, **options).message())
    fleet = start(app)
    fleet.live(8 * HOUR, tick_seconds=60)
    fleet.live(5 * HOUR, tick_seconds=600)
    assert shop.count_tasks(state="done") == count
    assert all(numbers == sorted(numbers) for key, numbers in order.items() if key)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["function", "handler"])
@pytest.mark.parametrize(("seed", "rounds"), [(0, 1), *new_seeds(1, 4)])
@pytest.mark.parametrize("workers", [1, 3])
def test_4_17_in_random_failures_each_attempt_runs_once_and_on_time(shop, clock, start, kind, workers, seed, rounds):
    chance = random.Random(f"{seed} {kind} {workers}")
    down = set()
    runs = defaultdict(list)

    def charge(claim):
        error = chance.choice([ConnectionError(), TimeoutError(), Retry(), Retry(10)])
        runs[claim.task_id].append((claim.attempt, clock.now))
        if claim.tenant in down or chance.random() < 0.2:
            raise error

    fleet = start(app_of(kind, charge, chance.choice([1, 4]), backoff=10), workers)
    for _ in range(6 * rounds):
        down = set(chance.choice(["", "a", "a", "abc"]))
        for _ in range(chance.randint(3, 12)):
            shop.send("default", PAYLOAD, tenant=chance.choice("aaabc"), max_attempts=chance.randint(2, 5))
        fleet.live(chance.choice([5, 20]))
    fleet.live(60)
    for task in sent(shop):
        attempts, times = zip(*runs[task.task_id], strict=True)
        assert attempts == tuple(range(1, task.attempts + 1))
        assert task.attempts == task.max_attempts if task.state == "failed" else task.state == "done"
        assert all(10 <= later - earlier <= 10 + TICK_SECONDS for earlier, later in pairwise(times))


@pytest.mark.slow
@only_sqlite
@pytest.mark.parametrize("error", [ConnectionError(), Retry(2)])
def test_4_17_many_failures_in_a_row_neither_delay_nor_spare_an_attempt(shop, start, error, caplog):
    runs = Counter()

    def charge(claim):
        runs[claim.attempt] += 1
        raise error

    shop.send_all([Message("default", PAYLOAD, max_attempts=3)] * 8)
    start(app_of("function", charge, backoff=2)).live(10)
    assert (runs, shop.count_tasks(state="failed")) == ({1: 8, 2: 8, 3: 8}, 8)
    assert "worker pauses" not in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["function", "handler"])
@pytest.mark.parametrize("backoff", [None, 20, Backoff(1, 2, 600, jitter=True)])
@pytest.mark.parametrize("expires_in", [5, 16, 70, 290])
def test_3_5_exactly_the_last_attempt_before_a_deadline_says_so(shop, kind, backoff, expires_in):
    last_flags = []
    app = app_of(kind, lambda claim: last_flags.append(claim.is_last_attempt) or 1 / 0, backoff=backoff)
    task = run_request(shop, app, shop.send("default", PAYLOAD, expires_in=expires_in).task_id)
    assert (task.state, last_flags) == ("failed", [False] * (task.attempts - 1) + [True])


@pytest.mark.parametrize(("error", "state"), [(Retry(2), "done"), (Retry(20), "failed"), (Retry(), "failed")])
def test_3_5_only_a_named_time_that_fits_gets_a_further_attempt(shop, error, state):
    def charge(claim):
        if claim.attempt == 1 and claim.is_last_attempt:
            raise error

    assert (
        run_request(shop, app_of("function", charge), shop.send("default", PAYLOAD, expires_in=10).task_id).state
        == state
    )


@pytest.mark.parametrize(("expires_in", "is_last"), [(10, True), (60, False)])
def test_3_5_a_loop_of_your_own_is_told_too(shop, expires_in, is_last):
    shop.send("default", {}, expires_in=expires_in)
    claim = shop.claim("w")
    assert (claim.is_last_attempt, shop.fail(claim, "refused")) == (is_last, "failed" if is_last else "pending")


def test_3_5_a_long_queue_backoff_does_not_end_a_function_with_a_short_one(open_queue):
    queue = open_queue(principal="shop", backoff=HOUR)
    last_flags = []
    task_id = queue.send("default", PAYLOAD, expires_in=60).task_id
    run_claimable(queue, app_of("function", lambda claim: last_flags.append(claim.is_last_attempt) or 1 / 0, backoff=1))
    assert (last_flags, queue.task(task_id).state) == ([False], "pending")


@pytest.mark.parametrize(("expires_in", "is_last"), [(25, True), (60, False)])
def test_3_5_after_a_step_the_backoff_of_a_first_attempt_counts(shop, expires_in, is_last):
    app = App()
    last_flags = []

    @app.task(steps=True, claim=True, backoff=Backoff(15, 4))
    def order(claim, task):
        task.once(lambda: 1 / (claim.attempt - 1))
        last_flags.append(claim.is_last_attempt)

    run_request(shop, app, shop.send(order.using(expires_in=expires_in).message()).task_id)
    assert last_flags == [is_last]
