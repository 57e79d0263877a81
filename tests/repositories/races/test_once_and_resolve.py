"""A function of `once` returns, or a person gives a result, while somebody retries (11.6, 11.26)."""

import threading
from functools import partial

import pytest

from recovery import WrongState
from recovery.testing import run_claimable, sent
from recovery.worker import Worker
from tests.plugins.seeds import in_rounds
from tests.plugins.steps import Bank, app_of, attention, run_to_end


@pytest.fixture
def queue(open_queue):
    return open_queue(principal="firm")


@in_rounds
def test_11_6_a_value_is_in_the_retry_or_needs_attention(queue, other, rounds):
    def charge():
        queue.cancel(request)
        retrying.start()

    late = 0
    for _ in range(rounds):
        request = queue.send("default", {}).task_id
        retrying = threading.Thread(target=other.retry, args=[request])
        Worker(queue, lambda payload, task: task.once(charge)).step()
        retrying.join()
        late += not queue.explain(queue.task(request).retried_as).steps
        assert attention(queue).get("once_late", 0) == late
        queue.cancel(request)


@in_rounds
def test_11_26_a_call_is_given_its_result_or_is_retried(queue, other, rival, rounds):
    def resolve(task_id):
        try:
            return bool(queue.resolve(task_id, "found"))
        except WrongState:
            return False

    for _ in range(rounds):
        bank = Bank("ann")
        app = app_of(request=lambda _, task: task.call("pay", {"to": "ann"}, max_attempts=1), pay=bank.pay)
        request = run_to_end(queue, app).task_id
        call = sent(queue, "pay")[-1].task_id
        is_resolved, _ = rival.at_once(partial(resolve, call), partial(other.retry, request))
        bank.closed.clear()
        run_claimable(queue, app)
        assert (queue.wait(request, 0).result, bank.paid) == (
            ("found", []) if is_resolved else ("receipt of ann", ["ann"])
        )
