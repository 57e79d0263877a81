"""Requests to `recovery serve`, and what its answers mean as errors of the contract."""

from __future__ import annotations

import http.client
import json
import random
import re
import ssl
import time
import urllib.error
import urllib.request
from typing import Any, Final
from urllib.parse import quote

import sqlalchemy as sa

from recovery import errors
from recovery.model.messages import Claim
from recovery.remote.protocol import PROTOCOL, PROTOCOL_HEADER
from recovery.storage.backends import BUSY_SECONDS
from recovery.storage.settings import service_token

ANSWER_SECONDS: Final = 30.0
"""How long an answer may take."""
PAUSE_SECONDS: Final = (0.1, 0.5)
"""How long to wait before a request is sent again."""
LOST: Final = "The answer of the service was lost. The change is either stored or not: look before you call again."
REPEAT: Final = "The answer of the service was lost. Do the same again, with the same id or claim. It is stored once."
REFUSED_STATUSES: Final = (400, 401, 403, 404, 409, 413, 422)
"""What the service answers if it has understood the request."""


class Refused(Exception):
    """The service has refused a request, and says why."""

    def __init__(self, status: int, problem: dict[str, Any]) -> None:
        super().__init__()
        self.status, self.problem = status, problem


class Client:
    """Sends requests with a token: that in RECOVERY_TOKEN, or the password of the URL."""

    def __init__(self, url: sa.URL) -> None:
        token = str(url.password or service_token() or "").strip()
        if not re.fullmatch("[!-~]+", token) or url.host is None:
            raise errors.Misconfigured(
                "A service needs a token. Set RECOVERY_TOKEN to what `recovery token create` prints."
            )
        self.url = url.set(username="", password=token)
        place = sa.URL.create(url.drivername, host=url.host, port=url.port, database=url.database)
        self._base_url = place.render_as_string().rstrip("/").removesuffix("/v1")
        self.bytes_max = 0
        """How much a request may have, if that is known."""
        self._headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
        self._headers[PROTOCOL_HEADER] = str(PROTOCOL)
        # On macOS, a forked process must not ask the system for its proxies.
        proxies = urllib.request.ProxyHandler(urllib.request.getproxies_environment())
        self._opener = urllib.request.build_opener(proxies, _NoRedirects)

    def call(
        self,
        method: str,
        path: str,
        body: Any = None,
        *,
        task_id: str = "",
        claim: Claim | None = None,
        repeatable: bool = False,
        wait_seconds: float = 0.0,
    ) -> Any:
        """Send a request, and return the answer. Raises an error of the contract, about a task or a claim.

        If the answer was lost, a `repeatable` request is sent again. The service may wait for `wait_seconds`.
        """
        data = None if body is None else json.dumps(body, ensure_ascii=False).encode()
        if data is not None and 0 < self.bytes_max < len(data):
            raise errors.InvalidEnvelope(
                f"This has {len(data)} bytes as JSON, and the service takes {self.bytes_max} at once. Send less.",
                limit=self.bytes_max,
            )
        unknown: errors.CommitUnknown | None = None
        give_up_at = 0.0
        while True:
            try:
                return self._once(method, path, data, ANSWER_SECONDS + wait_seconds)
            except Refused as refusal:
                raise _error(refusal, task_id, claim) from None
            except errors.CommitUnknown as error:
                if not repeatable:
                    raise
                if unknown is None:
                    unknown, give_up_at = errors.CommitUnknown(REPEAT), time.monotonic() + BUSY_SECONDS
                elif time.monotonic() > give_up_at:
                    raise unknown from error
            except (errors.Busy, errors.Unavailable) as error:
                if unknown is None:
                    raise
                if time.monotonic() > give_up_at:
                    raise unknown from error
            time.sleep(random.uniform(*PAUSE_SECONDS))

    def _once(self, method: str, path: str, data: bytes | None, timeout: float) -> Any:
        request = urllib.request.Request(f"{self._base_url}/v1{path}", data, self._headers, method=method)
        try:
            with self._opener.open(request, timeout=timeout) as answer:
                text = answer.read()
            return json.loads(text) if text else None
        except urllib.error.HTTPError as error:
            with error:
                raise self._refusal(method, error) from None
        except urllib.error.URLError as error:  # The request was not sent.
            if isinstance(error.reason, ssl.SSLCertVerificationError):
                raise errors.Misconfigured(
                    "The certificate of the service is not trusted. SSL_CERT_FILE names a file with its authority."
                ) from error
            raise self._unreachable(getattr(error.reason, "strerror", None)) from error
        except (OSError, http.client.HTTPException, ValueError) as error:
            raise self._lost(method) from error

    def _unreachable(self, reason: str | None = None) -> errors.Unavailable:
        why = f" ({reason})" if reason else ""
        return errors.Unavailable(f"{self._base_url} does not answer{why}. Nothing was changed. Call again later.")

    def _lost(self, method: str) -> errors.RecoveryError:
        return self._unreachable() if method == "GET" else errors.CommitUnknown(LOST)

    def _refusal(self, method: str, answer: urllib.error.HTTPError) -> Exception:
        """Return the error for an answer that is no success."""
        try:
            problem = json.loads(answer.read())
            kind = getattr(errors, str(problem.get("error")), None)
            if kind in (
                errors.Busy,
                errors.Unavailable,
                errors.ReadOnly,
                errors.SchemaMismatch,
                errors.StatementFailed,
                errors.Misconfigured,
            ):
                failure: errors.RecoveryError = kind(problem["detail"])
                return failure
            if answer.code in REFUSED_STATUSES and "detail" in problem:
                return Refused(answer.code, problem)
        except (ValueError, AttributeError, KeyError, OSError, http.client.HTTPException):
            pass  # It is not from our service, but perhaps from a proxy before it.
        if answer.code == 413:
            return errors.InvalidEnvelope(
                "A proxy refuses a request of this size. Raise its limit (client_max_body_size)."
            )
        if answer.code in (500, 502, 503, 504):
            return self._lost(method)
        if answer.code in (408, 429) or self.bytes_max:  # The service was at this URL before.
            return self._unreachable()
        if location := answer.headers.get("Location"):
            return errors.Misconfigured(f"The service is at another address. Use {location.partition('/v1/')[0]}")
        return errors.Misconfigured(f"No service of recovery is at this URL: it answers with status {answer.code}.")


class _NoRedirects(urllib.request.HTTPRedirectHandler):
    """Never send the token to another address."""

    def redirect_request(self, *_: Any) -> None:
        return None


def _error(refusal: Refused, task_id: str, claim: Claim | None) -> errors.RecoveryError:
    """Return the error of the contract."""
    problem = refusal.problem
    sentence = str(problem.get("detail"))
    if problem.get("error") == "Fenced" and claim is not None:
        return errors.Fenced(claim.task_id, claim.fence, "the task has ended, or another worker may have it")
    if problem.get("error") == "PayloadCollision":
        return errors.PayloadCollision(problem["identity"])
    if problem.get("error") == "WrongState":
        return errors.WrongState(sentence)
    by_status: dict[int, errors.RecoveryError] = {
        400: errors.Misconfigured(sentence),
        401: errors.Misconfigured(sentence),
        403: errors.Unauthorized(sentence),
        404: errors.NotFound(task_id, problem.get("matches", ())),
    }
    refused = errors.InvalidEnvelope(sentence, field=problem.get("field", ""), limit=problem.get("limit"))
    return by_status.get(refusal.status, refused)


def in_path(name: str) -> str:
    """Return a name as a part of a path."""
    return quote(name, safe="")
