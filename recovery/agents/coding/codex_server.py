"""How to start Codex for `--agent codex-server`, and how to read its output."""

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
"""The values that `--allow` accepts for Codex: file changes and commands. The names are borrowed from ACP."""
CLIENT: Final = (sys.executable, "-P", str(Path(__file__).with_name("codex_client.py")))
SERVER: Final = ("--", "codex", "app-server", "{arguments}")


def profile(options: Sequence[str]) -> Profile:
    """Return the `Profile` for running Codex App Server. `options` are passed to the `codex_client` script."""
    # The error phrases of the `codex` profile are inherited. They classify the errors that have no error type.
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
