"""From the options `--agent`, `--allow` and `--mode` to a program and its profile."""

from __future__ import annotations

from collections.abc import Sequence
from importlib.util import find_spec

from recovery.agents.coding import acp, codex_server
from recovery.agents.coding.profiles import PROFILES, Profile
from recovery.errors import Misconfigured


def choose_agent(
    agent: str, arguments: Sequence[str], allow: Sequence[str], mode: str | None
) -> tuple[str, Profile, list[str]]:
    """Return the program that the user has named, its profile, and the arguments for that. Raises Misconfigured."""
    if agent in PROFILES:
        if allow or mode is not None:
            raise Misconfigured(
                f"--allow is for acp and codex-server, and --mode for acp. Write {agent}'s own options after --."
            )
        return agent, PROFILES[agent], list(arguments)
    if agent == codex_server.NAME:
        if mode is not None:
            raise Misconfigured("--mode is for --agent acp. For Codex, write: -- -c sandbox_mode=workspace-write")
        options = _allow_options(allow, codex_server.KINDS)
        if find_spec("openai_codex") is None:
            raise Misconfigured("--agent codex-server needs OpenAI's library: pip install openai-codex")
        return "codex", codex_server.profile(options), list(arguments)
    if agent != acp.NAME:
        names = ", ".join([*PROFILES, codex_server.NAME])
        raise Misconfigured(f"The agents are {names} and {acp.NAME}. For another program, write it after two dashes.")
    if not arguments:
        raise Misconfigured("--agent acp needs the agent's command after two dashes, for example: -- grok agent stdio")
    options = _allow_options(allow, acp.KINDS) + ([] if mode is None else [f"--mode={mode}"])
    if find_spec("acp") is None:
        raise Misconfigured("--agent acp needs two libraries: pip install agent-client-protocol mcp")
    return arguments[0], acp.PROFILE, [*options, "--", *arguments]


def _allow_options(allow: Sequence[str], valid_kinds: Sequence[str]) -> list[str]:
    """Return the options that pass `--allow` on to a client."""
    kinds = [kind.strip() for text in ([allow] if isinstance(allow, str) else allow) for kind in text.split(",")]
    if unknown := [kind for kind in kinds if kind not in valid_kinds]:
        raise Misconfigured(f"--allow {unknown[0]!r} is not a kind of tool. The kinds are {', '.join(valid_kinds)}.")
    return [f"--allow={kind}" for kind in kinds]
