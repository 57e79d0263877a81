"""The torture's rule for how many tasks a kill may repeat (clauses 4.12 and 4.50)."""

import pytest

from benchmarks.torture import quick_tasks
from recovery import App
from recovery.queue.runtime import DatabaseRuntime
from recovery.worker import Worker
from tests.plugins.databases import only_postgresql


@only_postgresql
@pytest.mark.parametrize(("is_locked", "rules"), [(True, []), (False, ["few repeats"])])
def test_4_12_only_a_result_that_meets_a_lock_may_be_repeated_beyond_the_slots(
    open_queue, engine, tmp_path, monkeypatch, is_locked, rules
):
    """One slot runs two tasks, and the rule is told that neither result was stored."""
    monkeypatch.setattr(DatabaseRuntime, "exchange", DatabaseRuntime.exchange)  # The recording ends with the test.
    queue, app = open_queue(principal="shop", clock=None), App()
    quick_tasks.add_function(app, tmp_path / "worker", claims_max=1)
    quick_tasks.record_locked_results(tmp_path / "worker")
    first, _ = (queue.send(quick_tasks.QUEUE, {"recovery:function": "count"}).task_id for _ in range(2))

    def lock_the_first(claim):
        if is_locked and claim is not None and claim.task_id == first:
            connection.begin()
            queue.on(connection).checkpoint(claim, 1)

    with engine.connect() as connection:
        Worker(queue, app, on_claim=lock_the_first, report=lambda _: connection.rollback()).run(drain=True)
    assert [violation.rule for violation in quick_tasks.too_many_repeats(tmp_path, stored=set())] == rules
