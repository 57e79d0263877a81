"""`recovery mcp`."""

from __future__ import annotations

import json
import os
import time
from pathlib import Path
from typing import Annotated, Final

import typer

from recovery import Queue
from recovery.agents.mcp import Role, serve
from recovery.agents.programs.supervisor import MARK
from recovery.cli.options import TablePrefix, Targets, call_with_retry, in_schema, open_database
from recovery.storage.settings import hide_urls, is_service, url_or_default

START_SECONDS: Final = 6.0
"""The time to wait for the database at startup. Agents give up on an MCP server after 10 seconds."""

Principal = Annotated[
    str | None, typer.Option("--as", metavar="NAME", help="The agent's name. Not needed with a token.")
]
QueueName = Annotated[
    str | None, typer.Option("--queue", metavar="NAME", help="Let the agent claim tasks from this queue.")
]


def mcp(
    *,
    principal: Principal = None,
    to: Targets = None,
    queue: QueueName = None,
    run: Annotated[Path | None, typer.Option("--run", hidden=True)] = None,
    url: Annotated[
        str | None, typer.Option("--url", metavar="URL", help="The database: see recovery send --help.")
    ] = None,
    table_prefix: TablePrefix = "",
) -> None:
    """Give an agent tools to send and claim tasks, over the Model Context Protocol (MCP).

    Register it with the agent, for example: claude mcp add recovery -- recovery mcp --as me --to code
    """
    started_by_worker = os.environ.get(MARK)
    if run is None and started_by_worker and principal is None:
        run = Path(started_by_worker)
    if run is not None and (run / "mcp.json").exists():
        # A worker started the agent. The URL may contain a password, so it is passed in a file, not as an argument.
        started = json.loads((run / "mcp.json").read_text())
        role = Role(started["principal"], tuple(started["to"]), run=run, asks=tuple(started.get("ask", ())))
        limits = {} if is_service(started["url"]) else started.get("limits", {})
        with in_schema(started.get("schema")):
            start(started["url"], started["table_prefix"], role, **limits)
        return
    url = url_or_default(url)
    if principal is None and (to or queue) and not is_service(url):
        raise typer.BadParameter("Name the agent with --as.")
    # Without --as, no tools are offered. That happens if this server is registered, but no worker started the agent.
    hide_urls(url)
    start(url, table_prefix, Role(principal, tuple(to or ()), queue))


def start(url: str, table_prefix: str, role: Role, **limits: int) -> None:
    """Check that the database can be opened, and then serve the MCP tools.

    Checking first means that a database problem is reported as a readable error at startup.
    """
    until = time.monotonic() + START_SECONDS
    call_with_retry(lambda: open_database(Queue, url, table_prefix, principal=role.principal).close(), until)
    serve(url, table_prefix, role, **limits)
