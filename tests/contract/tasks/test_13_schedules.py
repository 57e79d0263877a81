"""Section 13: schedules."""

from concurrent.futures import ThreadPoolExecutor
from datetime import datetime

import pytest
import sqlalchemy as sa

from recovery import App, InvalidEnvelope, ManualClock, Message, PayloadCollision, Skip
from recovery.worker import Worker
from tests.plugins.commands import on_sqlite
from tests.plugins.queues import also_async

MESSAGE = Message("default", {"prompt": "Tidy up."})
MINUTELY, HOUR, DAY = "* * * * *", 3_600, 86_400


def at(text):
    return datetime.fromisoformat(text).timestamp()


START = at("2026-01-01T00:00Z")


@pytest.fixture
def clock():
    return ManualClock(START)


@pytest.fixture
def mine(open_queue):
    return open_queue(principal="me")


@pytest.fixture
def after(queue, clock):
    """Lets time pass, fires from a queue without a principal, and returns the new message ids."""

    def fire(seconds):
        clock.advance(seconds)
        return [queue.task(ack.task_id).message_id for ack in queue.fire_schedules()]

    return fire


def concerns(queue):
    return {concern.kind: concern for concern in queue.overview().attention if "schedule" in concern.kind}


@on_sqlite
def test_13_1_a_mistake_names_its_field_and_stores_nothing(mine):
    wrong = {
        "name": ["", "x" * 101, "recovery:x", None],
        "cron": [
            "",
            "* * * *",
            "* * * * * *",
            "60 * * * *",
            "0 0 30 2 *",
            "0 0 */20 2 1#2",
            "@reboot",
            5,
            "\0 * * * *",
        ],
        "zone": ["Berlin", "Europe", "../UTC", "/UTC", "localtime", "", "zone.tab", None],
        "missed": ["all", None],
        "overlap": ["no"],
        "message": [{"n": 1}],
    }
    cases = [(field, {field: value}) for field, values in wrong.items() for value in values]
    for field, value in {"message_id": "m", "deadline": 4e9, "run_at": 4e9, "priority": 10}.items():
        cases.append((field, {"message": Message("a", {}, **{field: value})}))
    for field, change in cases:
        with pytest.raises(InvalidEnvelope) as refusal:
            mine.add_schedule(**{"name": "a", "cron": MINUTELY, "message": MESSAGE} | change)
        assert refusal.value.field == field
    assert mine.schedules() == []


@on_sqlite
@pytest.mark.parametrize(
    ("written", "stored"),
    [
        ("0 9 * * sat-sun", "0 9 * * sat,sun"),
        ("0 9 * * 5-1", "0 9 * * fri,sat,sun,mon"),
        ("0 12,22-2 * NOV-FEB *", "0 12,22-23,0-2 * nov,dec,jan,feb *"),
        ("0 22-6/4 * * 6-7", "0 22,2,6 * * 6-7"),
        ("@Daily", "@daily"),
    ],
)
def test_13_1_a_range_that_wraps_is_stored_as_earlier_releases_read_it(mine, written, stored):
    added = mine.add_schedule("a", written, MESSAGE)
    assert (added.cron, mine.add_schedule("a", written, MESSAGE)) == (stored, added)


@on_sqlite
def test_13_1_an_expression_that_misleads_gets_a_warning_and_fires_as_ever(mine, after, caplog):
    misleading = {
        "*/90 * * * *": "the same as 0.",
        "*/45 * * * *": "the same as 0,45.",
        "0 */36 * * *": "not mean every 36 hours",
        "0 0 */14 * *": "the same as 1,15,29.",
        "0 0 1 */5 *": "the same as jan,jun,nov.",
        "0 0 * * */14": "the same as sun.",
        "0 9 1-7 * mon": "mon#1",
        "0 0 31 * *": "write L",
    }
    plain = ["*/15 * * * *", "5/15 * * * *", "*/60 */24 * * *", "0 9-17/2 * * mon-fri/2", "0 0 31 12 *", "@monthly"]
    for expression in [*misleading, *plain]:
        caplog.clear()
        mine.add_schedule(expression, expression, MESSAGE, overlap=True)
        assert misleading[expression] in caplog.text if expression in misleading else not caplog.text, expression
    assert "*/90 * * * *@2026-01-01T01:00Z" in after(HOUR)


def test_13_2_adding_again_keeps_a_missed_time_and_a_pause(mine, clock, after):
    first = mine.add_schedule("a", "@daily", MESSAGE)
    clock.advance(DAY + HOUR)
    assert mine.add_schedule("a", "@daily", MESSAGE) == first
    with pytest.raises(PayloadCollision, match="replace"):
        mine.add_schedule("a", "@hourly", MESSAGE)
    mine.add_schedule("a", "@daily", Message("default", {"n": 2}), replace=True)
    assert (after(0), mine.claim("w").payload) == (["a@2026-01-02T00:00Z"], {"n": 2})
    assert mine.add_schedule("a", "@hourly", MESSAGE, replace=True).next_at == clock.now + HOUR
    mine.pause_schedule("a")
    assert mine.add_schedule("a", "@daily", MESSAGE, replace=True).paused == "paused by me"


@also_async
def test_13_3_a_time_gives_one_task_with_the_options_of_the_message(mine, queue, after):
    message = Message("code", {"ä": 1}, priority=4, max_attempts=1, expires_in=30, reply_to="boss")
    mine.add_schedule("nightly", "0 2 * * *", message, zone="Europe/Berlin")
    assert [after(HOUR - 1), after(1), after(0)] == [[], ["nightly@2026-01-01T01:00Z"], []]
    (schedule,) = queue.schedules()
    task = queue.task(schedule.last_task_id)
    assert (task.sender, task.queue, task.payload, task.reply_to) == ("me", "code", {"ä": 1}, "boss")
    assert (task.priority, task.max_attempts, task.deadline) == (4, 1, START + HOUR + 30)
    assert (schedule.last_at, schedule.next_at) == (START + HOUR, START + HOUR + DAY)


@pytest.mark.parametrize("rounds", [3, pytest.param(100, marks=pytest.mark.release(part="soaks"))])
def test_13_3_of_many_who_add_and_fire_at_once_one_sends(mine, clock, rounds):
    with ThreadPoolExecutor(4) as pool:
        for _ in range(rounds):
            assert len(set(pool.map(lambda _: mine.add_schedule("a", MINUTELY, MESSAGE), range(4)))) == 1
            clock.advance(60)
            assert sum(pool.map(lambda _: len(mine.fire_schedules()), range(4))) == 1
            assert mine.schedules()[0].skipped == 0
            mine.remove_schedule("a")


@pytest.mark.parametrize(("day", "time"), [("2026-03-29", "01:00"), ("2026-10-25", "00:30")])
def test_13_4_half_past_two_comes_once_when_the_clocks_change(mine, clock, after, day, time):
    clock.advance(at(f"{day}T00:00Z") - START)
    mine.add_schedule("daily", "30 2 * * *", MESSAGE, zone="Europe/Berlin", overlap=True)
    mine.add_schedule("hourly", "30 * * * *", MESSAGE, zone="Europe/Berlin", overlap=True)
    sent = sorted(name for _ in range(18) for name in after(600))
    assert sent == [f"daily@{day}T{time}Z", *(f"hourly@{day}T0{hour}:30Z" for hour in range(3))]


@on_sqlite
def test_13_4_a_schedule_added_in_the_repeated_hour_starts_in_the_future(mine, clock):
    clock.advance(at("2026-10-25T02:10+01:00") - START)
    assert mine.add_schedule("a", "30 2 * * *", MESSAGE, zone="Europe/Berlin").next_at == at("2026-10-26T02:30+01:00")


def test_13_5_missed_times_run_once_or_are_skipped(mine, after):
    for missed in ("once", "skip"):
        mine.add_schedule(missed, "@daily", MESSAGE, missed=missed, overlap=True)
    assert after(3 * DAY + 60) == ["once@2026-01-04T00:00Z"]
    assert [schedule.skips for schedule in mine.schedules()] == [
        (Skip(START + DAY, START + days * DAY, days, "missed"),) for days in (2, 3)
    ]
    assert after(DAY - 1) == ["once@2026-01-05T00:00Z", "skip@2026-01-05T00:00Z"]


@on_sqlite
def test_13_5_years_of_missed_minutes(mine, clock, after):
    mine.add_schedule("a", MINUTELY, MESSAGE)
    assert after(at("2056-01-01T00:00:30Z") - START) == ["a@2056-01-01T00:00Z"]
    assert mine.schedules()[0].skips == (Skip(START + 60, clock.now - 90, 10_000, "missed"),)


def test_13_6_a_time_is_skipped_while_the_last_task_or_its_retry_is_open(mine, after):
    mine.add_schedule("a", MINUTELY, Message("default", {}, expires_in=90))
    assert after(60) and not after(60)
    task_id = mine.schedules()[0].last_task_id
    mine.cancel(task_id)
    mine.retry(task_id)
    assert not after(60)
    mine.finish(mine.claim("w"), None)
    assert after(60) and not after(60)
    assert after(60), "The deadline has passed, although nobody has stored that."
    (schedule,) = mine.schedules()
    assert schedule.skipped == 3
    assert schedule.skips == (
        Skip(START + 120, START + 180, 2, "overlap"),
        Skip(START + 300, START + 300, 1, "overlap"),
    )


@on_sqlite
def test_13_6_a_schedule_outlives_its_purged_task(mine, clock, after):
    mine.add_schedule("a", "@yearly", MESSAGE)
    assert after(365 * DAY)
    mine.finish(mine.claim("w"), None)
    clock.advance(365 * DAY)
    assert (mine.purge(), after(0)) == (1, ["a@2028-01-01T00:00Z"])


def test_13_7_pause_unpause_and_remove(mine, clock, after):
    mine.add_schedule("a", "@hourly", MESSAGE, overlap=True)
    assert mine.pause_schedule("a", "ann", "holidays")
    assert (after(DAY), concerns(mine)) == ([], {})
    assert [(one.paused, one.next_at) for one in mine.schedules()] == [("paused by ann: holidays", None)]
    assert mine.unpause_schedule("a") and not after(0)
    clock.advance(HOUR)
    assert mine.unpause_schedule("a") and after(0) == ["a@2026-01-02T01:00Z"]
    assert mine.remove_schedule("a") and not after(HOUR) and mine.claim("w")
    assert not (mine.remove_schedule("a") or mine.pause_schedule("a") or mine.unpause_schedule("a"))


def test_13_8_a_broken_schedule_needs_attention_and_stops_no_other(mine, engine, refuse, clock, after):
    columns = ["cron", "options", "payload", "queue", "zone"]
    for name in [*columns, "whole"]:
        mine.add_schedule(name, "@daily", MESSAGE)
    with engine.begin() as connection:
        for column in columns:
            connection.execute(sa.text(f"UPDATE task_schedules SET {column} = 'secret' WHERE name = '{column}'"))
    refuse("INSERT", "tasks", "NEW.queue = 'secret'")
    clock.advance(DAY + HOUR)
    assert concerns(mine)["schedules_late"].count == 6
    assert after(0) == ["whole@2026-01-02T00:00Z"]
    assert {kind: concern.count for kind, concern in concerns(mine).items()} == {"schedules_broken": 5}
    assert [one.name for one in mine.schedules() if one.error and "secret" not in one.error] == columns
    for name in columns:
        mine.add_schedule(name, "@daily", MESSAGE, replace=True)
    assert (len(after(0)), concerns(mine)) == (3, {})


def test_13_7_a_schedule_that_is_ahead_of_the_clock_needs_attention_until_it_is_unpaused(mine, open_queue, after):
    for name, cron in {"a": MINUTELY, "yearly": "@yearly"}.items():
        mine.add_schedule(name, cron, MESSAGE)
    wrong = open_queue(clock=ManualClock(START + 2 * DAY))
    assert wrong.fire_schedules()
    wrong.finish(wrong.claim("w"), None)
    assert not after(HOUR)
    concern = concerns(mine)["schedules_ahead"]
    assert (concern.count, concern.command) == (1, "recovery schedule unpause a")
    mine.unpause_schedule("a")
    assert (after(60), concerns(mine)) == (["a@2026-01-01T01:01Z"], {})


def test_13_7_a_restart_does_not_put_a_declared_schedule_ahead_again(mine, open_queue, after):
    app = App()
    app.task(lambda: None, name="sync", cron=MINUTELY)
    Worker(mine, app).step()
    assert Worker(open_queue(principal="me", clock=ManualClock(START + 2 * DAY)), app).step()
    mine.unpause_schedule("cron:default:sync")
    Worker(mine, app).step()
    assert after(60)


def test_13_5_a_schedule_is_not_missed_because_others_took_long(mine, clock, after):
    for name in "abc":
        mine.add_schedule(name, "@daily", MESSAGE, missed="skip")
    sa.event.listen(mine.engine, "commit", lambda _: clock.advance(40))
    assert len(after(DAY)) == 3
