"""The mounted page in a real browser, under both frameworks, with two web processes (clause 8.23)."""

import sys

import pytest
from playwright.sync_api import expect

from recovery import Queue
from tests.http.browser.browsing import look, press
from tests.http.browser.browsing import page as page
from tests.http.host_sites import PREFIX
from tests.plugins.commands import ROOT
from tests.plugins.web_servers import serving

pytestmark = pytest.mark.release(part="web")
SITES = {
    "fastapi": ("--worker-class=uvicorn.workers.UvicornWorker", "tests.http.host_sites:fastapi_site()"),
    "flask": ("tests.http.host_sites:flask_site()", "--threads=4"),
}


@pytest.mark.parametrize("site", SITES)
def test_8_23_an_operator_searches_runs_cancels_and_retries(page, database_url, tmp_path, site):
    command = (sys.executable, "-m", "gunicorn", "--bind={address}", "--workers=2", *SITES[site])
    variables = {"RECOVERY_URL": database_url, "PYTHONPATH": str(ROOT), "HOME": str(tmp_path)}
    with serving(tmp_path, command, **variables) as address, Queue.open(database_url, principal="shop") as queue:
        queue.send("default", {"recovery:function": "invoice", "order": 77})
        queue.fail(queue.claim("w"), "KeyError: 'fr'", delay=3_600)
        page.route("**/favicon.ico", lambda route: route.fulfill(body=""))
        page.goto(f"http://{address}{PREFIX}")
        assert page.url.endswith("/signin")
        page.goto(f"{page.url}?name=ada")
        page.goto(f"http://{address}{PREFIX}")
        page.errors.clear()  # The application has no icon.
        requested = []
        page.on("request", lambda request: requested.append(request.url))
        look(page)
        page.get_by_role("searchbox").fill("77")
        page.get_by_role("button", name="Search").click()
        page.get_by_role("link", name="invoice").click()
        page.locator("#do-run").click()
        page.get_by_role("button", name="Run now").click()
        expect(page.locator("#do-run")).to_have_count(0)
        press(page, "Cancel")
        press(page, "Retry")
        state = page.locator("#live .head .state").first
        expect(state).to_have_text("pending")
        queue.finish(queue.claim("w"), None)
        expect(state).to_have_text("done")
        assert [url for url in requested if not url.startswith(f"http://{address}{PREFIX}/")] == []
        page.close()
