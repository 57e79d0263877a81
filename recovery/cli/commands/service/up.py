"""`recovery up`."""

from __future__ import annotations

import getpass
from dataclasses import replace
from typing import Annotated, Any

import typer

from recovery import migrate
from recovery.cli.command import CommandOptions, command_of
from recovery.cli.commands.service.serve import HOST, PORT, AllowHost, Host, LeaseSeconds, Port, ServeOptions
from recovery.cli.commands.work import WorkOptions
from recovery.cli.input.apps import AppPlace, place_of_app_in_subprocess, settings_for_options
from recovery.cli.input.limits import without_none
from recovery.cli.options import (
    DATABASE,
    DEFAULT,
    Schema,
    TablePrefix,
    app_in_environment,
    database_only,
    in_schema,
    note_local_file,
)
from recovery.cli.up.file import load_team_and_chdir
from recovery.cli.up.members import Member, Members
from recovery.cli.up.running import run_team
from recovery.errors import Misconfigured
from recovery.model.validation import TIME_MAX
from recovery.storage.settings import LEASE_SECONDS, default_url, url_in_environment

WORK_LIMITS = ("chain_tasks_max", "max_hops", "attempts_max", "retention_seconds")
"""The settings that the service inherits from the options of the workers started with it."""


def up(
    context: typer.Context,
    *,
    host: Host = HOST,
    port: Port = PORT,
    allow_host: AllowHost = None,
    lease_seconds: LeaseSeconds = LEASE_SECONDS,
    url: Annotated[str | None, typer.Option("--url", metavar="URL", help=f"{DATABASE}.{DEFAULT}")] = None,
    table_prefix: TablePrefix = "",
    schema: Schema = None,
) -> None:
    """Set up the database, then run the service and workers.

    A TOML file describes a whole team: recovery up team.toml

    Each [NAME] table defines a worker, and its keys are the options of `recovery work`. The tables [schedule.NAME],
    [webhook.NAME], [deliver.NAME], [limit.QUEUE] and [serve] work the same way for their commands.

    Without a file, all other options are passed to `recovery work`: recovery up --handler add:add
    """
    if context.args and context.args[0].lower().endswith(".toml") and not context.args[0].startswith("-"):
        raise typer.Exit(_run_file(context, *context.args))
    service = ServeOptions(
        host=host,
        port=port,
        allow_host=allow_host,
        lease_seconds=lease_seconds,
        link_for=user_name(),
        url=database_only(default_url() if url is None else url),
        table_prefix=table_prefix,
        schema=schema,
    )
    raise typer.Exit(_run_flags(context, _on_database_of_app(context, service)))


def _run_file(context: Any, file: str, *others: str) -> int:
    """Run the team defined in a TOML file, applying the command-line options, and return the exit code."""
    if others:
        raise typer.BadParameter("Give one file, and put the options of its workers in their tables.")
    typed = {
        name.replace("_", "-"): list(value) if isinstance(value, tuple) else value
        for name, value in context.params.items()
        if context.get_parameter_source(name).name == "COMMANDLINE"
    }
    return run_team(load_team_and_chdir(file, typed), user_name())


def _on_database_of_app(context: Any, service: ServeOptions) -> ServeOptions:
    """Return the HTTP service's options, adjusted to use the App's database and settings if the user named an App."""
    names = _work_options(context, service).app if context.args else None
    place = AppPlace(service.url, {"table_prefix": service.table_prefix})
    is_url_named = context.params["url"] is not None or bool(url_in_environment())
    default_name = None if context.params["url"] else app_in_environment()
    if name := (names[0] if names else default_name):
        try:
            place = place_of_app_in_subprocess(name, place, is_url_named=is_url_named)
        except Misconfigured:
            if not is_url_named:  # With an explicit URL, the service can still run, and the workers report the error.
                raise
            # The App's retention is unknown, so the service must delete nothing. The App's workers still do.
            service = replace(service, retention_seconds=TIME_MAX)
    if place.url == service.url and not is_url_named:
        note_local_file()
    settings: dict[str, Any] = {"schema": service.schema or place.settings.get("schema")}
    settings |= {name: value for name, value in settings_for_options(place).items() if name in WORK_LIMITS}
    url = database_only(place.url_with_arguments or place.url)
    return replace(service, url=url, table_prefix=place.settings["table_prefix"], **settings)


def _run_flags(context: Any, service: ServeOptions) -> int:
    """Run `recovery up` without a TOML file, and return the exit code.

    This starts the HTTP service. If the command line has `recovery work` options, it starts workers too.
    """
    workers: list[Member[CommandOptions]] = []
    if context.args:
        work = _work_options(context, service)
        # Inherit the limits that the service took from RECOVERY_APP, so that the App's tasks are not purged early.
        if not work.app:
            missing = [name for name in WORK_LIMITS if getattr(work, name) is None]
            work = replace(work, **{name: getattr(service, name) for name in missing})
        workers.append(Member("work", work))
        service = replace(service, **without_none(**{name: getattr(work, name) for name in WORK_LIMITS}))
    with in_schema(service.schema):
        migrate(service.url, table_prefix=service.table_prefix)
    if mistakes := service.mistakes():
        raise mistakes[0]
    # The handler is not validated here. Other machines rely on the service, and a broken handler may be fixed later.
    members = [Member[CommandOptions]("serve", service, is_essential=True), *workers]
    return Members(members, "The service keeps running, and the workers will restart shortly.").run()


def _work_options(context: Any, service: ServeOptions) -> WorkOptions:
    command = command_of(WorkOptions)
    shared = {"url": service.url, "table_prefix": service.table_prefix, "lease_seconds": service.lease_seconds}
    shared |= without_none(schema=service.schema)
    parsed = command.make_context("work", list(context.args), context, default_map=shared)
    work: WorkOptions = command.callback(**parsed.params)
    if not (work.app or work.handler or work.agent or work.program) and (name := app_in_environment()):
        work = replace(work, app=[name])
    for error in work.usage_errors():
        raise typer.BadParameter(str(error))
    return work


def user_name() -> str:
    """Return the current user's login name. The web page records their actions under this name."""
    try:
        return getpass.getuser().replace("/", "-")[:20]
    except (KeyError, OSError):  # In a container, the user may have no name.
        return "operator"
