"""Calls end, people answer and callers are cancelled at the same moment (section 11)."""

from functools import partial

import pytest

from recovery import App, Fenced, Message, WrongState
from recovery.model.exchange import Action, Exchange, Update
from recovery.model.workflows.new_steps import sleep_step
from recovery.testing import run_claimable
from tests.plugins.seeds import in_rounds
from tests.plugins.steps import started


@pytest.fixture
def queue(open_queue):
    return open_queue(principal="firm")


def splits(payload, task):
    return task.call_all([Message("part", {})] * 2)


def asks(payload, task):
    return task.ask("boss", "Publish?", ["yes", "no"])


def waiting(queue, handler, rounds):
    task_ids = [ack.task_id for ack in queue.send_all([Message("request", {})] * rounds)]
    run_claimable(queue, handler, queues=["request"])
    return task_ids


def succeeds(method, *arguments):
    try:
        method(*arguments)
    except (Fenced, WrongState):
        return False
    return True


def test_11_4_the_second_of_two_calls_sees_the_first(queue, other, race):
    task_id = started(queue, splits)
    first, second = queue.claim_batch("w", 2, ["part"])
    race(lambda methods: methods.finish(first, 1), lambda: other.finish(second, 2))
    assert queue.task(task_id).state == "pending"


@in_rounds
def test_11_4_the_last_two_calls_end_together(queue, other, rival, rounds):
    for task_id in waiting(queue, splits, rounds):
        first, second = queue.claim_batch("w", 2, ["part"])
        rival.at_once(partial(queue.finish, first, 1), partial(other.finish, second, 2))
        assert queue.task(task_id).state == "pending"


@in_rounds
def test_11_38_two_workers_move_the_same_callers_in_opposite_orders(queue, other, rival, rounds):
    """Each also ends a call, and so wakes a caller that the other moves."""
    week = 7 * 86_400

    def report(methods, sleeping, seconds, ending):
        updates = [Update(sleeping, Action.SUSPEND, step=sleep_step(1, seconds)), Update(ending, Action.FINISH, "1")]
        return [answer.state for answer in methods.runtime.exchange(Exchange("w", updates)).updated]

    for _ in range(rounds):
        task_id = started(queue, splits)
        run_claimable(queue, lambda _, task: task.call_all([Message("leaf", {})] * 2), queues=["part"])
        first, second, third, fourth = queue.claim_batch("w", 4, ["leaf"])
        assert rival.at_once(
            partial(report, queue, first, week, fourth), partial(report, other, third, 2 * week, second)
        ) == (["pending", "done"], ["pending", "done"])
        deadlines = [queue.task(each).deadline for each in (queue.task(first.task_id).caller, task_id)]
        assert deadlines == [1000 + 2 * week, 1000 + 3 * week]


@in_rounds
def test_11_13_two_people_answer_at_once(queue, open_queue, rival, rounds):
    other = open_queue(operators={"deputy"})
    for task_id, question in zip(waiting(queue, asks, rounds), queue.questions(), strict=True):
        boss_won, deputy_won = rival.at_once(
            partial(succeeds, queue.answer, question.task_id, "yes", "boss"),
            partial(succeeds, other.answer, question.task_id, "no", "deputy"),
        )
        answered = queue.task(question.task_id)
        assert boss_won != deputy_won
        assert (answered.result, answered.owner) == (("yes", "boss") if boss_won else ("no", "deputy"))
        assert queue.task(task_id).state == "pending"


@in_rounds
def test_11_9_cancel_races_with_the_answer(queue, other, rival, rounds):
    """The request ends either way, and the person is told truly whether the answer was stored."""
    for task_id, question in zip(waiting(queue, asks, rounds), queue.questions(), strict=True):
        was_answered, was_cancelled = rival.at_once(
            partial(succeeds, queue.answer, question.task_id, "yes", "boss"), partial(other.cancel, task_id)
        )
        assert (was_cancelled, queue.task(task_id).state) == (True, "cancelled")
        assert queue.task(question.task_id).state == ("done" if was_answered else "cancelled")


@in_rounds
def test_11_8_cancel_and_retry_race_with_the_end_of_the_calls(queue, other, rival, rounds):
    """A call is either kept or done again."""

    def cancel_and_retry(task_id):
        other.cancel(task_id)
        return other.retry(task_id).task_id

    task_ids = waiting(queue, splits, rounds)
    for task_id, claims in [(task_id, queue.claim_batch("w", 2, ["part"])) for task_id in task_ids]:
        finish = (succeeds(queue.finish, claim, 1) for claim in claims)
        finished, retry_id = rival.at_once(partial(sum, finish), partial(cancel_and_retry, task_id))
        again = queue.finish_batch((claim, 1) for claim in queue.claim_batch("w", 2, ["part"]))
        assert (finished + len(again), queue.task(retry_id).state) == (2, "pending")


@in_rounds
def test_11_30_a_no_or_a_yes_meets_a_cancellation(queue, other, rival, rounds):
    """Either way the task ends once, and its key goes on to a task that needs its own yes."""
    app = App()
    app.handler("request", approval="boss")(lambda payload: pytest.fail("It has run."))
    acks = queue.send_all([Message("request", {}, key="site")] * rounds)
    for number, ack in enumerate(acks):
        assert [outcome.state for outcome in run_claimable(queue, app)] == ["suspended"]
        (question,) = queue.questions()
        answer = partial(succeeds, queue.answer, question.task_id, ("no", "yes")[number % 2], "boss")
        has_answered, has_cancelled = rival.at_once(answer, partial(other.cancel, ack.task_id))
        assert queue.task(ack.task_id).state == "cancelled"
        assert has_cancelled if number % 2 else has_answered != has_cancelled
