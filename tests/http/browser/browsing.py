"""Opens the page in a browser, checks what it shows, and presses its buttons."""

import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from shutil import which

import pytest
from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import expect

from tests.plugins.browser import chromium
from tests.plugins.web_servers import serving

CUT_OFF = """[...document.querySelectorAll("body *:not(svg *, thead, thead *, .unseen)")].filter((box) =>
    box.checkVisibility() && (box.getBoundingClientRect().right > innerWidth + 1
    || (!box.matches("input, select") && box.clientWidth && box.scrollWidth > box.clientWidth + 1))
).map((box) => box.outerHTML.slice(0, 100))"""
NGINX = """
daemon off; master_process off; pid nginx.pid; error_log stderr; events {}
http {
    access_log off;
    client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
    server { listen ADDRESS; location /jobs/ { proxy_pass SERVICE/; proxy_set_header X-Forwarded-Proto $scheme; } }
}
"""


@pytest.fixture
def page(request):
    """A new tab."""
    with chromium() as browser:
        tab = browser.new_page(viewport={"width": getattr(request, "param", 1200), "height": 800}, has_touch=True)
        expect.set_options(timeout=30_000)
        tab.errors = []
        tab.on("pageerror", tab.errors.append)
        tab.on("console", lambda message: tab.errors.append(message.text) if message.type == "error" else None)
        yield tab
        assert tab.errors == []


def look(page):
    """Let axe look at a page, on a desk and on a phone, by day and by night. Nothing may be cut off."""
    size = page.viewport_size
    page.wait_for_load_state()
    page.dispatch_event("body", "pointerdown")  # An update would replace what axe is looking at.
    for width, scheme in ((1200, "light"), (390, "dark")):
        page.set_viewport_size({"width": width, "height": 800})
        page.emulate_media(color_scheme=scheme)
        assert [(found["id"], found["nodes"][0]["html"]) for found in Axe().run(page).response["violations"]] == []
        assert page.evaluate(CUT_OFF) == []
    page.set_viewport_size(size)
    page.dispatch_event("body", "pointerup")


def in_thread(function, *arguments):
    """Playwright runs an event loop in the main thread, so a worker needs another."""
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(function, *arguments).result()


def sign_in(page, url, token, name="boss"):
    page.goto(f"{url}/")
    page.get_by_label("Token").fill(token)
    page.get_by_role("button", name="Sign in").click()
    expect(page.get_by_role("button", name=f"Sign out ({name})")).to_be_visible()


def press(page, button, why=None):
    """Open the question behind a button, and confirm it."""
    page.get_by_text(button, exact=True).click()
    if why:
        page.get_by_role("textbox", name="Reason (").fill(why)
    page.get_by_role("button", name=f"{button} now").click()


def forget_refusals(page):
    """Chromium logs the status of each refused form as an error."""
    page.errors[:] = [error for error in page.errors if not re.search("status of 4(03|09|22)", str(error))]


@contextmanager
def behind_nginx(folder, service_url):
    """Yield the URL under which nginx serves a service."""
    program = which("nginx") or which("nginx", path="/usr/sbin")
    assert program, "Install nginx. On Debian: apt-get install nginx-light"
    (folder / "nginx.in").write_text(NGINX.replace("SERVICE", service_url))
    script = f"sed s/ADDRESS/{{address}}/ nginx.in > nginx.conf && exec {program} -e stderr -p . -c nginx.conf"
    with serving(folder, ("sh", "-c", script)) as address:
        yield f"http://{address}/jobs"
