"""A TCP proxy in front of PostgreSQL. It reads no protocol, so that TLS works too.

For the torture it now and then loses an answer and cuts the connection: the server has done what it was asked, and the
client cannot know. For the benchmarks it counts and delays round trips.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import random
import socket
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any, cast

import sqlalchemy as sa

from ..harness.databases import Tables
from .faults import fork

ANSWERS_PER_CUT = 100
"""How many answers a connection passes on before one is lost, on average. A transaction takes three or four."""
POLL_SECONDS = 0.1

BUFFER_BYTES = 65536

Hook = Callable[[], float | None]
"""Returns the seconds for which to hold back a piece of data, or None to cut the connection instead."""
Hooks = Callable[[], tuple[Hook, Hook]]
"""Makes the hooks of a new connection: for requests, and for answers."""


@contextlib.contextmanager
def losing_answers(
    tables: Tables, seed: int, on_cut: Callable[[], object], has_begun: Callable[[], bool]
) -> Iterator[str]:
    """The URL of a proxy in front of a PostgreSQL server. SQLite, and a URL of several servers, get none."""
    if tables.folder or "," in str(sa.make_url(tables.url).query.get("port")):
        yield tables.workers_url
        return
    numbers, parent = itertools.count(), os.getpid()

    def hooks() -> tuple[Hook, Hook]:
        answers = random.Random(f"{seed}:{next(numbers)}").expovariate(1 / ANSWERS_PER_CUT)

        def on_answer() -> float | None:
            nonlocal answers
            if has_begun():
                answers -= 1
            if answers >= 0:
                return 0.0
            on_cut()
            return None

        return lambda: 0.0, on_answer

    with _listening(tables) as (listening, upstream, url):
        process = fork(lambda: asyncio.run(_serve(listening, upstream, hooks, lambda: os.getppid() == parent)))
    try:
        yield url
    finally:
        process.kill()
        process.join()


@dataclass
class Relay:
    """A proxy that loses nothing. A round trip begins whenever a client sends again after an answer."""

    url: str
    delay_seconds: float
    round_trips: int = 0

    def hooks(self) -> tuple[Hook, Hook]:
        is_answered = True

        def on_request() -> float:
            nonlocal is_answered
            if not is_answered:
                return 0.0
            is_answered = False
            self.round_trips += 1
            return self.delay_seconds

        def on_answer() -> float:
            nonlocal is_answered
            is_answered = True
            return 0.0

        return on_request, on_answer


@contextlib.contextmanager
def relaying(tables: Tables, delay_seconds: float = 0.0) -> Iterator[Relay]:
    """A proxy in a thread of this process."""
    has_ended = threading.Event()
    with _listening(tables) as (listening, upstream, url), ThreadPoolExecutor(1) as pool:
        relay = Relay(url, delay_seconds)
        serving = pool.submit(asyncio.run, _serve(listening, upstream, relay.hooks, lambda: not has_ended.is_set()))
        try:
            yield relay
        finally:
            has_ended.set()
        serving.result()


@contextlib.contextmanager
def _listening(tables: Tables) -> Iterator[tuple[socket.socket, tuple[str, int], str]]:
    """A socket for the proxy, the server's address, and the URL that leads through the proxy."""
    with tables.begin() as connection:
        driver: Any = connection.connection.driver_connection
        upstream = driver.info.host, driver.info.port
        password = driver.info.password or None  # A password file has no entry for the port of the proxy.
    with socket.create_server(("127.0.0.1", 0), backlog=128) as listening:
        listening.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        url = sa.make_url(tables.workers_url)
        # TLS checks the certificate against `host`; the connection goes to `hostaddr`.
        host = "localhost" if upstream[0].startswith("/") else upstream[0]
        query = {**url.query, "host": host, "hostaddr": "127.0.0.1", "port": str(listening.getsockname()[1])}
        url = sa.URL.create(url.drivername, url.username, url.password or password, database=url.database, query=query)
        yield listening, upstream, url.render_as_string(hide_password=False)


class _End(asyncio.BufferedProtocol):
    """One of the two sockets of a connection, which passes on what it reads to the other.

    Streams would need more CPU time, and take it from the workers that are measured.
    """

    transport: asyncio.Transport
    other: _End

    def __init__(self, hook: Hook) -> None:
        self._hook = hook
        self._buffer = memoryview(bytearray(BUFFER_BYTES))
        self._held = bytearray()
        self.lost = asyncio.Event()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        delay_seconds = self._hook()
        if delay_seconds is None:
            self.transport.close()
            return
        is_holding = bool(self._held)
        self._held += self._buffer[:nbytes]
        if is_holding:
            return
        if delay_seconds:
            asyncio.get_running_loop().call_later(delay_seconds, self._pass_on)
        else:
            self._pass_on()

    def _pass_on(self) -> None:
        if not self.other.transport.is_closing():
            self.other.transport.write(bytes(self._held))
        self._held.clear()

    def pause_writing(self) -> None:
        self.other.transport.pause_reading()

    def resume_writing(self) -> None:
        self.other.transport.resume_reading()

    def connection_lost(self, exc: Exception | None) -> None:
        self.lost.set()
        if self._held:
            self._pass_on()
        self.other.lost.set()


async def _serve(
    listening: socket.socket, upstream: tuple[str, int], hooks: Hooks, is_wanted: Callable[[], bool]
) -> None:
    """Pass on every connection to `upstream`, as long as the proxy is wanted."""
    connections: set[asyncio.Task[None]] = set()

    def accept() -> None:
        with contextlib.suppress(BlockingIOError, ConnectionError):
            connection = asyncio.create_task(_join(listening.accept()[0], upstream, hooks))
            connections.add(connection)
            connection.add_done_callback(connections.discard)

    listening.setblocking(False)
    asyncio.get_running_loop().add_reader(listening, accept)
    while is_wanted():
        await asyncio.sleep(POLL_SECONDS)
    asyncio.get_running_loop().remove_reader(listening)


async def _join(accepted: socket.socket, upstream: tuple[str, int], hooks: Hooks) -> None:
    """Connect a client to the server, until either closes its end."""
    loop = asyncio.get_running_loop()
    host, port = upstream
    client, server = map(_End, hooks())
    client.other = server
    server.other = client
    with contextlib.ExitStack() as stack, contextlib.suppress(OSError):
        stack.enter_context(accepted)
        # The server's end comes first, because only the client speaks without being asked.
        if host.startswith("/"):
            await loop.create_unix_connection(lambda: server, f"{host}/.s.PGSQL.{port}")
        else:
            await loop.create_connection(lambda: server, host, port)
        stack.pop_all()  # From here on, the client's transport closes its socket.
        with contextlib.closing(server.transport):
            await loop.connect_accepted_socket(lambda: client, accepted)
            with contextlib.closing(client.transport):
                await client.lost.wait()
