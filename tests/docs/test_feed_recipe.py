"""The recipe of docs/database/feed.md that follows an upstream feed."""

import re
from types import SimpleNamespace

import pytest
import sqlalchemy as sa

from recovery import Queue
from tests.plugins.commands import ROOT

CODE = re.search(r"```python\n(# feed\.py\n.*?)```", (ROOT / "docs/database/feed.md").read_text(), re.DOTALL)[1]
EVENTS = [{"id": number} for number in range(5)]


class Crash(BaseException):
    pass


def fetch(position):
    events = EVENTS[int(position) :][:2]
    return events, str(int(position) + len(events))


@pytest.fixture
def feed(database_url, engine):
    recipe = {}
    exec(CODE, recipe)
    cursors = recipe["cursors"]
    with engine.begin() as connection:
        cursors.create(connection)
        connection.execute(cursors.insert().values(feed="news", position="0"))

    with Queue.open(database_url, principal="follower") as queue:

        def stored():
            with engine.connect() as connection:
                position = connection.scalar(sa.select(cursors.c.position))
            return position, [task.payload for task in queue.tasks(newest=False)]

        yield SimpleNamespace(
            follow=lambda fetch: recipe["follow"](engine, queue, "news", fetch), stored=stored, queue=queue
        )


def test_9_4_a_crash_before_the_commit_skips_nothing(feed, engine):
    """Neither the cursor nor the messages are stored, and the next run gets the same page."""

    def crash(connection):
        connection.invalidate()  # The database sees what it sees of a killed process.
        raise Crash

    assert feed.follow(fetch)
    sa.event.listen(engine, "commit", crash, once=True)
    with pytest.raises(Crash):
        feed.follow(fetch)
    assert feed.stored() == ("2", EVENTS[:2])
    while feed.follow(fetch):
        pass
    assert feed.stored() == ("5", EVENTS)


def test_9_4_a_slow_follower_does_not_move_the_cursor_back(feed):
    def overtaken(position):
        feed.follow(fetch)
        feed.follow(fetch)
        return fetch(position)

    feed.follow(overtaken)
    assert feed.stored() == ("4", EVENTS[:4])


def test_2_10_a_repeated_event_is_a_duplicate_and_an_edited_one_is_new(feed):
    edited = {"id": 0, "edited": True}
    feed.follow(fetch)
    feed.follow(lambda position: (EVENTS[1:3], "3"))
    feed.follow(lambda position: ([EVENTS[3], edited], "4"))
    assert feed.stored() == ("4", [*EVENTS[:4], edited])
    assert [task.payload for task in feed.queue.tasks(state="blocked")] == [edited]


def test_9_4_a_page_without_a_cursor_does_not_restart_the_feed(feed):
    feed.follow(fetch)
    assert not feed.follow(lambda position: ([], None))
    with pytest.raises(ValueError, match="cursor of its last event"):
        feed.follow(lambda position: (EVENTS[2:], None))
    assert feed.stored() == ("2", EVENTS[:2])


def test_9_4_an_empty_page_with_a_new_cursor_ends_the_loop(feed):
    assert not feed.follow(lambda position: ([], "new token"))
    assert feed.stored() == ("new token", [])
