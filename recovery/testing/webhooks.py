"""A test double for the endpoints that `post_webhook` and `post_webhook_async` post to (clause 14.26)."""

from __future__ import annotations

import json
import socket
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import Any
from unittest.mock import patch

import urllib3

from recovery.errors import Misconfigured
from recovery.integrations import outgoing_webhooks
from recovery.remote.single_post import BODY_BYTES_MAX, NoPublicAddress, SinglePost, is_public, parsed_url


@dataclass(frozen=True, slots=True)
class WebhookRequest:
    """A request that `fake_webhooks` has recorded.

    - `url`: where it would have been sent.
    - `headers`: its headers, with the real signature. You can look up a name in any case.
    - `body`: the bytes that were signed.
    """

    url: str
    headers: Mapping[str, str]
    body: bytes

    def json(self) -> Any:
        """Return the body, parsed as JSON."""
        return json.loads(self.body)


@dataclass(slots=True)
class _Answer:
    status: int | None
    body: bytes = b""
    headers: Mapping[str, str] | None = None
    url: str | None = None
    times_left: int | None = None


class FakeWebhooks:
    """The endpoints of `fake_webhooks`. `requests` lists each `WebhookRequest`, oldest first."""

    def __init__(self) -> None:
        self.requests: list[WebhookRequest] = []
        self._answers: list[_Answer] = []
        self._lock = threading.Lock()

    def answer(
        self,
        status: int | None,
        *,
        body: str | bytes = b"",
        headers: Mapping[str, str] | None = None,
        url: str | None = None,
        times: int | None = 1,
    ) -> None:
        """Answer the next `times` requests like this, or all of them if `times` is None.

        A `status` of None is a timeout, without the wait. With `url`, only requests to that URL get the answer. Answers
        are used in the order in which you add them, and a request that finds none gets 204.
        """
        if status is not None and not (isinstance(status, int) and 200 <= status <= 599):
            raise Misconfigured("status must be an int from 200 to 599, or None for a timeout.")
        if times is not None and not (isinstance(times, int) and times >= 1):
            raise Misconfigured("times must be an int of at least 1, or None for every request.")
        if not isinstance(body, str | bytes):
            raise Misconfigured("body must be text or bytes. For JSON, use json.dumps().")
        data = body.encode() if isinstance(body, str) else body
        header_texts = {name: str(value) for name, value in (headers or {}).items()}
        recorded_url = None if url is None else str(parsed_url(outgoing_webhooks.check_webhook_url(url)))
        with self._lock:
            self._answers.append(_Answer(status, data, header_texts, recorded_url, times))

    def _receive(self, request: WebhookRequest) -> _Answer:
        with self._lock:
            self.requests.append(request)
            for answer in self._answers:
                if answer.url in (None, request.url) and answer.times_left != 0:
                    if answer.times_left is not None:
                        answer.times_left -= 1
                    return answer
        return _Answer(204)


@contextmanager
def fake_webhooks() -> Iterator[FakeWebhooks]:
    """Record the requests of `post_webhook` and `post_webhook_async` in all threads of this process, and send none.

    Arguments are checked, and requests are signed, as usual. No name is looked up: each counts as public, except
    `localhost`. A private IP address is refused as usual.
    """
    endpoints = FakeWebhooks()
    with patch.object(outgoing_webhooks, "SinglePost", partial(_FakePost, endpoints)):
        yield endpoints


class _FakePost(SinglePost):
    def __init__(self, endpoints: FakeWebhooks, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._endpoints = endpoints

    def send(self, data: bytes, headers: dict[str, str]) -> None:
        if not (self._allows_private or _looks_public(str(self._url.host))):
            raise NoPublicAddress
        self.has_connected = True
        case_insensitive_headers = urllib3.HTTPResponse(headers=headers).headers
        answer = self._endpoints._receive(WebhookRequest(str(self._url), case_insensitive_headers, data))
        if answer.status is None:
            raise TimeoutError
        self._note_status(urllib3.HTTPResponse(status=answer.status, headers=answer.headers))
        self.body = answer.body[:BODY_BYTES_MAX]


def _looks_public(host: str) -> bool:
    """Return whether a host is public, as far as that can be told without a resolver."""
    if host.startswith("["):
        return is_public(host.strip("[]"))
    with suppress(OSError):  # Like the resolver, this accepts short forms such as 127.1.
        return is_public(socket.inet_ntoa(socket.inet_aton(host)))
    return host.rstrip(".").rpartition(".")[2] != "localhost"
