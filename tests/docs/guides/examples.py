"""Finds the examples in the guides on tasks and databases, and sets the size of their runs."""

import re

from tests.plugins.commands import ROOT

PAGES = {page.stem: page for folder in ("tasks", "database") for page in (ROOT / "docs" / folder).glob("*.md")}
BLOCK = re.compile(r"^```(\w*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
COUNT = 1_000
NUMBERS = range(COUNT)
TENANTS = 20
PER_TENANT = COUNT // TENANTS
BAD = tuple(range(7, COUNT, 101))
"""One percent of the numbers. Each belongs to another tenant."""
# What the guides' fragments take for granted.
APP = "import recovery\napp = recovery.App(principal='shop')"
SESSION = """
import recovery, sqlalchemy as sa
from sqlalchemy.orm import sessionmaker
Session = sessionmaker(sa.create_engine("sqlite:///shop.db"))
"""


def blocks(page):
    """Return the language and the text of each block on a page."""
    return BLOCK.findall(PAGES[page].read_text("utf-8"))


def example(page, words):
    """Return the only block on a page that contains these words."""
    matches = [text for _, text in blocks(page) if words in text]
    assert len(matches) == 1, f"{page}.md has {len(matches)} blocks with {words!r}."
    return matches[0]


def replaced(text, old, new):
    """Replace an example's sample data. Fails if the guide no longer has it."""
    assert old in text, f"{old!r} is not in:\n{text}"
    return text.replace(old, new)
