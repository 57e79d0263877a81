"""Searches by time and by argument find what people mean (clause 8.2)."""

import itertools
import random
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from uuid import UUID

import pytest
import sqlalchemy as sa

from recovery import App, ManualClock, Queue
from recovery.model.labels import call_of
from recovery.testing import run_claimable
from tests.migrations.samples import run_script
from tests.plugins.databases import only_postgresql

NOW = 2_000_000.0
ID = UUID("a8098c1a-f86e-11da-bd1a-00112444be1e")


class Plan(Enum):
    PRO = "pro"


def store(url, rows):
    """Store tasks, each given as its number, state, time of receipt and time of its end."""
    messages = ", ".join(f"({row[0]}, 'task {row[0]}', 'me', '{row[0]}', 'v1:none', '{{}}', 0)" for row in rows)
    tasks = ", ".join(
        f"({number}, 'a', 5, 9, {received_at}, 4e9, '{state}', 0, {'NULL' if ended_at is None else ended_at}, 1)"
        for number, state, received_at, ended_at in rows
    )
    run_script(
        url,
        f"INSERT INTO inbox (number, task_id, sender, message_id, fingerprint, payload, hops) VALUES {messages};"
        "INSERT INTO tasks (number, queue, priority, max_attempts, received_at, deadline, state, available_at,"
        f" ended_at, fence) VALUES {tasks};",
    )


def listed(queue, **criteria):
    numbers, after = [], None
    while page := queue.tasks(**criteria, limit=70, after=after):
        numbers += [int(task.message_id) for task in page]
        after = page[-1]
    return numbers


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 6))])
def test_8_2_a_time_filter_finds_exactly_its_tasks(database_url, monkeypatch, seed):
    """The numbers have gaps, senders overlap, some tasks end days later, and some had a wrong clock."""
    monkeypatch.setattr("recovery.repositories.sql.tasks.time_ranges.LISTED_MAX", 10_000 if seed % 2 else 20)
    rng = random.Random(seed)
    rows, number = [], 0
    for index in range(3_000):
        number += rng.choice([1] * 200 + [900])
        state = rng.choice(["done"] * 20 + ["failed", "cancelled", "pending", "blocked"])
        received_at = index * 100 + rng.randrange(50)
        ended_at = received_at + rng.choice([1] * 50 + [599, 601, rng.randrange(300_000)])
        if state != "done" and rng.random() < 0.02:
            received_at = rng.randrange(300_000)
        rows.append((number, state, received_at, None if state in ("pending", "blocked") else ended_at))
    store(database_url, rows)
    with Queue.open(database_url, clock=ManualClock(NOW)) as queue:
        for _ in range(12):
            start = rng.randrange(-5_000, 305_000)
            end = start + rng.choice([500, 20_000])
            prefix = rng.choice(["", "ended_"])
            period = rng.choice([{"since": start, "until": end}, {"since": 290_000}, {"until": 9_000}])
            state = rng.choice([None, None, "done", "failed", "cancelled", "pending"])
            expected = [
                row[0]
                for row in rows
                if (at := row[3 if prefix else 2]) is not None
                and period.get("since", 0) <= at < period.get("until", NOW)
                and state in (None, row[1])
            ]
            criteria = {prefix + name: max(at, 0) for name, at in period.items()} | {"state": state}
            assert listed(queue, **criteria, newest=False) == expected, criteria
            assert listed(queue, **criteria) == expected[::-1], criteria
            assert queue.count_tasks(**criteria) == len(expected)


@pytest.mark.parametrize(
    ("wrong", "offset"), [(range(1, 30), 9e6), (range(900, 1_400), 9e6), (range(2_500, 3_000), -2e5)]
)
def test_8_2_a_time_filter_allows_for_a_period_with_a_wrong_clock(database_url, wrong, offset):
    times = {number: number * 100 + offset * (number in wrong) for number in range(1, 3_000)}
    store(database_url, [(number, "done", at, at + 1) for number, at in times.items()])
    with Queue.open(database_url, clock=ManualClock(NOW)) as queue:
        assert queue.count_tasks(since=240_000) == sum(at >= 240_000 for at in times.values())
        assert queue.count_tasks(until=60_000) == sum(at < 60_000 for at in times.values())


@pytest.fixture
def shop(open_queue):
    app = App()

    @app.task(name="bill")
    def bill(order: int, name: str, rate: float, price: Decimal, paid: bool, note: str | None, items: list[int],
             address: dict[str, str], user: UUID, day: date, at: datetime, text: str, password: str,
             version: str = "", plan: Plan | None = None, wait: timedelta | None = None):  # fmt: skip
        pass

    queue = open_queue(principal="shop")
    address = {"city": "Köln", "token": "hunter22"}
    at = datetime(2026, 1, 2, 10, 30, tzinfo=UTC)
    wanted = (
        1_000,
        'O\'Neil "Al"',
        2.0,
        Decimal("19.90"),
        True,
        None,
        [3, 4],
        address,
        ID,
        at.date(),
        at,
        "word " * 30,
    )
    other = (1, "True", 0.5, Decimal(5), False, "None.", [4, 5], {}, UUID(int=1), date.min, at.replace(day=9), "1000x")
    queue.send_all(
        [bill.message(*wanted, "hunter22", "1.10", Plan.PRO, timedelta(hours=1)), bill.message(*other, "other")]
    )
    assert len(run_claimable(queue, app)) == 2
    return queue


FOUND = r"""
    1000 | 1_000 | 1000.0 | 1e3 | order=1000 | order = 1000 | order="1000" | "order": 1000 | order=1000, paid=True
    bill(order=1000) | O'Neil "Al" | name="O'Neil \"Al\"" | name='O\'Neil "Al"' | rate=2 | rate=2.00 | price=19.90
    price="19.90" | price=Decimal("19.9") | paid=True | paid=true | true | None | note=None | note=null | items=3
    items=[3, 4] | items=(3,4) | [3, 4] | 'Köln' | city='Köln' | address={"city": "Köln", "token": "***"}
    A8098C1A-F86E-11DA-BD1A-00112444BE1E | user=UUID('a8098c1a-f86e-11da-bd1a-00112444be1e') | day=2026-01-02
    day=date(2026, 1, 2) | at=2026-01-02 10:30:00+00:00 | at=datetime.datetime(2026, 1, 2, 10, 30, tzinfo=timezone.utc)
    text="word word word word word word word wor… | price=19.9 | bill.on(session).send(order=1000)
    address=Address(city="Köln") | plan=Plan.PRO | wait=timedelta(hours=1)
"""
NOT_FOUND = r"""
    100 | order=1000, paid=False | ship(order=1000) | paid=1 | rate=1000 | items=[4, 3] | köln | word | hunter22
    password='hunter22' | address={"city": "Köln", "token": "hunter22"} | bill | print(1) | ((((( | 1e999 | {[]}
    Decimal("sNaN") | date(0, 0, 0) | "\ud800" | -x | **a | NaN | order:1000 | 1000 #1 | bill(1000)
    address={"city": "Köln"} | plan=BRK.PRO
    version=1.1
"""


@pytest.mark.slow
@pytest.mark.parametrize(("searches", "orders"), [(FOUND, [1_000]), (NOT_FOUND, [])], ids=["found", "not found"])
def test_8_2_an_argument_is_compared_by_its_value(shop, searches, orders):
    for search in searches.strip().replace("\n    ", " | ").split(" | "):
        assert [task.payload["order"] for task in shop.tasks(argument=search)] == orders, search
        assert shop.count_tasks(argument=search) == len(orders), search


@pytest.mark.parametrize(
    "arguments",
    [
        {},
        {"to": ["a b", 'c"'], "größe": -1.5, "extra": {"a": None}},
        {"body": "Your order is on its way, and will arrive soon", "to": "ada"},
        {"password": "hunter22", "text": "two  spaces"},
        dict.fromkeys("abcdef", "x" * 30),
    ],
)
def test_8_2_a_call_can_be_copied_from_the_list(open_queue, arguments):
    queue = open_queue(principal="shop")
    queue.send("default", {"recovery:function": "shop.mail", **arguments})
    queue.send("default", {"recovery:function": "shop.mail", "other": 1})
    first = queue.tasks(newest=False)[0]
    assert queue.tasks(argument=call_of(first)) == [first]


@only_postgresql
def test_8_2_a_callers_list_finds_a_task_that_changes_between_its_statements(open_queue, plain_engine, database_url):
    queue = open_queue(principal="shop")
    queue.send("default", {})
    states = itertools.cycle(["suspended", "pending"])

    def change_state(*_):
        run_script(database_url, f"UPDATE tasks SET state = '{next(states)}';")

    with plain_engine.begin() as connection:
        sa.event.listen(connection, "after_cursor_execute", change_state)
        for _ in range(2):
            assert queue.on(connection).count_tasks(state="open") == 1
            change_state()
