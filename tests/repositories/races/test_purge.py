"""A message is sent again while its old task is being purged (8.8)."""

import threading

import sqlalchemy as sa

from tests.plugins.queues import AUTH, envelope
from tests.plugins.races import PATIENCE_SECONDS


def test_8_8_a_send_that_waits_for_a_purge_gets_a_higher_fence(own_queue, other, engine, rival, clock):
    message = envelope(deadline=None)
    own_queue.receive(message, AUTH)
    own_queue.finish(old := own_queue.claim("w"), 1)
    clock.advance(own_queue.settings.retention_seconds)
    has_deleted, sends = threading.Event(), []

    @sa.event.listens_for(engine, "after_cursor_execute")
    def send_meanwhile(_connection, _cursor, statement, *_):
        if statement.startswith("DELETE FROM inbox") and not has_deleted.is_set():
            has_deleted.set()
            sends.append(rival.start(lambda: other.receive(message, AUTH)))

    assert own_queue.purge() == 1
    assert not sends[0].result(PATIENCE_SECONDS).duplicate
    assert other.claim("w").fence > old.fence
