"""An option that cannot take effect causes a warning (clauses 4.34 and 8.22)."""

import pytest
import sqlalchemy as sa

from recovery import SENDER, App, Message
from recovery.storage.log import warn_once
from recovery.worker import Worker
from tests.plugins.commands import on_sqlite
from tests.plugins.databases import only_sqlite


@pytest.fixture
def shop(open_queue):
    warn_once.cache_clear()
    return open_queue(principal="shop")


@only_sqlite
@pytest.mark.parametrize(
    ("defaults", "options", "words"),
    [
        ({}, {"keep": "1h"}, ("keep option of a, b, c and 2 more", "reply_to=None", "reply_to=recovery.SENDER")),
        ({"keep": "1h"}, {}, ("keep option of a",)),
        ({"keep": "1h"}, {"keep": None}, ()),
        ({"keep": "1h", "reply_to": None}, {}, ()),
        ({"keep": "1h", "reply_to": SENDER}, {}, ()),
        ({"keep": "1h"}, {"reply_to": "billing"}, ()),
        ({"keep": "1h"}, {"every": "5s"}, ()),
        ({"zone": "Europe/Berlin"}, {"every": "1d"}, ("zone does not apply to a", "cron=", 'zone="UTC"')),
        ({"zone": "Europe/Berlin"}, {"every": "1d", "zone": "UTC"}, ()),
        ({"zone": "Europe/Berlin"}, {"cron": "@daily"}, ()),
        ({"zone": "Europe/Berlin"}, {}, ()),
    ],
)
def test_8_22_and_4_34_a_worker_warns_once_at_its_start(shop, caplog, defaults, options, words):
    app = App(defaults=defaults)
    for name in "abcde":
        app.task(lambda: None, name=name, **options)
    for _ in range(2):
        Worker(shop, app)
    assert len(caplog.messages) == bool(words)
    assert all(word in caplog.text for word in words)


@on_sqlite
@pytest.mark.parametrize("flags", [(), ("--no-reply",), ("--reply-to", "shop")])
def test_8_22_schedule_add_warns_at_once(command, flags):
    ran = command.end(
        command.start("schedule", "add", "poll", "--every", "10s", "--keep", "1m", "--as", "shop", *flags)
    )
    assert ran.code == 0
    assert ("--no-reply" in ran.err and "--reply-to" in ran.err) == (not flags)


@pytest.mark.parametrize("was_tried", [False, True])
def test_8_22_a_task_that_waits_for_its_reply_is_left_alone_until_the_delivery(shop, engine, clock, was_tried):
    def check_times():
        with engine.connect() as connection:
            return connection.execute(sa.text("SELECT check_at FROM task_deletions")).all()

    (ack,) = shop.send_all([Message("default", {}, keep="1m")])
    shop.finish(shop.claim("w"), 1)
    clock.advance("2m")
    assert shop.purge() == 0
    times = check_times()
    for _ in range(5):
        clock.advance("1d")
        assert (shop.purge(), check_times()) == (0, times)
    if was_tried:
        shop.settle(shop.claim_reply("d"), delivered=False, reached=False)
        clock.advance(1)
    shop.settle(shop.claim_reply("d"), delivered=True)
    assert (shop.purge(), shop.task(ack.task_id)) == (1, None)
