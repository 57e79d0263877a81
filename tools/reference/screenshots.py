"""Remake the pictures of the page in docs/, from scripted work on a manual clock: `make screenshots`."""

import math
import random
import tempfile
import time
from contextlib import contextmanager
from pathlib import Path

from recovery import ManualClock, Message, Queue, migrate
from recovery.model.logs import Log
from recovery.queue import database_runtime
from recovery.repositories.sql.lookups import LookupSql
from recovery.repositories.sql.tasks.task_logs import LogSql
from recovery.repositories.sql.unit import Unit
from recovery.testing import run_claimable
from tests.plugins.browser import chromium
from tests.plugins.service import ApiInThread

DOCS = Path(__file__).parents[2] / "docs/integrations"
PARTS = ("Round the cart total to cents", "Add coupons to the checkout", "Update the changelog")


def release(_payload, task):
    """Handle the request that the pictures show."""
    task.call_all([Message("code", {"prompt": part}) for part in PARTS])
    task.call("review", {"prompt": "Review the three branches"})
    return task.ask("boss", "The review found nothing, and all tests pass. Publish 2.0?", choices=["yes", "no"])


def triage(queue, clock, minutes):
    """Let some minutes pass with routine work."""
    for minute in minutes:
        rng = random.Random(minute)
        count = round(10 + 5 * math.sin(minute / 6) + rng.uniform(-3, 3))
        queue.send_all(Message("triage", {"prompt": f"Label issue {minute * 20 + n}"}) for n in range(count))
        clock.advance(wait := count * rng.uniform(0.1, 0.3))
        for claim in queue.claim_batch("triage-1", 100, ["triage"]):
            if minute in (19, 20, 21, 37) and rng.random() < 0.4:
                queue.fail(claim, "The tracker answered 503.", retryable=False)
                queue.retry(claim.task_id)
            else:
                queue.finish(claim, "bug")
        clock.advance(60 - wait)


def report(queue, claim, log):
    """Store progress as a worker would."""

    def add(connection):
        unit = Unit(connection, queue.settings)
        LogSql(unit).add([(LookupSql(unit).stored(claim.task_id), log)])

    database_runtime(queue).transactions.write(add)


def work_for_an_hour(queue, clock):
    """Fill the queue with the history that the page shows."""
    triage(queue, clock, range(42))
    queue.send("release", {"prompt": "Prepare and publish version 2.0."}, message_id="release-2.0")
    run_claimable(queue, release, queues=["release"])
    claims = [queue.claim(f"coder-{number}", ["code"]) for number in (1, 2)]
    for minutes, cost in ((range(42, 47), 0.42), (range(47, 50), 0.87), (range(50, 52), 0.11), (range(52, 56), 0.35)):
        triage(queue, clock, minutes)
        queue.finish(claims.pop(0), {"answer": "Done.", "cost_usd": cost})
        run_claimable(queue, release, queues=["release"])
        claims += queue.claim_batch("coder-1", 1, ["code", "review"])
    triage(queue, clock, range(56, 60))
    for prompt in ("Fix the footer on small screens", "Update the dependencies", "Speed up the search"):
        queue.send("code", {"prompt": prompt})
    clock.advance(12)
    for owner, text, fraction in (("coder-1", "Running the tests", 0.8), ("coder-2", "4 of 12 packages", 0.33)):
        report(queue, queue.claim(owner, ["code"]), Log(text, fraction, text, len(text)))
        queue.note_worker(owner, ["code"])
    queue.note_worker("planner", ["release", "triage"])


@contextmanager
def scene():
    """Yield a tab at the overview, and the queue."""
    clock = ManualClock(time.time() // 60 * 60 - 3_600)
    with tempfile.TemporaryDirectory() as folder:
        migrate(url := f"sqlite:///{folder}/recovery.db")
        with Queue.open(url, principal="planner", clock=clock, lease_seconds=3_600) as queue:
            work_for_an_hour(queue, clock)
            with ApiInThread(url, clock=clock) as api, chromium() as browser:
                tab = browser.new_page(viewport={"width": 1200, "height": 800}, device_scale_factor=1.5)
                tab.route("**/htmx.min.js*", lambda route: route.abort())  # The page must hold still.
                tab.goto(api.url + api.pages.link("boss"))
                yield tab, queue


if __name__ == "__main__":
    with scene() as (page, _):
        page.screenshot(path=DOCS / "page.png")
        page.get_by_role("link", name="release-2.0").first.click()
        page.locator("section:has(.tree)").screenshot(path=DOCS / "page-request.png")
