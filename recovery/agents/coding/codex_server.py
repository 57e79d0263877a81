"""The profile of Codex App Server. `codex_client` is the program that talks to it."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from recovery.agents.coding import acp
from recovery.agents.coding.profiles import PROFILES, Profile, Server, tools_of_codex
from recovery.agents.reports import read_codex_server

NAME: Final = "codex-server"
KINDS: Final = ("edit", "execute")
"""The approvals of file changes and of commands, by their names in ACP."""
CLIENT: Final = (sys.executable, "-P", str(Path(__file__).with_name("codex_client.py")))
SERVER: Final = ("--", "codex", "app-server", "{arguments}")


def profile(options: Sequence[str]) -> Profile:
    """Return the profile whose client has these options. For errors without a type, it has the texts of `codex`."""
    return replace(
        PROFILES["codex"],
        start=(*CLIENT, *options, *SERVER),
        resume=(*CLIENT, *options, "--session={session}", *SERVER),
        read=read_codex_server,
        no_session=("The thread cannot be resumed",),
        tools=_tools,
        stops={"interrupted": "has interrupted its turn"},
        cancel_seconds=acp.PROFILE.cancel_seconds,
        applies_new_arguments=True,
    )


def _tools(server: Server) -> Sequence[str]:
    return *tools_of_codex(server), "-c", 'mcp_servers.recovery.default_tools_approval_mode="approve"'
