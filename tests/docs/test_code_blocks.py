"""The commands and programs in README.md and docs/ work as they are written.

- Blocks marked `console` and `python` are run in their order. Each page has an empty folder, which is also the home.
- If a console block has lines that begin with `$ `, these are the commands, and the other lines are their output, in
  which `…` stands for any text. `> ` continues a command. Otherwise every line is a command, and must succeed.
- A python block that begins with `# NAME.py` is saved under that name, for the commands that follow.
- A program in the background ends with its block.
- What would install, measure or test something is not run. Its options and targets must exist.
"""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.docs.doc_blocks import BLOCK, FILE_NAME, run

pytestmark = [pytest.mark.slow, pytest.mark.long_module]
ROOT = Path(__file__).resolve().parents[2]
PAGES = [*sorted(ROOT.glob("*.md")), *sorted((ROOT / "docs").rglob("*.md"))]


def blocks():
    """Return each page that has something to run, with its blocks."""
    for page in PAGES:
        code_blocks = BLOCK.findall(page.read_text())
        if code_blocks:
            yield pytest.param(code_blocks, id=str(page.relative_to(ROOT)))


@pytest.mark.parametrize("code_blocks", list(blocks()))
@pytest.mark.parametrize("use_fork_server", [True, pytest.param(False, marks=pytest.mark.release(part="repeats"))])
def test_a_page(tmp_path, code_blocks, use_fork_server):
    """Every block succeeds, and prints what the page says."""
    for language, text in code_blocks:
        lines = text.splitlines()
        if language == "python" and (named := FILE_NAME.match(text)):
            (tmp_path / named[1]).write_text(text)
        if language == "python" or not any(line.startswith("$ ") for line in lines):
            run(language, text, tmp_path, use_fork_server=use_fork_server)
            continue
        commands = [line[2:] for line in lines if f"{line} ".startswith(("$ ", "> "))]
        expected = "\n".join(line for line in lines if not f"{line} ".startswith(("$ ", "> ")))
        pattern = ".*".join(map(re.escape, expected.strip().split("…")))
        printed = run(language, "\n".join(commands), tmp_path, use_fork_server=use_fork_server).strip()
        assert re.fullmatch(pattern, printed, re.DOTALL), f"{text}\nprinted:\n{printed}"


def test_the_readme_lists_every_page():
    readme = (ROOT / "README.md").read_text()
    assert [
        page.name for page in PAGES if page.name != "README.md" and f"]({page.relative_to(ROOT)})" not in readme
    ] == []


def test_every_link_leads_to_a_file_and_a_heading():
    broken = []
    for page in PAGES:
        for path, anchor in re.findall(r"\]\(([\w./-]*)(?:#([\w-]+))?\)", page.read_text()):
            target = page.parent / path if path else page
            if not target.exists() or (anchor and anchor not in anchors(target)):
                broken.append(f"{page.name}: {path}#{anchor}")
    assert broken == []


def anchors(page):
    headings = re.findall(r"^#+ (.*)", page.read_text(), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}
