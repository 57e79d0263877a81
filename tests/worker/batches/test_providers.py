"""A function with `batch=` against providers in trouble (clause 4.46)."""

import httpx2
import pytest

from tests.worker.batches.providers import PROVIDERS, Provider, simulate

long = pytest.mark.release(part="soaks")
pytestmark = pytest.mark.slow


def fail_with(status_or_error):
    if isinstance(status_or_error, int):
        httpx2.Response(status_or_error, request=httpx2.Request("POST", "/")).raise_for_status()
    raise status_or_error


@pytest.mark.parametrize(
    ("name", "postpones", "requests_max", "failed_max", "timed_out_max"),
    [
        ("rate", False, 100, 0, 0),
        ("bucket", False, 150, 0, 0),
        ("rate", True, 17, 0, 0),
        ("size", False, 105, 0, 0),
        ("size", True, 80, 0, 0),
        ("hang", False, 230, 0, 196),
        ("halves fit", False, 129, 0, 100),
        ("1% bad", False, 203, 0, 0),
        ("one item", True, 37, 0, 0),
        pytest.param("one item", False, 83, 0, 0, marks=long),
        pytest.param("halves fly", False, 230, 0, 200, marks=long),  # One doubled call times out
        pytest.param("slow rate", False, 250, 0, 0, marks=long),
        pytest.param("slow rate", True, 257, 0, 0, marks=long),
        pytest.param("1% bad", True, 410, 0, 0, marks=long),
        pytest.param("1,000 bad", True, 20, 0, 0, marks=long),
    ],
)
def test_4_46_a_provider_in_trouble_gets_few_requests(name, postpones, requests_max, failed_max, timed_out_max):
    run = simulate(PROVIDERS[name], postpones=postpones)
    assert not run.unfinished
    assert len(run.sizes) <= requests_max
    assert run.failed <= failed_max
    assert run.timed_out <= timed_out_max


@long
@pytest.mark.parametrize(("postpones", "requests_max"), [(False, 450), (True, 953)])
def test_4_46_calls_are_full_soon_after_an_outage_of_an_hour(postpones, requests_max):
    run = simulate(PROVIDERS["outage"], postpones=postpones)
    assert (run.unfinished, run.failed) == (set(), 0)
    assert len(run.sizes) <= requests_max
    assert min(at for at, size in run.answered if size == 100) < 3_600 + 300


@pytest.mark.parametrize(("name", "usual_seconds"), [("1,000 bad", 100), ("batch of 10", 29), ("mostly bad", 7)])
def test_4_46_good_tasks_get_past_a_run_of_bad_ones(name, usual_seconds):
    run = simulate(PROVIDERS[name], postpones=False)
    assert (run.unfinished, run.failed) == (set(), 0)
    assert run.seconds < usual_seconds + 330


@pytest.mark.parametrize(("name", "last_arrival"), [("bad tenant", 195), ("bad urgent", 195), ("bad around", 0)])
def test_4_46_bad_records_are_no_outage_while_other_tasks_succeed(name, last_arrival):
    run = simulate(PROVIDERS[name], postpones=False)
    assert (run.unfinished, run.failed) == (set(), 0)
    assert run.seconds < last_arrival + 120


def test_4_46_bad_records_are_no_rate_limit_although_other_tasks_succeed_after_a_wait():
    run = simulate(PROVIDERS["bad import"], postpones=False)
    assert max(seconds for item, seconds in run.ended_at.items() if item < 100) < 30


def test_4_46_a_bad_record_after_an_outage_gets_few_extra_attempts():
    attempts = []

    def refuses(items, run):
        attempts.extend(item for item in items if item == 112)
        return run.seconds < 10 or 112 in items

    run = simulate(Provider(refuses, tasks=220, bad={112}, at_once=100, arrival_seconds=5), postpones=False)
    assert (run.unfinished, run.failed) == (set(), 0)
    assert 3 <= len(attempts) <= 5


@long
def test_4_46_no_task_fails_under_a_rate_limit_while_new_ones_arrive():
    def refuses(items, run):
        if PROVIDERS["rate"].refuses(items, run):
            fail_with(429)

    run = simulate(Provider(refuses, tasks=1_000, at_once=500, arrival_seconds=0.5), postpones=False)
    assert (run.unfinished, run.failed) == (set(), 0)


@pytest.mark.parametrize(("outage", "refusal"), [(503, ValueError), (ConnectionError, ValueError), (500, 400)])
def test_4_46_an_outage_gives_no_extra_attempts_to_a_record_with_another_error(outage, refusal):
    attempts = []

    def refuses(items, run):
        attempts.extend(item for item in items if item == 101)
        if run.seconds < 10:
            fail_with(outage)
        if 101 in items:
            fail_with(refusal)

    run = simulate(Provider(refuses, tasks=115, bad={101}, at_once=100, arrival_seconds=60), postpones=False)
    assert (run.unfinished, run.failed) == (set(), 0)
    assert len(attempts) == 3
