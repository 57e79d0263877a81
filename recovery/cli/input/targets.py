"""Parses and validates the receivers to which `recovery deliver` delivers replies."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field
from typing import Any

from recovery import Receiver
from recovery.cli.input.files import read_secret
from recovery.cli.input.mistakes import UsageError, as_option_error
from recovery.cli.options import open_with_retry
from recovery.model.access.signing import checked_secret
from recovery.model.validation import checked_text
from recovery.remote.webhooks import WebhookReceiver
from recovery.storage.settings import WEBHOOK_SECRET, is_service, secret_variable


@dataclass
class Target:
    """A database or webhook to which `recovery deliver` sends the outcomes of tasks (replies).

    It gets the replies that are addressed to `name`. If `name` is empty, it gets the replies for every recipient.
    """

    name: str
    url: str = field(repr=False)
    webhook: WebhookReceiver | None = None

    def open_receiver(self, table_prefix: str, schema: str | None, apply: Any) -> AbstractContextManager[Any]:
        """Open the database or webhook for use in a `with` block. If the database is unreachable, keep trying."""
        if self.webhook is not None:
            return nullcontext(self.webhook)
        return open_with_retry(Receiver, self.url, table_prefix, schema=schema, apply=apply)


def checked_targets(
    to: Sequence[str], recipient: str | None, secret_files: Sequence[str], apply: str | None
) -> list[Target]:
    """Validate the options of `recovery deliver`, and return a `Target` for each --to value.

    This reads the secret files, but does not connect to any target.
    """
    # An empty URL would open the queue's own database, and the replies would count as delivered.
    if not all(text.strip() for text in to):
        raise UsageError("to", "--to is empty. Give the URL of the receiver's database, or of a webhook.")
    targets = [_target(text, recipient) for text in to]
    webhooks = [target for target in targets if is_service(target.url)]
    if apply and len(webhooks) == len(targets):
        raise UsageError("apply", "--apply runs in a receiver's database. Leave it out for a webhook.")
    if webhooks and not all(target.name for target in targets):
        raise UsageError("to", "A webhook needs a recipient whose replies it receives: --to NAME=URL, or --as NAME.")
    secrets = _secrets(secret_files, [target.name for target in webhooks])
    for target in webhooks:
        name = checked_text(target.name, "recipient")
        if any(other.name == name and other.url != target.url for other in targets):
            raise UsageError(
                "to", f"{name!r} has two receivers, and each would get only some replies. Specify only one."
            )
        if (secret := secrets.get(name, secrets.get("", secret_variable(WEBHOOK_SECRET)))) is None:
            raise UsageError(
                "secret_file", f"The webhook for {name!r} needs a secret: use --secret-file or {WEBHOOK_SECRET}."
            )
        with as_option_error("secret_file"):
            for part in secret.split() or [""]:
                checked_secret(part, is_standard=True)
        target.webhook = WebhookReceiver(target.url, secret)
    return targets


def _target(text: str, recipient: str | None) -> Target:
    name, _, url = text.partition("=")
    return Target(recipient or "", text) if ":" in name or not url else Target(name, url)


def _secrets(files: Sequence[str], names: Sequence[str]) -> dict[str, str]:
    """Read the webhook signing secrets given as `--secret-file [NAME=]FILE`, and return `{NAME: secret}`.

    A FILE without a NAME holds the default secret, which is returned under the key `""`.
    """
    secrets = {}
    for text in files:
        name, _, file = text.partition("=")
        if name not in names or not file:
            name = ""
            file = text
        if name in secrets:
            raise UsageError(
                "secret_file", "Give each webhook one secret: --secret-file NAME=FILE, with the NAME of --to."
            )
        with as_option_error("secret_file"):
            secrets[name] = read_secret(file)
    return secrets
