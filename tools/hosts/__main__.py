"""`make hosts`: the real coding agents as workers, with a scripted model on this machine, and their telemetry off.

Each program is downloaded twice into `.hosts`: a pinned release from PyPI, and the newest one from npm. It gets an
empty home. Each runs by its own profile and by ACP, for which two need an adapter from npm. The exit code is 1 if a
rule was broken, or a program could not be installed.

It needs npm, and Node 22 or later. The programs' own downloads of plugins, models and settings are turned off.
"""

from __future__ import annotations

import argparse
import itertools
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from pathlib import Path
from typing import Any

from tools.hosts import checks, codex_server, costs, model, prompts, waiting
from tools.hosts.trial import HOSTS, ROOT, Host, Trial

PLACE = ROOT / ".hosts"
RELEASES = ("pinned", "newest")
NODE_MIN = 22
"""What the newest claude-agent-acp asks for. npm only warns of an older Node."""


def node_version() -> int:
    """Return the major version of the Node in PATH, or 0 if there is none."""
    if shutil.which("node") is None:
        return 0
    printed = subprocess.run(["node", "--version"], capture_output=True, text=True, check=True).stdout
    return int(printed.removeprefix("v").partition(".")[0])


@cache
def pip_install(package: str) -> None:
    """Install a package from PyPI."""
    python = PLACE / "bin" / "python"
    if not python.exists():
        subprocess.run([sys.executable, "-m", "venv", PLACE], check=True)
    subprocess.run([python, "-m", "pip", "install", "--quiet", package], check=True, capture_output=True)


@cache
def npm_install(package: str, place: Path, *options: str) -> Path:
    """Install a package from npm, and return the folder with its programs."""
    npm = ["npm", "install", "--prefix", place, "--no-audit", "--save-exact", *options, package]
    # Grok's installer would replace the user's own program in ~/.grok.
    subprocess.run(npm, check=True, capture_output=True, env=os.environ | {"GROK_HOME": str(place / "grok")})
    return place / "node_modules" / ".bin"


def install(host: Host, release: str) -> list[Path]:
    """Install a program, and return its path and that of its adapter. The list is empty if that fails."""
    try:
        if release == "pinned":
            pip_install(host.package)
            programs, place, adapter = list(PLACE.glob(f"lib/python*/site-packages/{host.binary}")), PLACE, host.adapter
        else:
            place, adapter = PLACE / release, host.adapter and f"{host.adapter.rpartition('@')[0]}@latest"
            programs = [npm_install(f"{host.newest}@latest", place / "programs") / Path(host.binary).name]
        if adapter is not None:  # Its optional packages are further copies of the programs.
            programs.append(npm_install(adapter, place, "--omit=optional") / host.arguments[0])
    except (OSError, subprocess.CalledProcessError):
        return []
    return programs


def version_of(program: Path) -> str:
    """Return the name and the version of a program that was installed here."""
    if program.parent.name == ".bin":
        package = next(file for folder in program.resolve().parents if (file := folder / "package.json").exists())
        return f"{program.name} {json.loads(package.read_text())['version']}"
    printed = subprocess.run([program, "--version"], capture_output=True, text=True, check=False).stdout
    return " ".join([program.name, *re.findall(r"\d+\.\d+\.\d+", printed)[:1]])


def checked(check: Callable[..., str], *arguments: Any, **options: Any) -> str:
    """Return what a check says. A program that hangs must not hide the results of the others."""
    try:
        return check(*arguments, **options)
    except (AssertionError, subprocess.TimeoutExpired):
        return "NO: it has taken too long"


def tried(name: str, release: str, installed: list[Path], rounds: int) -> tuple[str, ...]:
    """Try one program, and return its row of the table."""
    if not installed:
        return name, release, "NO: it could not be installed", *[""] * 10
    folder = Path(tempfile.mkdtemp(prefix=f"recovery-{name}-"))
    trial = Trial(name, installed, model.start(), folder)
    answers = checked(trial.answers)  # This also measures a turn, so that the kills are spread over one.
    killed = [checked(trial.survives, rounds, with_agent=with_agent) for with_agent in (False, True)]
    versions = f"{release}: {', '.join(map(version_of, installed))}"
    row = (name, versions, answers, checked(trial.hands_on), checked(trial.spares_the_task), *killed)
    row += (checked(waiting.waits, trial), checked(costs.counts, trial))
    row += (checked(checks.mends, trial, max(1, rounds // 4)), checked(checks.obeys_new_settings, trial))
    row += (checked(prompts.arrive, trial),)
    row += (checked(codex_server.obeys, trial) if trial.host.agent else "",)
    trial.queue.close()
    if not any(cell.startswith("NO: ") for cell in row):  # Otherwise the runs show why.
        shutil.rmtree(folder, ignore_errors=True)
    return row


def main() -> int:
    """Try all programs, and print the table."""
    parser = argparse.ArgumentParser(prog="python -m tools.hosts", description=__doc__)
    parser.add_argument("--rounds", type=int, default=20, help="how often to kill each worker (default: 20)")
    parser.add_argument("--release", choices=RELEASES, help="try only these releases (default: both)")
    parser.add_argument("names", nargs="*", default=list(HOSTS), help=", ".join(HOSTS))
    options = parser.parse_args()
    if (node := node_version()) < NODE_MIN:
        parser.error(f"Put Node {NODE_MIN} or later into PATH, with npm. It has {f'Node {node}' if node else 'none'}.")
    releases = [options.release] if options.release else RELEASES
    trials = [(name, release, install(HOSTS[name], release)) for name in options.names for release in releases]
    header = ("", "release", "answers", "hands on work", "model errors", "worker killed", "worker and agent killed")
    header += ("calls, asks, continues", "cost", "mends after a check", "new settings")
    header += ("whole prompt, no outside file", "approvals, cancel, reset time")
    is_broken = False
    with ThreadPoolExecutor(3) as pool:  # They mostly wait.
        rows = pool.map(lambda trial: tried(*trial, options.rounds), trials)
        for row in itertools.chain([header, ("---",) * len(header)], rows):
            print(f"| {' | '.join(row)} |", flush=True)  # noqa: T201 - the table is what this is for
            is_broken |= any(cell.startswith("NO: ") for cell in row)
    return int(is_broken)


if __name__ == "__main__":
    sys.exit(main())
