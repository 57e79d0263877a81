"""One HTTP POST to a URL that nobody has vetted: it reaches only public addresses, and can be aborted at any point."""

from __future__ import annotations

import http.client
import math
import os
import re
import socket
import ssl
import threading
import time
from collections.abc import Mapping
from contextlib import closing, suppress
from functools import lru_cache
from ipaddress import IPv4Address, ip_address, ip_network
from typing import Final, TypeAlias
from urllib.parse import unquote

import urllib3
from urllib3.connection import HTTPConnection, HTTPSConnection
from urllib3.util import Url, parse_url
from urllib3.util.ssl_ import create_urllib3_context

from recovery.remote.connections import RETRY_AFTER_SECONDS_MAX, retry_after_seconds

Response: TypeAlias = "http.client.HTTPResponse | urllib3.HTTPResponse"

BODY_BYTES_MAX: Final = 1_024
PORTS: Final = {"http": 80, "https": 443}
VISIBLE_ASCII: Final = re.compile(rb"[!-~]+")
DOUBLE_ESCAPE: Final = re.compile(r"%25(?=[0-9A-Fa-f]{2})")
GLOBAL_UNICAST: Final = ip_network("2000::/3")
NAT64: Final = ip_network("64:ff9b::/96")
NOT_PUBLIC: Final = (
    ip_network("168.63.129.16/32"),  # Azure's services for a virtual machine
    ip_network("192.0.0.0/24"),  # protocol assignments
    ip_network("192.88.99.0/24"),  # 6to4 relays
    ip_network("2001::/23"),  # protocol assignments, including Teredo
    ip_network("2002::/16"),  # 6to4
    ip_network("3fff::/20"),  # documentation
)
"""Networks that `is_global` accepts in at least one supported version of Python."""


class NoPublicAddress(Exception):
    """None of a host's addresses is public."""


def parsed_url(url: object) -> Url | None:
    """Return None for anything but an HTTP URL with a host that a resolver could look up.

    In the path and the query, what a URL cannot contain is escaped, and valid escapes stay as they are.
    """
    text = str(url).strip()
    try:
        parts = parse_url(text)
        host = (parts.host or "").encode("idna")
        # urllib3 would change the case of each escape, or escape them all again if one percent sign begins none.
        escaped = parse_url(text.replace("%", "%25"))
    except ValueError:
        return None
    if parts.scheme not in PORTS or parts.port == 0 or not VISIBLE_ASCII.fullmatch(host):
        return None
    path, query = (part and DOUBLE_ESCAPE.sub("%", part) for part in (escaped.path, escaped.query))
    return parts._replace(path=path, query=query)


def is_public(text: str) -> bool:
    """Return whether an IP address belongs to one host on the public internet."""
    address = ip_address(text)
    if address in NAT64:  # A network without IPv4 reaches every IPv4 host this way.
        address = IPv4Address(address.packed[-4:])
    if address.version == 6 and address not in GLOBAL_UNICAST:
        return False
    return address.is_global and not address.is_multicast and not any(address in each for each in NOT_PUBLIC)


class _FinalResponse(http.client.HTTPResponse):
    """Skips each interim response, such as 103 Early Hints. The base class skips only 100."""

    def _read_status(self) -> tuple[str, int, str]:
        version, status, reason = super()._read_status()  # type: ignore[misc]
        return version, 100 if 102 <= status < 200 else status, reason


class SinglePost:
    """One thread calls `send`, which writes the fields. Another may read them, and call `abort`."""

    has_connected = False
    """Whether the host, or the proxy if there is one, has accepted the connection."""
    status: int | None = None
    retry_after_seconds = 0.0
    body = b""
    """The start of the response's body."""

    def __init__(self, url: Url, proxy: Url | None, timeout_seconds: float, *, allow_private: bool) -> None:
        self._url = url
        self._proxy = proxy
        self._allows_private = allow_private or proxy is not None
        self._timeout_seconds = timeout_seconds
        self._ends_at = time.monotonic() + timeout_seconds
        self._lock = threading.Lock()
        self._is_aborted = False
        self._handle: socket.socket | None = None
        """A duplicate of the socket, because TLS takes over the original. Guarded by `_lock`, like `_is_aborted`."""

    def send(self, data: bytes, headers: dict[str, str]) -> None:
        """Send the request, and read the start of the response. An error's message may quote either of them."""
        host, port = _host_and_port(self._proxy or self._url)
        connection = HTTPConnection(host, port, timeout=self._timeout_seconds)
        if self._url.scheme == "https":
            context = _tls_context(os.environ.get("SSL_CERT_FILE"), os.environ.get("SSL_CERT_DIR"))
            connection = HTTPSConnection(host, port, timeout=self._timeout_seconds, ssl_context=context)
            connection.assert_hostname = None  # The default, which urllib3 1.26 sets only in a pool.
        connection._new_conn = self._connect  # type: ignore[method-assign]
        connection.response_class = _FinalResponse
        target = self._url.request_uri
        if self._proxy is not None:
            login = urllib3.make_headers(proxy_basic_auth=credentials_of(self._proxy))
            if self._url.scheme == "https":
                connection.set_tunnel(*_host_and_port(self._url), headers=login)
            else:
                target = f"http://{self._url.netloc}{target}"
                headers = merged_headers(headers, login)
        with closing(connection):
            connection.connect()
            if not self.has_connected:  # Send nothing if a later urllib3 has connected without the check.
                raise NotImplementedError
            with suppress(ConnectionError, ssl.SSLEOFError):  # A server may answer and close without reading the body.
                connection.request("POST", target, data, headers)
            # urllib3's own method logs the URL's path if a header is malformed, and its pools log every path.
            with http.client.HTTPConnection.getresponse(connection) as response:
                self._note_status(response)
                while part := response.read1(BODY_BYTES_MAX - len(self.body)):
                    self.body += part
                    if len(self.body) == BODY_BYTES_MAX:
                        break

    def abort(self) -> None:
        """Shut the connection, or keep it from being used if it is not yet made. Always call this in the end."""
        with self._lock:
            self._is_aborted = True
            if self._handle is not None:
                with closing(self._handle), suppress(OSError):
                    self._handle.shutdown(socket.SHUT_RDWR)

    def _note_status(self, response: Response) -> None:
        self.retry_after_seconds = retry_after_seconds(response) or _fractional_retry_after(response)
        self.status = response.status

    def _connect(self) -> socket.socket:
        """Resolve the host once, and connect to the first of its allowed addresses that answers."""
        targets = socket.getaddrinfo(*_host_and_port(self._proxy or self._url), type=socket.SOCK_STREAM)
        targets = [target for target in targets if self._allows_private or is_public(str(target[4][0]))]
        failure: Exception = NoPublicAddress()
        for index, (family, kind, protocol, _, address) in enumerate(targets):
            # A silent address must leave time for the others.
            seconds = (self._ends_at - time.monotonic()) / (len(targets) - index)
            if seconds <= 0 or self._is_aborted:
                raise TimeoutError
            try:
                with socket.socket(family, kind, protocol) as handle:
                    handle.settimeout(seconds)
                    handle.connect(address)
                    handle.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    handle.settimeout(self._timeout_seconds)
                    return self._share(handle)
            except OSError as error:
                failure = error
        raise failure

    def _share(self, connected: socket.socket) -> socket.socket:
        with self._lock:
            if self._is_aborted:
                raise TimeoutError
            self._handle = connected.dup()
            self.has_connected = True
            return connected.dup()


def credentials_of(url: Url) -> str | None:
    """Return a URL's login for Basic authentication, which needs the colon even without a password."""
    user, _, password = (url.auth or "").partition(":")
    return unquote(f"{user}:{password}", "latin-1") if url.auth else None


def merged_headers(*layers: Mapping[str, str]) -> dict[str, str]:
    """Merge headers. Of names that differ only in case, the last one is kept, as it is spelled."""
    return dict({name.lower(): (name, value) for layer in layers for name, value in layer.items()}.values())


def _fractional_retry_after(response: Response) -> float:
    """Round up a Retry-After such as 1.5, which is not standard. Return 0 for any other."""
    text = response.headers.get("Retry-After", "").strip()
    return min(math.ceil(float(text)), RETRY_AFTER_SECONDS_MAX) if re.fullmatch(r"[0-9]{1,9}\.[0-9]+", text) else 0.0


def _host_and_port(url: Url) -> tuple[str, int]:
    return str(url.host).strip("[]"), url.port or PORTS[str(url.scheme)]


@lru_cache(maxsize=1)
def _tls_context(*_certificate_paths: str | None) -> ssl.SSLContext:
    """Return a context that checks certificates. It is cached, because loading the authorities is slow."""
    context = create_urllib3_context()
    context.load_default_certs()
    return context
