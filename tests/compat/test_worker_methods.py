"""The methods of `Worker` that only its own parts needed still act on the worker."""

import pytest
from recovery.attempt import Interruption  # type: ignore[import-not-found]

from recovery import Misconfigured, Unavailable
from recovery.worker import Worker
from tests.plugins.databases import only_sqlite
from tests.plugins.queues import AUTH, LEASE_SECONDS, envelope

pytestmark = only_sqlite


def test_a_handler_retires_or_aborts_its_worker(queue):
    queue.receive_all([envelope(f"m-{number}") for number in range(3)], AUTH)
    worker = Worker(queue, lambda _: worker.retire())
    worker.run()
    assert (worker.stopping, worker.is_retiring, worker.has_open()) == (True, True, True)
    worker = Worker(queue, lambda _: worker.abort(Misconfigured("enough")))
    with pytest.raises(Misconfigured, match="enough"):
        worker.run()
    assert queue.counts().ended["done"] == 2


def test_a_program_reports_an_outage_and_notes_its_worker(queue, clock):
    worker = Worker(queue, lambda _: None)
    worker.owner = "renamed"
    worker.missed(Unavailable())
    clock.advance(LEASE_SECONDS)
    worker.heard()
    worker.note()
    assert not worker.may_claim()
    assert [(status.owner, len(status.pauses)) for status in queue.workers()] == [("renamed", 1)]


def test_a_program_ends_an_interrupted_attempt(queue):
    queue.receive(envelope(), AUTH)
    outcomes = []
    worker = Worker(queue, lambda _: None, report=outcomes.append)
    worker.report_all([worker.end_interrupted(queue.claim("dead"), Interruption("failed", "killed"))])
    assert [(outcome.state, outcome.error) for outcome in outcomes] == [("pending", "killed")]


def test_a_subclass_decides_when_to_claim_and_when_it_is_drained(queue):
    class OnlyOne(Worker):
        def may_claim(self):
            return super().may_claim() and not queue.counts().ended["done"]

        def has_open(self):
            return super().has_open() and self.may_claim()

    queue.receive_all([envelope(f"m-{number}") for number in range(3)], AUTH)
    OnlyOne(queue, lambda _: None).run(drain=True)
    assert queue.counts().ended["done"] <= 2
