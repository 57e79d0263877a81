"""Retention deletes nothing that is still needed (clauses 8.7 and 8.22)."""

import pytest
import sqlalchemy as sa

from recovery import App, Message, Permanent
from recovery.testing import run_claimable
from tests.http.conftest import api, remote, token  # noqa: F401 - fixtures

DAY = 86_400


@pytest.mark.parametrize("is_of_child", [False, True])
@pytest.mark.parametrize("outcome", [{"delivered": True}, {"delivered": False, "permanent": True}])
def test_8_7_a_reply_that_was_tried_stays_until_it_is_settled(open_queue, clock, outcome, is_of_child):
    queue = open_queue(principal="shop")
    queue.send("default", {}, reply_to=None if is_of_child else "shop")
    if is_of_child:
        queue.finish(queue.claim("w"), 1, then=[Message("default", {}, reply_to="shop")])
    queue.finish(queue.claim("w"), 1)
    queue.settle(queue.claim_reply("d"), delivered=False, reached=False)
    never_tried = queue.send("default", {})
    queue.finish(queue.claim("w"), 1)
    clock.advance(31 * DAY)
    queue.purge()
    assert queue.task(never_tried.task_id) is None
    assert queue.count_tasks() == 1 + is_of_child
    queue.settle(queue.claim_reply("d"), **outcome)
    queue.purge()
    assert queue.count_tasks() == 0


@pytest.mark.parametrize("options", [{}, {"keep": "1h", "reply_to": None}])
@pytest.mark.parametrize("through", ["database", pytest.param("token", marks=pytest.mark.slow)])
def test_8_7_a_fixed_id_stays_as_long_as_the_request_that_sent_it(open_queue, clock, request, options, through):
    queue = open_queue(principal="shop")
    shop = queue if through == "database" else request.getfixturevalue("remote")
    app = App(defaults=options)
    charged = []
    charge = app.task(lambda: charged.append(7), name="charge").using(message_id="charge:7")

    @app.task
    def complete():
        shop.send(charge.message())
        raise Permanent("The address is incomplete.")

    task_id = shop.send(complete.message()).task_id
    for days in (0, 20, 20):
        clock.advance(days * DAY)
        queue.purge()
        if days:
            task_id = queue.retry(task_id).task_id
        run_claimable(shop, app)
    assert charged == [7]
    clock.advance(31 * DAY)
    queue.purge()
    queue.purge()
    assert queue.count_tasks() == 0


@pytest.mark.parametrize("fails", [False, True])
def test_8_7_tasks_that_send_each_other_are_deleted_in_the_end(open_queue, clock, fails):
    queue = open_queue(principal="shop")
    app = App()

    @app.task
    def visit(page):
        queue.send_all(visit.using(message_id=f"page:{other}").message(other) for other in range(3))
        if fails:
            raise Permanent("The page is broken.")

    queue.send(visit.using(message_id="page:0").message(0))
    run_claimable(queue, app)
    clock.advance(31 * DAY)
    queue.purge()
    assert queue.count_tasks() == 0


def test_8_7_duplicates_leave_nothing_behind(open_queue, clock, engine):
    queue = open_queue(principal="shop")
    app = App(defaults={"keep": "1h", "reply_to": None})
    handle = app.task(lambda: None, name="handle")

    @app.task
    def poll():
        queue.send(handle.using(message_id="item:7").message())

    def entries_after_a_poll():
        queue.send(poll.message())
        run_claimable(queue, app)
        clock.advance(DAY / 4)
        queue.purge()
        with engine.connect() as connection:
            return connection.scalar(sa.select(sa.func.count()).select_from(queue.settings.tables.journal))

    assert entries_after_a_poll() == entries_after_a_poll() == entries_after_a_poll()
