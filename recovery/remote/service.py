"""The service as a client knows it: its token, its limits, and what its release can do."""

from __future__ import annotations

import re
from typing import Any, Final
from urllib.parse import parse_qs

import sqlalchemy as sa

from recovery.compat.wire import missing_in_v1_service, without_carried, without_traces
from recovery.errors import InvalidEnvelope, Misconfigured, NotFound, RecoveryError, Unauthorized
from recovery.model.messages import Actor, AuthContext, Claim
from recovery.model.validation import TIME_MAX, checked_text
from recovery.remote.bodies import claim_body
from recovery.remote.protocol import CARRIED_VALUES, STRICT_FIELDS, TOLD_LIMITS
from recovery.storage.settings import Settings

WORKER_BYTES: Final = 60
"""How much of a worker's name is used: the service puts the principal before it."""


class RemoteService:
    """Asks the service about the token once, and then sends requests in a form that its release understands."""

    def __init__(self, url: sa.URL) -> None:
        from recovery.remote.client import Client  # Programs that use a database never import urllib3.

        self._client = Client(url)
        self._is_closed = False
        self.url = self._client.url
        try:
            self._read_token()
        except BaseException:
            self.close()
            raise

    def _read_token(self) -> None:
        try:
            token = self._client.call("GET", "/token")
        except NotFound as error:
            raise Misconfigured("This is not the URL of the service. Leave out the path.") from error
        self._client.bytes_max = token["request_bytes_max"]
        self.protocol: int = token.get("protocol", 1)
        self.knows_functions = "attempts_max" in token  # Both came with the same release.
        self.works_on: set[str] | None = None if token["operates"] else set(token["works_on"])
        self.sends_to: set[str] = set(token["sends_to"])
        # The service checks the limits that it does not tell: its retention and, if it is older, that of a chain.
        limits: dict[str, Any] = {"chain_tasks_max": 1_000_000, "retention_seconds": TIME_MAX}
        limits |= {limit: token[limit] for limit in TOLD_LIMITS if limit in token}
        self.settings = Settings(principal=token["name"], allowed_sources={token["name"]}, **limits)

    def close(self) -> None:
        """Close the connections. Every later call raises Misconfigured."""
        self._is_closed = True
        self._client.close()

    def call(self, method: str, path: str, body: Any = None, **options: Any) -> Any:
        """Send a request, and return the answer. The options are those of `Client.call`."""
        if self._is_closed:
            raise Misconfigured("This Queue is closed. Open a new one.")
        if self.protocol < CARRIED_VALUES:
            body = without_carried(body)
        if self.protocol == 1:
            body = without_traces(body)
            self._check_v1_offers(method, path, body)
        return self._client.call(method, path, body, **options)

    def use_claim(self, verb: str, claim: Claim, *, repeatable: bool = False, **fields: Any) -> Any:
        """Send a request that needs a valid claim."""
        body = {"claim": claim_body(claim), **fields}
        return self.call("POST", f"/claims/{verb}", body, claim=claim, repeatable=repeatable)

    def check_actor(self, by: Actor) -> None:
        """Raise Unauthorized for another name than the token's."""
        name = by.principal if isinstance(by, AuthContext) else by
        if name not in (None, self.settings.principal):
            raise Unauthorized(
                f"This token belongs to {self.settings.principal!r}: you cannot act as another principal."
            )

    def supports(self, protocol: int) -> bool:
        """Whether the service has this protocol or a later one. If not, ask it again: it may have been upgraded."""
        if self.protocol < protocol:
            self.protocol = self.call("GET", "/token").get("protocol", 1)
        return self.protocol >= protocol

    def require(self, protocol: int, feature: str, *, field: str | None = None) -> None:
        """Raise `too_old` unless the service supports the protocol that introduced a feature."""
        if not self.supports(protocol):
            raise too_old(feature, field=field)

    def _check_v1_offers(self, method: str, path: str, body: Any) -> None:
        """Refuse what the service of 2c0ea14 would ignore in silence."""
        route, _, query = path.partition("?")
        missing = missing_in_v1_service(method, route, [*parse_qs(query), *(body if type(body) is dict else ())])
        if missing is not None:
            self.require(STRICT_FIELDS, missing, field=missing)


def too_old(feature: str, *, field: str | None = None) -> RecoveryError:
    """Return the error for a feature that the service lacks: InvalidEnvelope with a `field`, else Misconfigured."""
    sentence = f"The service is too old for {feature}. Upgrade the service."
    return Misconfigured(sentence) if field is None else InvalidEnvelope(sentence, field=field)


def worker_name(owner: str) -> str:
    """Return the end of a worker's name, as much as the service takes."""
    return checked_text(owner, "owner").encode()[-WORKER_BYTES:].decode(errors="ignore")


def checked_task_id(task_id: object) -> str:
    """Return a task id for a path. Anything else cannot be one, and raises NotFound."""
    if not isinstance(task_id, str) or not re.fullmatch("[0-9a-f]{64}", task_id):
        raise NotFound(task_id)
    return task_id
