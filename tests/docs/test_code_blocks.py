"""The commands and programs in README.md and docs/ work as they are written.

- Blocks marked `console` and `python` are run in their order. Each page has an empty folder, which is also the home.
- If a console block has lines that begin with `$ `, these are the commands, and the other lines are their output, in
  which `…` stands for any text. `> ` continues a command. Otherwise every line is a command, and must succeed.
- A python block that begins with `# NAME.py` is saved under that name, for the commands that follow. If one of them is
  `python NAME.py`, the block is run only there.
- A program in the background ends with its block.
- What would install, measure or test something is not run. Its options and targets must exist.
"""

from __future__ import annotations

import re
import tomllib
from pathlib import Path

import pytest

from recovery.storage.upgrades.releases import LAST_RELEASE, RELEASES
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
    all_commands = "".join(text for language, text in code_blocks if language == "console")
    for language, text in code_blocks:
        lines = text.splitlines()
        if language == "python" and (named := FILE_NAME.match(text)):
            (tmp_path / named[1]).write_text(text)
            if f"python {named[1]}" in all_commands:
                continue
        if language == "python" or not any(line.startswith("$ ") for line in lines):
            run(language, text, tmp_path, use_fork_server=use_fork_server)
            continue
        commands = [line[2:] for line in lines if f"{line} ".startswith(("$ ", "> "))]
        expected = "\n".join(line for line in lines if not f"{line} ".startswith(("$ ", "> ")))
        pattern = ".*".join(map(re.escape, expected.strip().split("…")))
        printed = run(language, "\n".join(commands), tmp_path, use_fork_server=use_fork_server).strip()
        assert re.fullmatch(pattern, printed, re.DOTALL), f"{text}\nprinted:\n{printed}"


def test_the_readme_and_the_site_list_every_page():
    """The README leaves the pages of single releases to their index."""
    readme = (ROOT / "README.md").read_text()
    releases = (ROOT / "docs/upgrading/index.md").read_text().replace("](", "](docs/upgrading/")
    site = (ROOT / "mkdocs.yml").read_text()
    paths = [page.relative_to(ROOT).as_posix() for page in PAGES if page.name != "README.md"]
    assert [path for path in paths if f"]({path})" not in readme + releases] == []
    assert [path for path in paths if f" {path}\n" not in site] == []


def test_each_page_that_the_product_names_exists():
    sources = [path for folder in ("recovery", "benchmarks") for path in (ROOT / folder).rglob("*.py")]
    named = {page for source in sources for page in re.findall(r"docs/[\w/.-]+\.md", source.read_text("utf-8"))}
    assert named
    assert [page for page in named if not (ROOT / page).exists()] == []


@pytest.mark.parametrize("page", ["README.md", "docs/install.md"])
def test_the_oldest_versions_are_those_that_the_package_requires(page):
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    requirements = " ".join([*project["dependencies"], f"python{project['requires-python']}"])
    text = " ".join((ROOT / page).read_text().split())
    for name in ("Python", "SQLAlchemy", "Alembic", "Typer"):
        oldest = re.search(rf"{name.lower()}>=([\d.]+)", requirements)[1]
        assert f"{name} {oldest}" in text


def test_the_downgrade_of_the_guide_leads_to_the_tables_of_the_last_release():
    guide = (ROOT / "docs/database/migrate.md").read_text()
    assert re.findall(r"--down-to (\d+)", guide) == [RELEASES[LAST_RELEASE].revision]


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
