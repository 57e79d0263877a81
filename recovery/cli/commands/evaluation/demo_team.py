"""`recovery demo --team`, which shows several agents working together on one request.

The agents are defined in a TOML file, and are simulated by scripts.
"""

from __future__ import annotations

import secrets
import shutil
import socket
import tempfile
from contextlib import ExitStack, chdir
from pathlib import Path
from typing import Final

from recovery import Queue, migrate
from recovery.cli.options import database_options
from recovery.cli.up.file import load_team_and_chdir
from recovery.cli.up.running import run_team
from recovery.model.suggestions import suggested

PERSON: Final = "you"
TEAM: Final = """\
[planner]
handler = "recovery.examples.team:plan"
queue = "plan"
as = "planner"

[coder-1]
handler = "recovery.examples.team:code"
queue = "code"

[coder-2]
handler = "recovery.examples.team:code"
queue = "code"

[reviewer]
handler = "recovery.examples.team:review"
queue = "review"
"""
INTRODUCTION: Final = """\
A planner, two coders and a reviewer work on one request, then ask you about it.
They are scripted stand-ins: no model is called, and no code is changed.

Open the link after "Page:" to watch and to answer. Ctrl-C ends the demo.
The team is in {file}. Without a browser, use:
  {questions}
"""


def demo_team(url: str | None, table_prefix: str, port: int | None, stack: ExitStack) -> int:
    """Run the demo's team of scripted agents until a signal stops it, and return the exit code.

    The demo's temporary files are deleted when the caller's `ExitStack` closes.
    """
    # A TemporaryDirectory would be deleted as soon as the first forked process exits.
    folder = tempfile.mkdtemp(prefix="demo-")
    stack.callback(shutil.rmtree, folder, ignore_errors=True)
    file = Path(folder, "team.toml")
    file.write_text(TEAM)
    if url is None:
        url = f"sqlite:///{folder}/demo.db"
        migrate(url)
    with Queue.open(url, table_prefix=table_prefix, principal=PERSON) as queue:
        queue.send("plan", {"prompt": "Add coupons to the shop"}, message_id=f"add-coupons-{secrets.token_hex(2)}")
    # Restore the working directory afterwards, because `load_team_and_chdir` changes it.
    stack.enter_context(chdir("."))
    team = load_team_and_chdir(str(file), {"url": url, "table-prefix": table_prefix, "port": port or free_port()})
    questions = suggested("questions", **database_options(team.url, table_prefix))
    print(INTRODUCTION.format(file=file, questions=questions), flush=True)
    return run_team(team, PERSON)


def free_port() -> int:
    """Return an unused TCP port, so that the demo can run alongside a real service."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])
