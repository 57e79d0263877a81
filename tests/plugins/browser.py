"""The machine's own Chromium."""

from contextlib import closing, contextmanager
from shutil import which

from playwright.sync_api import sync_playwright


@contextmanager
def chromium():
    program = which("chromium") or which("google-chrome")
    assert program, "Install Chromium. On Debian: apt-get install chromium"
    with sync_playwright() as driver:
        browser = driver.chromium.launch(executable_path=program, args=["--no-sandbox"])
        with closing(browser):
            yield browser
