"""What goes wrong at a COMMIT: a process dies, or nobody hears whether it succeeded."""

from __future__ import annotations

import os
import signal
from functools import partial

import psycopg
import pytest
import sqlalchemy as sa

from recovery import CommitUnknown, Fenced, PayloadCollision, Unavailable
from tests.plugins.databases import only_postgresql
from tests.plugins.processes import exit_code, fork
from tests.plugins.queues import AUTH, envelope
from tests.storage.commit_faults import METHODS, Place, at_commit, lose_answer

pytestmark = pytest.mark.long_module
REPEATED = {"receive", "renew", "finish", "finish_batch", "accept"}
"""It is harmless to repeat these, so the library does that when the answer to COMMIT is lost."""


@pytest.fixture
def place(database_url):
    """The place where something goes wrong."""
    return Place(database_url)


@pytest.fixture
def twin(new_migrated):
    """An equal place, where nothing goes wrong."""
    return Place(new_migrated())


@pytest.mark.slow
@pytest.mark.parametrize("method", METHODS)
def test_9_3_a_process_is_killed(place, twin, method):
    """Killed before its COMMIT, a method has changed nothing; killed after it, everything. Then the work goes on."""

    def call_and_die(moment):
        with place.open():
            at_commit(place.engine, moment, lambda _: os.kill(os.getpid(), signal.SIGKILL))
            METHODS[method](place)

    assert exit_code(fork(lambda: call_and_die("before"))) == -signal.SIGKILL
    assert place.story() == twin.story()
    assert exit_code(fork(lambda: call_and_die("after"))) == -signal.SIGKILL
    with twin.open():
        METHODS[method](twin)
    assert place.story() == twin.story()
    place.end_all()


@pytest.mark.slow
@pytest.mark.parametrize("method", METHODS)
def test_10_1_an_answer_is_lost(place, twin, method):
    """The method is repeated if that is harmless. Any other raises CommitUnknown, whether it was stored or not."""
    for moment in ("before", "after"):
        with place.open(), twin.open():
            at_commit(place.engine, moment, lose_answer)
            if method in REPEATED:
                METHODS[method](place)
            else:
                with pytest.raises(CommitUnknown):
                    METHODS[method](place)
            if method in REPEATED or moment == "after":
                METHODS[method](twin)
        assert place.story() == twin.story()
    place.end_all()


@pytest.mark.slow
@only_postgresql
@pytest.mark.parametrize("moment", ["before", "after"])
def test_10_1_the_repeat_learns_what_is_stored(place, open_queue, moment):
    """What others did before the repeat decides its answer. On SQLite, nobody else can write until then."""
    other, rival = open_queue(), envelope("new", payload={"from": "somebody else"})
    with place.open():
        at_commit(place.engine, "before", partial(lose_answer, meanwhile=lambda: other.receive(rival, AUTH)))
        with pytest.raises(PayloadCollision):
            place.queue.receive(envelope("new"), AUTH)
        at_commit(place.engine, moment, partial(lose_answer, meanwhile=lambda: other.cancel(place.first.task_id)))
        with pytest.raises(Fenced):
            place.queue.renew(place.first)


@pytest.mark.slow
def test_10_1_answers_that_are_lost_again_and_again(place, twin):
    """The library gives up after some tries, and says that it does not know."""
    with place.open(), pytest.raises(CommitUnknown):
        at_commit(place.engine, "after", lose_answer, times=100)
        place.queue.receive(envelope("new"), AUTH)
    with twin.open():
        twin.queue.receive(envelope("new"), AUTH)
    assert place.story() == twin.story()


@only_postgresql
def test_10_1_a_server_that_is_gone_after_commit(place):
    """An answer was lost, and the server cannot be asked again: whether the message is stored stays unknown."""

    def refuse(*_):
        raise psycopg.OperationalError("connection refused")

    def stop():
        sa.event.listen(place.engine, "do_connect", refuse)

    with place.open():
        at_commit(place.engine, "after", partial(lose_answer, meanwhile=stop))
        with pytest.raises(CommitUnknown):
            place.queue.receive(envelope("new"), AUTH)
        with pytest.raises(Unavailable):
            place.queue.receive(envelope("new"), AUTH)
        sa.event.remove(place.engine, "do_connect", refuse)
        assert place.queue.receive(envelope("new"), AUTH).duplicate
