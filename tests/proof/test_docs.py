"""The commands and programs in README.md and docs/ work as they are written.

- Blocks marked `console` and `python` are run in their order. Each page has an empty folder, which is also the home.
- If a console block has lines that begin with `$ `, these are the commands, and the other lines are their output, in
  which `…` stands for any text. `> ` continues a command. Otherwise every line is a command, and must succeed.
- A python block that begins with `# NAME.py` is saved under that name, for the commands that follow.
- A program in the background ends with its block.
- What would install, measure or test something is not run. Its options and targets must exist.
"""

from __future__ import annotations

import contextlib
import os
import re
import signal
import subprocess
import sys
from pathlib import Path
from shutil import which

import pytest

pytestmark = pytest.mark.slow
ROOT = Path(__file__).resolve().parents[2]
PATIENCE_SECONDS = 120.0
PAGES = [*sorted(ROOT.glob("*.md")), *sorted((ROOT / "docs").rglob("*.md"))]
BLOCK = re.compile(r"^```(console|python)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
FILE_NAME = re.compile(r"# (\w+\.py)\n")
INSTEAD = {
    "make": 'exec {make} --dry-run --directory="$ROOT" "$@" > /dev/null',
    "pip": '[ "$1" = install ]',
    "recovery": 'case $1 in bench|torture) exec {recovery} "$@" --help > /dev/null;; *) exec {recovery} "$@";; esac',
}
"""Programs that stand in for others, so that nothing is installed or measured."""


def blocks():
    """Return each page that has something to run, with its blocks."""
    for page in PAGES:
        found = BLOCK.findall(page.read_text())
        if found:
            yield pytest.param(found, id=str(page.relative_to(ROOT)))


def run(language, text, folder):
    """Run a block, and return what it prints. What runs in the background then is killed."""
    programs = folder / ".programs"
    programs.mkdir(exist_ok=True)
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    for name, script in INSTEAD.items():
        (programs / name).write_text(
            f"#!/bin/sh\n{script.format(make=which('make'), recovery=which(name, path=path))}\n"
        )
        (programs / name).chmod(0o700)
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("RECOVERY_", "COLUMNS"))}
    environment |= {
        "HOME": str(folder),
        "PATH": f"{programs}:{path}",
        "PYTHONPATH": str(ROOT),
        "ROOT": str(ROOT),
    }
    command = [sys.executable, "-c", text] if language == "python" else ["bash", "-euc", text]
    with (folder / ".printed").open("w+") as printed:
        process = subprocess.Popen(
            command, cwd=folder, env=environment, stdout=printed, stderr=printed, stdin=subprocess.DEVNULL,
            start_new_session=True,
        )  # fmt: skip
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(PATIENCE_SECONDS)
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        code = process.wait()
        printed.seek(0)
        output = printed.read()
    assert code == 0, f"{text}\n{output}"
    return output


@pytest.mark.parametrize("found", list(blocks()))
def test_a_page(tmp_path, found):
    """Every block succeeds, and prints what the page says."""
    for language, text in found:
        lines = text.splitlines()
        if language == "python" and (named := FILE_NAME.match(text)):
            (tmp_path / named[1]).write_text(text)
        if language == "python" or not any(line.startswith("$ ") for line in lines):
            run(language, text, tmp_path)
            continue
        commands = [line[2:] for line in lines if f"{line} ".startswith(("$ ", "> "))]
        expected = "\n".join(line for line in lines if not f"{line} ".startswith(("$ ", "> ")))
        pattern = ".*".join(map(re.escape, expected.strip().split("…")))
        printed = run(language, "\n".join(commands), tmp_path).strip()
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
