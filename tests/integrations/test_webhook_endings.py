"""What the worker does with the ending of a failed webhook (clause 14.25)."""

import logging
import pickle

import pytest
from sqlalchemy.orm import sessionmaker

from recovery import App, Permanent, Retry
from recovery.integrations.outgoing_webhooks import post_webhook, post_webhook_async
from recovery.testing import fake_webhooks, run_claimable
from tests.http.conftest import api, remote, token  # noqa: F401 - fixtures
from tests.plugins.sites import SECRET

URL = "https://me:s3cr@hooks.example/s3cr"
SIGNED = {"webhook_id": "evt_1", "secret": SECRET}


@pytest.fixture
def webhooks():
    with fake_webhooks() as webhooks:
        yield webhooks


@pytest.fixture
def queue(open_queue):
    return open_queue(principal="shop", backoff=300)


def returns():
    return post_webhook(URL, {}, **SIGNED).ending()


def raises():
    raise returns()


def in_session(session):
    return returns()


def from_another_process():
    return pickle.loads(pickle.dumps(returns()))


def in_group():
    raise ExceptionGroup("deliveries", [returns(), returns()])


async def awaits():
    return (await post_webhook_async(URL, {}, **SIGNED)).ending()


def run(queue, function, worker_queue=None, **options):
    app = App()
    session = sessionmaker(queue.engine) if function is in_session else False
    task_id = queue.send(app.task(function, name="deliver", session=session, **options).message()).task_id
    run_claimable(worker_queue or queue, app)
    return queue.task(task_id)


@pytest.mark.parametrize("function", [returns, raises, in_session, from_another_process, in_group, awaits])
def test_14_25_a_503_uses_an_attempt_waits_as_it_asks_and_is_logged(queue, webhooks, caplog, function):
    webhooks.answer(503, body="s3cr", headers={"Retry-After": "3600"}, times=None)
    task = run(queue, function)
    assert (task.state, task.attempts, task.available_at - task.received_at) == ("pending", 1, 3_600)
    assert caplog.messages[-1].endswith("after attempt 1: hooks.example has answered with status 503.")
    assert "s3cr" not in caplog.text


@pytest.mark.parametrize(
    ("status", "retry_after", "backoff", "seconds"),
    [
        (503, "1", None, 300),
        (503, "1", 900, 900),
        (503, "600", 900, 900),
        (503, "200", 100, 200),
        (503, "999999", None, 21_600),
        (503, "1", 30_000, 30_000),
        (503, "soon", None, 300),
        (500, "3600", None, 300),
    ],
)
def test_14_25_a_503_never_shortens_the_backoff(queue, webhooks, status, retry_after, backoff, seconds):
    webhooks.answer(status, headers={"Retry-After": retry_after})
    task = run(queue, returns, backoff=backoff)
    assert task.available_at - task.received_at == seconds


@pytest.mark.slow
def test_14_25_a_worker_with_a_token_waits_after_a_503_too(queue, webhooks, request):
    webhooks.answer(503, headers={"Retry-After": "3600"})
    task = run(queue, returns, request.getfixturevalue("remote"))
    assert (task.attempts, task.available_at - task.received_at) == (1, 3_600)


@pytest.mark.parametrize(("expires_in", "seconds"), [(3_000, 300), (3_600, 300), (7_200, 3_600)])
def test_14_25_a_503_that_asks_to_wait_past_the_deadline_gets_the_backoff(queue, webhooks, expires_in, seconds):
    webhooks.answer(503, headers={"Retry-After": "3600"})
    task = run(queue, returns, expires_in=expires_in, max_attempts=5)
    assert (task.state, task.available_at - task.received_at) == ("pending", seconds)


@pytest.mark.parametrize("options", [{"max_attempts": 1}, {"expires_in": 200, "max_attempts": 2}])
def test_14_25_a_503_fails_a_task_that_has_no_attempt_or_time_left(queue, webhooks, options):
    webhooks.answer(503, headers={"Retry-After": "3600"})
    app, finals = App(), []
    app.on_failure(lambda _, claim: finals.append(claim.is_final))
    task_id = queue.send(app.task(returns, **options).message()).task_id
    run_claimable(queue, app)
    assert (queue.task(task_id).state, finals) == ("failed", [True])


@pytest.mark.parametrize(
    ("status", "words"),
    [
        (410, "hooks.example has answered with status 410."),
        (429, "delayed for 60 s: hooks.example has answered with status 429."),
        (None, "hooks.example has not answered within 15 seconds."),
    ],
)
def test_14_25_the_log_says_why_for_each_kind_of_ending(queue, webhooks, caplog, status, words):
    caplog.set_level(logging.INFO)
    webhooks.answer(status, headers={"Retry-After": "60"})
    run(queue, returns)
    assert [line for line in caplog.messages if line.endswith(f": {words}")] != []


@pytest.mark.parametrize("ending", [Retry(why="s3cr has answered with status 503."), Permanent("s3cr")])
def test_14_25_the_texts_of_other_endings_stay_out_of_the_log(queue, webhooks, caplog, ending):
    webhooks.answer(503)
    run(queue, lambda: returns() and ending)
    assert (caplog.messages[-1].endswith(type(ending).__name__), "s3cr" in caplog.text) == (True, False)
