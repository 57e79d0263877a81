"""Ctrl-C, or any exception that a signal handler raises, at any moment of a call."""

from __future__ import annotations

import concurrent.futures
import gc

import pytest
import sqlalchemy as sa

from recovery import Queue
from tests.plugins.queues import AUTH, SETTINGS, envelope
from tests.storage.commit_faults import Place
from tests.storage.interrupts import Interrupted

PATIENCE_SECONDS = 30


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
def test_9_5_an_interrupt_at_any_moment(backend, database_url):
    """The call has done everything or nothing. Afterwards nobody has to wait, even if the exception is kept."""
    place = Place(database_url)
    moment, was_interrupted = 0, True
    with place.open(), concurrent.futures.ThreadPoolExecutor(1) as other_thread:
        while was_interrupted:
            moment += 1 if backend == "sqlite" else 3  # On PostgreSQL, each interrupt costs a new connection.
            place.queue.receive(envelope(f"task {moment}", queue="q"), AUTH)
            claim = place.queue.claim("w", ("q",))
            try:
                with Interrupted(moment):
                    place.queue.finish(claim, "result")
                was_interrupted = False
            except KeyboardInterrupt as interrupt:
                _kept = interrupt
            other_thread.submit(place.queue.finish, claim, "result").result(PATIENCE_SECONDS)
    assert moment > 100
    del _kept, place
    # The driver warns of connections that an interrupt has left open. Some are freed only after a finalizer has run.
    while gc.collect():
        pass


def test_9_5_an_interrupted_call_holds_no_lock(engine, open_queue, clock):
    """Others can write at once, even if the program keeps the exception, and with it all that the call has used."""

    def interrupt(*_):
        raise KeyboardInterrupt

    with Queue(engine, **SETTINGS, clock=clock) as queue:
        sa.event.listen(engine, "after_cursor_execute", interrupt)
        with pytest.raises(KeyboardInterrupt) as kept:
            queue.receive(envelope(), AUTH)
        assert not open_queue(busy_seconds=1).receive(envelope(), AUTH).duplicate
    assert kept


@pytest.mark.parametrize("where", ["the driver", "SQLAlchemy", "a transaction of the caller"])
def test_9_5_an_ordinary_exception_of_a_signal_handler_is_raised_as_it_is(queue, plain_engine, monkeypatch, where):
    """Such as that of a timeout, while the parameters of a statement are prepared."""

    def interrupt(*_, **__):
        monkeypatch.undo()
        raise LookupError("mine")

    for number in range(2):
        queue.receive(envelope(str(number)), AUTH)
    with plain_engine.begin() as connection:
        methods = queue.on(connection) if where == "a transaction of the caller" else queue
        if where == "the driver":
            monkeypatch.setattr("recovery.storage.backends.compiled.Compiled.values", interrupt)
        else:
            sa.event.listen(queue.engine, "before_execute", lambda *_: None)
            monkeypatch.setattr(sa.sql.compiler.SQLCompiler, "construct_params", interrupt)
        with pytest.raises(LookupError, match="mine"):
            methods.receive(envelope(), AUTH)
    assert not queue.receive(envelope(), AUTH).duplicate
