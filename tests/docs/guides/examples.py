"""Finds the examples in the pages on tasks, workflows and databases, and sets the size of their runs."""

import re

from tests.plugins.commands import ROOT

PATTERNS = (
    *(f"{folder}/*.md" for folder in ("tasks", "web", "workflows", "database")),
    *(f"reference/{name}.md" for name in ("task-functions", "workflows", "connections", "service")),
)
PAGES = {f"{page.parent.name}/{page.stem}": page for pattern in PATTERNS for page in (ROOT / "docs").glob(pattern)}
BLOCK = re.compile(r"^```(\w*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
COUNT = 1_000
NUMBERS = range(COUNT)
FEW = NUMBERS[:100]
"""For programs as handlers. Each task starts processes, so a thousand would take minutes."""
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
