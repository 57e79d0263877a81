"""The examples of workflows give the true answer at real size. `conftest.py` says how they are run."""

import re
from collections import Counter

import pytest

from recovery import Message, Queue
from tests.docs.guides.examples import BAD, FEW, NUMBERS, TENANTS, example, replaced
from tests.plugins.commands import wait_for

pytestmark = pytest.mark.release(part="guides")
ORDERS = NUMBERS[::3]
"""Each has about three tasks."""


def answer_all(project, refused):
    """Answer the question of each of the few tasks: with no if its id is in `refused`."""
    with Queue.open(project.url, principal="boss") as boss:
        unanswered = len(FEW)
        while unanswered:
            wait_for(boss.questions)
            for question in boss.questions():
                boss.answer(question.task_id, "no" if question.caller in refused else "yes")
                unanswered -= 1


def test_each_order_is_charged_and_shipped_once(project):
    shop = project.load("shop", example("workflows/basics", "# shop.py"))
    project.work("--app shop:app")
    acks = project.in_threads(shop.fulfil.send, ORDERS)
    project.finish()
    assert project.results(acks) == [f"payment-{number}, parcel-{number}" for number in ORDERS]
    assert Counter(task.function for task in project.tasks()) == dict.fromkeys(
        ("fulfil", "charge", "ship"), len(ORDERS)
    )


def test_each_order_that_cannot_be_shipped_is_refunded_once(project):
    program = replaced(
        example("workflows/failures", "# shop.py"), "raise recovery", "if order_id in BAD: raise recovery"
    )
    shop = project.load("shop", program)
    project.work("--app shop:app")
    project.in_threads(shop.fulfil.send, ORDERS)
    unshipped = [number for number in ORDERS if number in BAD]
    project.finish(failed=2 * len(unshipped))
    assert sorted(task.payload["order_id"] for task in project.tasks(function="refund")) == unshipped
    assert project.queue.count_tasks(function="charge") == len(ORDERS)


def test_each_refund_gets_its_own_answer(project):
    refunds = project.load("refunds", example("workflows/people", "# refunds.py"))
    project.work("--app refunds:app")
    acks = project.in_threads(refunds.review_refund.send, FEW)
    refused = {acks[number].task_id for number in FEW if number in BAD}
    answer_all(project, refused)
    project.wait()
    assert project.results(acks) == ["refused" if number in BAD else "approved" for number in FEW]


def test_each_function_gets_its_own_payment(project):
    orders = project.load("orders", example("workflows/events", "# orders.py"))
    project.work("--app orders:app")
    acks = project.in_threads(orders.fulfil.send)
    project.in_threads(lambda number: orders.record_payment(number, cents=number), NUMBERS[::-1])
    project.finish()
    assert project.results(acks) == [f"shipped for {number} cents" for number in NUMBERS]


def test_each_release_makes_its_calls_once(project):
    project.save("firm", example("reference/workflows", "# firm.py"))
    project.work("--as firm --app firm:app")
    acks = project.queue.send_all(Message("release", {}, key=str(number % TENANTS)) for number in NUMBERS[::3])
    project.finish()
    assert project.results(acks) == [["wrote the api", "wrote the page"]] * len(acks)
    assert project.queue.count_tasks(queue="code") == 2 * len(acks)


def test_each_order_gets_its_own_payment_whether_that_comes_early_or_late(project):
    project.save("orders", example("reference/workflows", "def fulfil"))
    project.work("--app orders:app")
    acks = project.queue.send_all(Message("orders", {"order": number}) for number in NUMBERS)
    project.in_threads(
        lambda number: project.queue.emit(f"paid:{number}", {"cents": number}, to="orders"), NUMBERS[::-1]
    )
    project.finish()
    assert project.results(acks) == [f"shipped for {number} cents" for number in NUMBERS]


def test_only_approved_commits_are_published(project):
    options = re.search(r"recovery work (.*);", example("reference/workflows", "publisher()"))[1]
    project.work(replaced(options, "--once", ""))
    acks = project.queue.send_all(Message("publish", {"commit": number}, max_attempts=1) for number in FEW)
    refused = {acks[number].task_id for number in FEW if number in BAD}
    answer_all(project, refused)
    project.wait()
    assert project.results(acks) == [None if number in BAD else {"commit": number} for number in FEW]
