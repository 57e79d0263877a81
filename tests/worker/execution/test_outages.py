"""An outage is reported with its true time and size (clauses 4.17, 8.18 and 8.19)."""

import logging
import re
from pathlib import Path

import pytest

from recovery import App, Message, Queue
from recovery.operations import workload_statistics
from recovery.testing import run_claimable
from recovery.worker import Worker
from tests.http.conftest import api  # noqa: F401 - fixtures
from tests.plugins.commands import on_sqlite, wait_for
from tests.plugins.databases import only_sqlite
from tests.plugins.service import Visitor
from tests.worker.execution.billing import Billing, Fleet
from tests.worker.execution.billing import shop as shop

REFUSED = f"HTTPConnectionPool(host='pay', port=443): {'Max retries exceeded, ' * 10}[Errno 111] Connection refused"
DOWN = """
import recovery
app = recovery.App(defaults={"backoff": 0, "pause_all": True, "pause_after": 8})
app.task(lambda: 1 / 0, name="charge")
"""


@pytest.fixture
def failed_at():
    return []


@pytest.fixture
def outage(shop, clock, failed_at):
    """Ten tasks have failed at 1000. A pause has put them off since, and two trials have failed."""
    billing = Billing(shop)
    billing.app.queue("default", pause_all=True, pause_after=10)
    billing.error = ConnectionError(REFUSED)
    billing.app.on_failure(lambda *_: failed_at.append(clock.now))
    billing.send(10, max_attempts=5)
    with pytest.MonkeyPatch.context() as patches, Fleet(clock, [Worker(shop, billing.app)], patches).running() as fleet:
        fleet.live(150)
    assert sum(task.attempts for task in shop.tasks()) == 12
    return shop


@pytest.mark.slow
def test_8_19_putting_a_retry_off_does_not_date_a_failure(outage, clock, failed_at):
    clock.advance(30)
    outage.unpause("default")
    (group,) = (group for concern in outage.overview().attention for group in concern.groups)
    assert (group.count, group.first_at, group.last_at) == (10, 1000, failed_at[-1])


@pytest.mark.slow
def test_8_18_failed_attempts_are_counted_before_any_task_has_failed(outage, clock, failed_at):
    (stats,) = outage.workload().functions
    assert (stats.done, stats.failed, stats.failed_attempts) == (0, 0, 12)
    clock.advance(failed_at[0] + 3601 - clock.now)
    assert outage.workload().functions[0].failed_attempts == 2


@pytest.mark.slow
def test_8_18_a_batch_does_not_hide_the_failed_attempts_of_a_small_function(outage, monkeypatch):
    monkeypatch.setattr(workload_statistics, "EXACT_TASKS", 20)
    outage.send_all([Message("mail", {}) for _ in range(100)])
    (stats,) = outage.workload().functions
    assert (stats.failed_attempts, stats.is_estimate) == (12, False)


def test_8_18_the_last_attempt_counts_too_and_an_expiry_does_not(shop, clock):
    app = App()
    charge = app.task(lambda: 1 / 0, name="charge", backoff=0, max_attempts=3)
    shop.send_all([charge.message(), charge.using(deadline=1).message()])
    run_claimable(shop, app)
    (stats,) = shop.workload().functions
    assert (stats.failed, stats.failed_attempts) == (2, 3)


@pytest.mark.slow
def test_8_18_the_page_shows_failed_attempts_and_the_end_of_a_long_error(outage, api):  # noqa: F811
    page = Visitor(api, "ann", operates=True).get("/").html
    assert re.search(r"Failed attempts</dt><dd>12<", page)
    assert re.search(r'data-label="failed attempts" class="why">12<', page)
    assert page.count('<rect class="attempts"') == 3
    assert re.search(r"ConnectionError: HTTPConnectionPool[^<]*…[^<]*Connection refused \(at billing.py:", page)


@pytest.mark.slow
@only_sqlite
def test_4_17_a_retry_that_is_put_off_is_not_logged(caplog, request, backend):
    caplog.set_level(logging.INFO, "recovery.tasks")
    request.getfixturevalue("outage")
    assert [record.outcome for record in caplog.records if record.name == "recovery.tasks"] == ["failed"] * 12


@on_sqlite
@pytest.mark.slow
def test_4_17_a_retry_that_is_put_off_is_not_printed(command):
    Path(command.folder, "shop.py").write_text(DOWN)
    with Queue.open(command.url, principal="shop") as queue:
        for _ in range(8):
            queue.send("default", {"recovery:function": "charge"})
        worker = command.start("work", "--app", "shop:app")
        wait_for(lambda: [(task.state, task.fence) for task in queue.tasks()] == [("pending", 2)] * 8)
    worker.terminate()
    assert len(command.end(worker).out.splitlines()) == 8


@pytest.mark.slow
@only_sqlite
def test_8_20_the_page_opens_a_traceback_at_the_users_own_frame(shop, api):  # noqa: F811
    app = App()

    @app.task(max_attempts=1)
    def charge():
        re.compile("(((((")

    @app.task(max_attempts=1)
    def wrap():
        try:
            charge()
        except re.error as error:
            raise ConnectionError("<b>") from error

    task_ids = [shop.send(function.message()).task_id for function in (charge, wrap)]
    run_claimable(shop, app)
    visitor = Visitor(api, "ann", operates=True)
    short, long = (visitor.get(f"/tasks/{task_id}").html for task_id in task_ids)
    assert re.search(
        r'tabindex="0">Traceback[^<]*<mark>[^<]*test_outages.py[^<]*in charge\n[^<]*</mark>[^<]*[/\\]re[/\\]', short
    )
    assert "Earlier frames" not in short
    assert re.search(r'Earlier frames.*[/\\]re[/\\].*tabindex="0"><mark>[^<]*in wrap\n[^<]*&lt;b&gt;', long, re.DOTALL)
