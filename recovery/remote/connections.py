"""Pooled HTTP connections to the service, either direct or through the proxy that is set in the environment."""

from __future__ import annotations

import re
import socket
from contextlib import suppress
from http.client import HTTPResponse
from ipaddress import ip_address
from typing import Any, Final
from urllib.parse import unquote
from urllib.request import getproxies_environment, proxy_bypass_environment  # type: ignore[attr-defined]

import urllib3
from urllib3.exceptions import InvalidHeader, LocationValueError
from urllib3.util import Url, parse_url

from recovery import system
from recovery.errors import Misconfigured
from recovery.storage.forks import abandon, notice_fork, reset_after_fork

IDLE_CONNECTIONS_MAX: Final = 256
RETRY_AFTER_SECONDS_MAX: Final = 21_600.0
SOCKET_OPTIONS: Final = [
    (socket.IPPROTO_TCP, socket.TCP_NODELAY, 1),
    # Routers silently drop connections that are idle for a few minutes.
    (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1),
    *(
        (socket.IPPROTO_TCP, getattr(socket, name), 45)
        for name in ("TCP_KEEPIDLE", "TCP_KEEPALIVE")
        if system.has_tcp_option(name)
    ),
]


class Connections:
    """A pool of keep-alive connections to one base URL.

    It is thread-safe, and can be used after a fork. It never retries a request or follows a redirect.
    """

    def __init__(self, base_url: str) -> None:
        self._base_url = base_url
        try:
            self._proxy = _proxy_for(parse_url(base_url))
        except LocationValueError:
            raise Misconfigured(
                "The URL of the service or of the proxy cannot be parsed. Use the form http://HOST:PORT"
            ) from None
        self.name = base_url if self._proxy is None else f"{base_url} (through the proxy {self._proxy.netloc})"
        self._pools = self._new_pools()
        reset_after_fork(self)

    def _new_pools(self) -> urllib3.PoolManager:
        options: dict[str, Any] = {"maxsize": IDLE_CONNECTIONS_MAX, "socket_options": SOCKET_OPTIONS, "retries": False}
        if self._proxy is None:
            return urllib3.PoolManager(**options)
        login = urllib3.make_headers(proxy_basic_auth=unquote(self._proxy.auth or ""))
        return urllib3.ProxyManager(f"{self._proxy.scheme}://{self._proxy.netloc}", proxy_headers=login, **options)

    def request(
        self,
        method: str,
        path: str,
        data: bytes | None,
        headers: dict[str, str],
        answer_seconds: float,
        *,
        reads: bool = True,
    ) -> urllib3.BaseHTTPResponse:
        """Send a request, and return the response. Raises urllib3's errors.

        With `reads=False`, only the status and the headers are read, and not the body.
        """
        notice_fork()
        url = self._base_url + path
        return self._pools.urlopen(
            method, url, redirect=False, body=data, headers=headers, timeout=answer_seconds, preload_content=reads
        )

    def close(self) -> None:
        """Close idle connections now, and the others when their requests end."""
        notice_fork()
        self._pools.connection_from_url(self._base_url).close()

    def reset(self) -> None:
        """Replace the connection pools in a forked child, without closing the connections of the parent process."""
        abandon(self._pools)  # Closing a pool takes a lock that another thread may have held at the fork.
        self._pools = self._new_pools()


def retry_after_seconds(response: urllib3.BaseHTTPResponse | HTTPResponse) -> float:
    """Return the seconds in a response's Retry-After header, capped at 6 hours, or 0 if it is missing or invalid."""
    try:
        seconds = urllib3.Retry().parse_retry_after(response.headers.get("Retry-After", "0"))
        return float(min(seconds, RETRY_AFTER_SECONDS_MAX))
    except (InvalidHeader, ValueError, OverflowError):
        return 0.0


def _proxy_for(service: Url) -> Url | None:
    """Return the proxy to use for a service's URL, or None to connect directly.

    A service on this machine is never reached through a proxy, so that the token does not leave the machine.
    """
    # On macOS, a forked process must not ask the system for its proxies.
    proxies = getproxies_environment()
    address = proxies.get(str(service.scheme), "").strip()
    if not address or proxy_bypass_environment(service.netloc, proxies) or _is_local(str(service.host).strip("[]")):
        return None
    proxy = parse_url(address if "://" in address else f"http://{address}")
    if proxy.scheme not in ("http", "https") or not proxy.host:
        raise Misconfigured(f"{service.scheme}_proxy must be an HTTP proxy. To bypass it, add the service to no_proxy.")
    return proxy


def _is_local(host: str) -> bool:
    """Return whether a host name or an IP address refers to this machine."""
    if host.rstrip(".").rpartition(".")[2] == "localhost":
        return True
    try:
        targets = socket.getaddrinfo(host, 1, type=socket.SOCK_DGRAM)
    except (OSError, UnicodeError):  # In corporate networks, often only the proxy can resolve external names.
        return False
    for family, kind, _, _, target in targets:
        address = ip_address(str(target[0]).removeprefix("::ffff:"))
        if address.is_loopback or address.is_unspecified:
            return True
        with suppress(OSError), socket.socket(family, kind) as probe:
            probe.connect(target)  # Connecting a UDP socket sends nothing. It only selects the source address.
            if probe.getsockname()[0] == target[0]:
                return True
    return False


def tunnel_status(error: BaseException) -> int | None:
    """Return the HTTP status with which a proxy refused to open an HTTPS tunnel, or None for any other error."""
    match = re.search(r"Tunnel connection failed: (\d{3})", str(error))  # Python reports the status only as text.
    return None if match is None else int(match[1])
