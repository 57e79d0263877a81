"""The page for people, in a real browser: a person presses every button, and axe looks at every page."""

import re
from shutil import which

import pytest
from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import expect, sync_playwright

from recovery import Queue
from tests.plugins.commands import line, on_sqlite, wait_for
from tests.plugins.service import Api

pytestmark = pytest.mark.proof


@pytest.fixture
def page():
    """A new tab."""
    program = which("chromium") or which("google-chrome")
    assert program, "Install Chromium. On Debian: apt-get install chromium"
    with sync_playwright() as driver:
        browser = driver.chromium.launch(executable_path=program, args=["--no-sandbox"])
        tab = browser.new_page()
        tab.errors = []
        tab.on("pageerror", tab.errors.append)
        tab.on("console", lambda message: tab.errors.append(message.text) if message.type == "error" else None)
        yield tab
        assert tab.errors == []
        browser.close()


def look(page):
    """Let axe look at a page, on a desk and on a phone, by day and by night."""
    for width, scheme in ((1200, "light"), (390, "dark")):
        page.set_viewport_size({"width": width, "height": 800})
        page.emulate_media(color_scheme=scheme)
        assert [found["id"] for found in Axe().run(page).response["violations"]] == []


def press(page, button, why=None):
    """Open the question behind a button, and confirm it."""
    page.get_by_text(button, exact=True).click()
    if why:
        page.get_by_label("Why (").fill(why)
    page.get_by_role("button", name=f"{button} now").click()


@on_sqlite
def test_a_person_presses_every_button(command, page):
    """What is done is recorded with the person's name, and what agents wrote is only text."""
    hostile = "<script>alert(1)</script>\u202e"
    failed, waiting = command.send(line(f"first {hostile}"), line("second", queue="nobody/here"))
    with Queue.open(command.url, delivery_attempts=1) as queue:
        queue.fail(queue.claim("w"), hostile, retryable=False)
        queue.settle(queue.claim_reply("d"), delivered=False, error="away")
        api = Api(command, "up")
        printed = iter(api.process.stderr.readline, "")
        link = next(found[1] for text in printed if (found := re.search(r"Page: (\S+)", text)))
        page.goto(link)
        expect(page.get_by_text("1 waiting in 'nobody/here', but no worker serves the queue")).to_be_visible()
        look(page)
        command.send(line("third"))
        expect(page.get_by_role("link", name="third")).to_be_visible()  # It keeps itself up to date.
        page.get_by_role("link", name="first").first.click()
        look(page)
        press(page, "Deliver the reply again")
        wait_for(lambda: queue.explain(failed).reply.state == "pending")
        press(page, "Run again", why="it was the network")
        expect(page.get_by_role("heading", name=re.compile(r"^first .*\(retry\)$"))).to_be_visible()
        look(page)
        assert "it was the network" in str(queue.explain(failed))
        page.get_by_label("Message id").fill("second")
        page.get_by_role("button", name="Search").click()
        page.get_by_role("link", name="second").click()
        press(page, "Cancel")
        expect(page.get_by_text("cancelled").first).to_be_visible()
        assert queue.task(waiting).state == "cancelled"
        page.goto(f"http://127.0.0.1:{api.port}/tasks?queue=nobody%2Fhere")
        press(page, "Pause", why="lunch")
        expect(page.get_by_text("lunch")).to_be_visible()
        look(page)
        press(page, "Unpause")
        wait_for(lambda: [one.paused for one in queue.queues()] == [None, None])
    page.get_by_role("button", name="Sign out").click()
    expect(page.get_by_label("Token")).to_be_visible()
    look(page)
