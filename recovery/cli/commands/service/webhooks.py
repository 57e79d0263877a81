"""`recovery webhook`: manage the endpoints that turn incoming HTTP requests into tasks or events."""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator
from dataclasses import asdict, dataclass
from typing import Annotated, Any, Final

import typer

from recovery import Queue, Webhook
from recovery.cli.command import CommandOptions, DatabaseCommand, OptionsCommand
from recovery.cli.input.files import read_secret
from recovery.cli.input.mistakes import Mistakes, OptionError
from recovery.cli.options import AsJson, BudgetUsd, Database, Rate, duration_option, open_database
from recovery.cli.output.terminal import print_error, table, wrapped
from recovery.model.access.webhooks import GITHUB, STRIPE, checked_webhook
from recovery.model.durations import ago, clock_time
from recovery.model.encoding.display import one_line
from recovery.model.inputs.costs import dollars
from recovery.model.suggestions import suggested

Name = Annotated[str, typer.Argument(metavar="NAME", hidden=True)]
Kind = Annotated[
    str,
    typer.Option("--kind", metavar="KIND", help="github, stripe, or standard for Standard Webhooks and MCP Events."),
]
Events = Annotated[
    list[str] | None,
    typer.Option(metavar="NAME", help="Accept only this event, such as push or pull_request.opened. Can be repeated."),
]
Fields = Annotated[
    list[str] | None,
    typer.Option(
        metavar="PATH", help="Keep only this field of the body, such as pull_request.number. Can be repeated."
    ),
]
Title = Annotated[
    str | None,
    typer.Option(
        metavar="TEMPLATE",
        help="Build each task's title from fields of the body, like '#{issue.number} {issue.title}'.",
    ),
]
Key = Annotated[
    str | None,
    typer.Option(metavar="TEMPLATE", help="Build each task's key from fields of the body, like 'pull:{number}'."),
]
Emit = Annotated[
    str | None,
    typer.Option(
        metavar="TEMPLATE", help="Emit an event with this name instead of creating a task, like 'paid:{data.order}'."
    ),
]
ExpiresIn = Annotated[float | None, duration_option("Time until each task expires, like 30d.  [default: 7d]")]
SecretFile = Annotated[
    str | None,
    typer.Option(metavar="FILE", help="Use the secret in this file instead of a random one. Required for Stripe."),
]
Replace = Annotated[bool, typer.Option("--replace", help="If NAME exists, replace its options and keep its secret.")]
Without = Annotated[
    list[str] | None,
    typer.Option(metavar="OPTION", help="With --replace, drop this option, such as event. Can be repeated."),
]
SAME_NAMES: Final = ("kind", "to", "prompt", "rate", "budget_usd", "expires_in", "title", "key", "emit")
"""The arguments of `Queue.create_webhook` whose options have the same name."""
WEBHOOK_ARGUMENTS: Final = {"events": "event", "fields": "field", "secret": "secret_file"} | {
    name: name for name in SAME_NAMES
}
"""Maps the arguments of `Queue.create_webhook` to the options that supply them, for error messages."""
UNSET: Final = (None, ())
LABEL_CELLS: Final = 11
REDELIVERY: Final = {GITHUB: "on GitHub, under Recent Deliveries", STRIPE: "in Stripe's Dashboard, with Resend"}

webhooks = typer.Typer(help="Create, list and remove the webhooks of the service.", no_args_is_help=True)


@webhooks.command("create", cls=OptionsCommand)
@dataclass(frozen=True, kw_only=True, repr=False)
class WebhookOptions(CommandOptions):
    """Create the webhook NAME, and print its path and secret.

    When a service such as GitHub posts a signed request to that path, `recovery serve` stores it as a task. NAME is
    recorded as the task's sender, so the reply with the task's outcome is addressed to NAME. With --emit, each request
    instead becomes an event from NAME, which tasks in the queue can wait for.
    """

    name: Name
    kind: Kind
    to: Annotated[str, typer.Option(metavar="QUEUE", help="The queue for the webhook's tasks or events.")]
    event: Events = None
    field: Fields = None
    prompt: Annotated[
        str | None, typer.Option(metavar="TEXT", help="Instructions for the agent that handles each event.")
    ] = None
    title: Title = None
    key: Key = None
    emit: Emit = None
    rate: Rate = None
    budget_usd: BudgetUsd = None
    expires_in: ExpiresIn = None
    secret_file: SecretFile = None
    replace: Replace = False
    without: Without = None
    as_json: AsJson = False

    def run(self) -> int:
        self._check_dropped_options()
        webhook = self.create()
        if self.as_json:
            print(_as_json(webhook, without="refused"))
            return 0
        if self.kind == STRIPE:  # Stripe supplied the secret, so there is no need to print it.
            print(f"Path:    {webhook.path}", flush=True)
            print("Give Stripe the service's URL followed by the path.", file=sys.stderr)
            return 0
        print(f"Path:    {webhook.path}\nSecret:  {webhook.secret}", flush=True)
        sender = "GitHub" if self.kind == GITHUB else "the sender"
        print(f"Give {sender} the secret, and the service's URL followed by the path.", file=sys.stderr)
        return 0

    def mistakes(self) -> list[OptionError]:
        mistakes = Mistakes()
        secret = None
        with mistakes.about("secret_file"):
            secret = self._read_secret()
        with mistakes.about("", WEBHOOK_ARGUMENTS):
            checked_webhook(Webhook(self.name, secret=secret, **self._arguments()))
        return mistakes

    def create(self) -> Webhook:
        """Store the webhook, and return it with its secret."""
        secret = self._read_secret()
        with open_database(Queue, self.url, self.table_prefix) as queue:
            return queue.create_webhook(self.name, secret=secret, replace=self.replace, **self._arguments())

    def _check_dropped_options(self) -> None:
        """Raise OptionError if --replace would drop an option that --without does not name."""
        arguments = self._arguments()
        omitted = {WEBHOOK_ARGUMENTS[name].replace("_", "-"): name for name in arguments if arguments[name] in UNSET}
        without = {option.removeprefix("--") for option in self.without or ()}
        if without and not (self.replace and without <= omitted.keys()):
            raise OptionError("without", f"--without needs --replace, and one of these: {', '.join(omitted)}.")
        if not self.replace:
            return
        with open_database(Queue, self.url, self.table_prefix) as queue:
            stored = next((webhook for webhook in queue.webhooks() if webhook.name == self.name), None)
        used = {option for option, name in omitted.items() if stored and getattr(stored, name) not in UNSET}
        if dropped := sorted(used - without):
            raise OptionError(
                "replace",
                f"--replace would drop {', '.join(f'--{option}' for option in dropped)} from {self.name!r}. Nothing "
                f"was changed. Repeat what you want to keep, or add: --without {' --without '.join(dropped)}",
            )

    def _read_secret(self) -> str | None:
        return None if self.secret_file is None else read_secret(self.secret_file)

    def _arguments(self) -> dict[str, Any]:
        filters = {"events": self.event or (), "fields": self.field or ()}
        return {name: getattr(self, name) for name in SAME_NAMES} | filters


@webhooks.command("list", cls=DatabaseCommand)
def list_webhooks(*, database: Database, as_json: AsJson = False) -> None:
    """List the webhooks, and the incoming requests that each of them refused."""
    with database.open() as queue:
        listed = queue.webhooks()
    if as_json:
        for webhook in listed:
            print(_as_json(webhook, without="secret"))
        return
    if not listed:
        print(f"There are no webhooks. See: {suggested('webhook create', help=True, url=None, table_prefix=None)}")
        return
    rows = [
        (
            webhook.name,
            webhook.kind,
            webhook.path,
            webhook.to,
            webhook.rate or "none",
            ", ".join(webhook.events) or "all",
        )
        for webhook in listed
    ]
    print("\n".join(table([("NAME", "KIND", "PATH", "TO", "RATE", "EVENTS"), *rows])))
    for webhook in listed:
        if facts := [f"  {name:<9}{one_line(text)}" for name, text in _task_options(webhook)]:
            print(wrapped("\n".join([f"\nEach task of {webhook.name}:", *facts]), LABEL_CELLS))
        if webhook.emit is not None:
            print(f"\nEach delivery to {webhook.name} becomes the event {one_line(webhook.emit)}")
        if webhook.refused:
            where = REDELIVERY.get(webhook.kind, "at the sender")
            print(f"\nRefused by {webhook.name}. Redeliver these {where}:")
        for refused in webhook.refused:
            print(f"  {clock_time(refused.refused_at)}  {one_line(refused.delivery_id) or '(no id)'}")
            print(wrapped(f"    {one_line(refused.reason)}"))


@webhooks.command(cls=DatabaseCommand)
def remove(*, name: Name, database: Database) -> None:
    """Remove the webhook NAME. Its tasks are kept."""
    with database.open() as queue:
        if not queue.remove_webhook(name):
            print_error(f"There is no webhook {name!r}. See: {suggested('webhook list')}")
            raise typer.Exit(1)
    print(f"The webhook {name!r} was removed.")


def _task_options(webhook: Webhook) -> Iterator[tuple[str, str]]:
    if webhook.title is not None:
        yield "Title", webhook.title
    if webhook.key is not None:
        yield "Key", webhook.key
    if webhook.budget_usd is not None:
        yield "Budget", dollars(webhook.budget_usd)
    if webhook.expires_in is not None:
        yield "Expires", f"after {ago(webhook.expires_in)}"


def _as_json(webhook: Webhook, without: str) -> str:
    return json.dumps({"path": webhook.path} | {key: value for key, value in asdict(webhook).items() if key != without})
