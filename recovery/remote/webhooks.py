"""Delivers replies as signed HTTP requests that follow the Standard Webhooks specification."""

from __future__ import annotations

import ssl
from contextlib import closing, suppress
from datetime import UTC, datetime
from ipaddress import ip_address
from typing import Final
from urllib.parse import unquote

import standardwebhooks
import urllib3
from urllib3.exceptions import ConnectTimeoutError, HTTPError, LocationValueError, ProxyError, ReadTimeoutError
from urllib3.util import Url, parse_url

from recovery.errors import InvalidEnvelope, Misconfigured, RecoveryError, Unauthorized, Unavailable
from recovery.model.access.signing import checked_secret
from recovery.model.inputs.new_messages import STORED
from recovery.model.messages import Duration, Receipt
from recovery.model.validation import checked_seconds
from recovery.queue.delivery import NotAccepted
from recovery.remote.connections import Connections, retry_after_seconds, tunnel_status

REMEDIES: Final = {
    **dict.fromkeys((301, 302, 303, 307, 308), " Redirects are not followed: deliver to the new address."),
    **dict.fromkeys((401, 403), " Check that it has the same secret, and that both clocks are right."),
}


class Signer:
    """Signs with each of the secrets in a text, which are separated by spaces. Raises InvalidEnvelope."""

    def __init__(self, secret: str) -> None:
        secrets = [checked_secret(part, is_standard=True) for part in str(secret).split() or [""]]
        self._signers = list(map(standardwebhooks.Webhook, secrets))

    def headers(self, webhook_id: str, data: bytes) -> dict[str, str]:
        """Return the headers of a Standard Webhook that is sent now."""
        now = datetime.now(UTC)
        return {
            "webhook-id": webhook_id,
            "webhook-timestamp": str(int(now.timestamp())),
            "webhook-signature": " ".join(signer.sign(webhook_id, now, data) for signer in self._signers),
        }


class WebhookReceiver:
    """Posts each reply to an `https://` URL as a Standard Webhook. Pass it to `dispatch_once` or a `Dispatcher`.

    `secret` begins with `whsec_`. To rotate it, pass the old and new secrets separated by a space: each request is then
    signed with both. `timeout_seconds` is how long to wait for a silent endpoint. Raises Misconfigured for an invalid
    argument.
    """

    def __init__(self, url: str, secret: str, *, timeout_seconds: Duration = 30.0) -> None:
        address = _checked_address(url)
        try:
            self._signer = Signer(secret)
        except InvalidEnvelope as error:
            raise Misconfigured(str(error)) from None
        self._timeout_seconds = checked_seconds(timeout_seconds, "timeout_seconds", 0.001, 3_600.0, Misconfigured)
        self._headers = {"Content-Type": "application/json", "Connection": "close"} | urllib3.make_headers(
            user_agent="recovery", basic_auth=unquote(address.auth or "", "latin-1")
        )
        # Errors name only the host: many addresses have a secret in their path.
        self._connections = Connections(f"{address.scheme}://{address.netloc}")
        self._path = address.request_uri

    def accept(self, reply_id: str, payload: str) -> Receipt:
        """Post one reply to the webhook's URL, and return a `Receipt` that confirms the delivery.

        Raises an error unless the response status is 2xx. See clause 14.10 of the contract.
        """
        data = payload.encode()
        headers = self._headers | self._signer.headers(reply_id, data)
        try:
            answer = self._connections.request("POST", self._path, data, headers, self._timeout_seconds, reads=False)
        except HTTPError as error:
            raise self._connection_error(error) from None
        with closing(answer):  # Never read the body: it could be endless, or echo the reply's content.
            sentence = f"{self._connections.name} has answered with status {answer.status}."
            if answer.status == 410:
                raise Unauthorized(f"{sentence} It wants no more deliveries.")
            if not 200 <= answer.status < 300:
                raise NotAccepted(sentence + REMEDIES.get(answer.status, ""), retry_after_seconds(answer))
        return Receipt(STORED, reply_id, duplicate=False)

    def _connection_error(self, error: Exception) -> RecoveryError:
        name = self._connections.name
        if isinstance(error, ProxyError):
            error = error.original_error
        if (status := tunnel_status(error)) is not None:
            return Unavailable(f"{name} cannot be reached (the proxy has answered with status {status}).")
        if isinstance(error, ConnectTimeoutError):  # Any failure to connect: the reply was not sent.
            reason = getattr(error.__context__, "strerror", None) or "timeout"
            return Unavailable(f"{name} cannot be reached ({reason}).")
        if isinstance(error, ReadTimeoutError):
            return NotAccepted(f"{name} has not answered within {self._timeout_seconds:g} seconds.")
        if any(isinstance(reason, ssl.SSLCertVerificationError) for reason in error.args):
            return NotAccepted(f"The certificate of {name} is not trusted. SSL_CERT_FILE can name its authority.")
        return NotAccepted(f"The connection to {name} has ended without an answer ({type(error).__name__}).")


def _checked_address(url: str) -> Url:
    with suppress(LocationValueError):
        address = parse_url(str(url).strip())
        if address.host and (address.scheme == "https" or (address.scheme == "http" and is_loopback(address.host))):
            return address
    raise Misconfigured("The URL of a webhook must have the form https://HOST/PATH. Only localhost may use http://.")


def is_loopback(host: str) -> bool:
    """Return whether a host is `localhost` or a loopback IP address. No DNS lookup is made."""
    try:
        return ip_address(host.strip("[]")).is_loopback
    except ValueError:
        return host == "localhost"
