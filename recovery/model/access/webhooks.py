"""Define and validate webhooks, filter their events, and build message payloads from their deliveries."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final

from recovery.errors import InvalidEnvelope
from recovery.model.access.rates import checked_rate
from recovery.model.access.signing import PREFIX, checked_secret, new_secret
from recovery.model.access.templates import checked_key_template, checked_template, text_key_of, title_of
from recovery.model.fields import one_of
from recovery.model.options import OPTIONS
from recovery.model.validation import checked_names, checked_text, encoded_json

GITHUB: Final = "github"
STANDARD: Final = "standard"
STRIPE: Final = "stripe"
PATH_PREFIX: Final = "/hooks/"
NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,59}")
PROMPT_BYTES_MAX: Final = 65_536
LIMITS: Final = ("budget_usd", "expires_in")
TASK_OPTIONS: Final = ("title", "key", *LIMITS)
STRIPE_SECRET: Final = (
    f"secret must be the signing secret that Stripe shows for this endpoint, which begins with {PREFIX}. "
    "Give it with secret= or --secret-file."
)


@dataclass(frozen=True, slots=True)
class RefusedDelivery:
    """An incoming webhook request that was refused despite a valid signature.

    `delivery_id` comes from the request, so treat it as untrusted text.
    """

    delivery_id: str
    reason: str
    refused_at: float


@dataclass(frozen=True, slots=True)
class Webhook:
    """An HTTP endpoint that turns signed HTTP requests from another system into tasks or events.

    - `name`: the webhook's name, which is also the sender of its tasks and events.
    - `to`: the queue that receives them.
    - `refused`: the deliveries that were refused in the last 3 days, newest first.
    - `secret`: set only in the result of `Queue.create_webhook`.

    See `Queue.create_webhook` for the other fields.
    """

    name: str
    kind: str
    to: str
    events: Sequence[str] = ()
    fields: Sequence[str] = ()
    prompt: str | None = field(default=None, repr=False)
    rate: str | None = None
    secret: str | None = field(default=None, repr=False)
    refused: tuple[RefusedDelivery, ...] = ()
    budget_usd: float | None = field(default=None, kw_only=True)
    expires_in: float | None = field(default=None, kw_only=True)
    title: str | None = field(default=None, kw_only=True)
    key: str | None = field(default=None, kw_only=True)
    emit: str | None = field(default=None, kw_only=True)

    @property
    def path(self) -> str:
        """The path of the webhook's URL, relative to the URL of the service."""
        return PATH_PREFIX + self.name


@dataclass(frozen=True, slots=True)
class Event:
    """An incoming webhook request, verified and parsed.

    `body` is the complete HTTP body. Requests with the same `digest` are duplicates.
    """

    delivery_id: str
    name: str | None
    body: Any = field(repr=False)
    digest: str
    fields: Sequence[str]
    """The dotted paths of the body fields to keep in the payload. If empty, the whole body is kept."""


def checked_webhook(webhook: Webhook) -> Webhook:
    """Validate a webhook, and return a normalized copy to store. Raises InvalidEnvelope."""
    if not NAME.fullmatch(checked_text(webhook.name, "name")):
        rule = "up to 60 letters, digits, dots, dashes and underscores, and begin with a letter or a digit"
        raise InvalidEnvelope(f"name becomes part of a URL, so it must have {rule}.", field="name", limit=60)
    one_of((GITHUB, STANDARD, STRIPE)).check(webhook.kind, "kind")
    checked_text(webhook.to, "to")
    webhook = replace(webhook, rate=checked_rate(webhook.rate))
    if webhook.prompt is not None and type(webhook.prompt) is not str:
        raise InvalidEnvelope("prompt must be a str.", field="prompt")
    encoded_json(webhook.prompt, "prompt", PROMPT_BYTES_MAX)
    if webhook.emit is not None:
        checked_key_template(webhook.emit, "emit")
        if option := next((name for name in TASK_OPTIONS if getattr(webhook, name) is not None), None):
            fault = f"{option} applies only to tasks, and a webhook with emit creates events instead."
            raise InvalidEnvelope(f"{fault} Leave out {option}, or create a second webhook for tasks.", field=option)
    if webhook.title is not None:
        checked_template(webhook.title, "title")
    if webhook.key is not None:
        checked_key_template(webhook.key, "key")
    if webhook.secret is not None:
        checked_secret(webhook.secret, is_standard=webhook.kind == STANDARD)
        if webhook.kind == STRIPE and not re.fullmatch(rf"{PREFIX}\S+", webhook.secret):
            raise InvalidEnvelope(STRIPE_SECRET, field="secret")
    limits = {name: OPTIONS[name].rule.check(value, name) for name, value in limits_of(webhook).items()}
    return replace(
        webhook,
        events=_checked_dotted_names(webhook.events, "events"),
        fields=_checked_dotted_names(webhook.fields, "fields"),
        **limits,
    )


def default_secret(kind: str, replaced: Webhook | None) -> str | None:
    """Return the signing secret to use when the user gives none: the webhook's current secret, or a random one.

    Raises InvalidEnvelope for a new Stripe webhook, because only Stripe can issue its secret.
    """
    if kind == STRIPE and (replaced is None or replaced.kind != STRIPE):
        raise InvalidEnvelope(STRIPE_SECRET, field="secret")
    return new_secret() if replaced is None else replaced.secret


def limits_of(webhook: Webhook) -> dict[str, Any]:
    """Return the limits that a webhook puts on its tasks: `budget_usd` and `expires_in`, if they are set."""
    return {name: value for name in LIMITS if (value := getattr(webhook, name)) is not None}


def task_options(webhook: Webhook, event: Event) -> dict[str, Any]:
    """Return the title, key, budget and expiry for a task that a webhook creates.

    Raises InvalidEnvelope if no valid key can be built from the received JSON body.
    """
    key = task_key(webhook, event)
    return limits_of(webhook) | {"title": title_of(webhook.title, event.body), "key": key}


def task_key(webhook: Webhook, event: Event) -> str | None:
    """Return the key of a delivery's task, or None if the webhook sets no key. Raises InvalidEnvelope."""
    return None if webhook.key is None else text_key_of(webhook.key, event.body, "key")


def _checked_dotted_names(names: Sequence[str], option: str) -> tuple[str, ...]:
    """Validate a list of dotted names, such as `issues.opened`, and return it as a tuple."""
    checked = checked_names(names, option) if names else ()
    # A name with a comma, space or wildcard would match nothing, so deliveries would be silently lost.
    if not all(re.fullmatch(r"[^\s,*]+", part) for name in checked for part in name.split(".")):
        rule = "one name each, with dots between its parts, and without commas, spaces or wildcards"
        raise InvalidEnvelope(f"{option} must be {rule}.", field=option)
    return checked


def takes_event(webhook: Webhook, name: str | None) -> bool:
    """Return whether a webhook subscribes to an event type. Subscribing to `issues` includes `issues.opened`."""
    return not webhook.events or any(f"{name or ''}.".startswith(f"{wanted}.") for wanted in webhook.events)


def only_fields(value: Any, paths: Sequence[str]) -> Any:
    """Filter a JSON value down to the fields that the dotted `paths` select. Without paths, return the whole value.

    If a path reaches a list, the rest of the path applies to each item, unless it begins with the index of one.
    """
    if not paths or "" in paths:
        return value
    if isinstance(value, list):
        return [only_fields(item, [*paths, *_below_index(paths, index)]) for index, item in enumerate(value)]
    if not isinstance(value, dict):
        return None
    below: dict[str, list[str]] = {}
    for path in paths:
        name, _, rest = path.partition(".")
        below.setdefault(name, []).append(rest)
    return {name: only_fields(value[name], rests) for name, rests in below.items() if name in value}


def _below_index(paths: Sequence[str], index: int) -> list[str]:
    """Return the rest of each path that begins with a list index, such as `price` for `0.price`."""
    return [rest for name, _, rest in (path.partition(".") for path in paths) if name == str(index)]


def payload_of(webhook: Webhook, event: Event) -> dict[str, Any]:
    """Build the payload of a task or event from the HTTP request that a webhook received."""
    body = only_fields(event.body, event.fields)
    # Nest the body under its own key, so that the sender cannot inject a `prompt` in place of the operator's.
    return {"event": event.name, "body": body} | ({"prompt": webhook.prompt} if webhook.prompt else {})
