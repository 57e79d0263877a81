"""A TCP proxy that breaks a connection to PostgreSQL at a chosen message."""

from __future__ import annotations

import contextlib
import select
import socket
import threading

import sqlalchemy as sa

LOCK_TIMEOUT = b"\0C55P03\0"
"""These bytes identify a lock timeout in the server's error message."""
READY_AFTER_ERROR = b"Z\0\0\0\5E"
"""The server sends this ReadyForQuery message after an error in a transaction."""


class Proxy:
    """Passes everything on between clients and the server of a URL."""

    def __init__(self, url: str) -> None:
        self._url = sa.make_url(url)
        self._listening = socket.create_server(("127.0.0.1", 0))
        self._left: int | None = None
        self._is_answered = self._is_silent = False
        self.breaks_after_lock_timeout = False
        threading.Thread(target=self._accept, daemon=True).start()

    @property
    def url(self) -> str:
        """The URL that leads through the proxy."""
        url = self._url.set(host="127.0.0.1", port=self._listening.getsockname()[1])
        return url.update_query_dict({"sslmode": "disable"}).render_as_string(hide_password=False)

    def break_at(self, message: int, *, is_answered: bool, is_silent: bool = False) -> None:
        """Break the connection at a client's message, counted from 0 from now on.

        A message is all that a client sends before it gets an answer, in however many pieces that arrives.
        With `is_answered`, the server has received it and its answer is lost. With `is_silent`, all connections stay
        open from then on, also new ones, but nobody answers.
        """
        self._left, self._is_answered, self._is_silent = message, is_answered, is_silent

    @property
    def has_broken(self) -> bool:
        """Whether the chosen message has come."""
        return self._left is None

    def close(self) -> None:
        """Accept no more connections."""
        self._listening.close()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):  # It was closed.
            while True:
                client, _ = self._listening.accept()
                threading.Thread(target=self._pass_on, args=(client,), daemon=True).start()

    def _pass_on(self, client: socket.socket) -> None:
        loses_answer, awaits_answer = False, False
        with client, socket.create_connection((self._url.host, self._url.port)) as server, contextlib.suppress(OSError):
            while True:
                (source, *_), _, _ = select.select([client, server], [], [])
                data = source.recv(2**20)
                if not data:
                    return
                if self._is_silent and self.has_broken:
                    continue
                if source is server:
                    if loses_answer:
                        return
                    if self.breaks_after_lock_timeout and LOCK_TIMEOUT in data:
                        client.sendall(data.removesuffix(READY_AFTER_ERROR))
                        return
                    awaits_answer = False
                    client.sendall(data)
                elif awaits_answer or not self._breaks_now():
                    awaits_answer = True
                    server.sendall(data)
                elif self._is_answered:
                    # The client may send more before the server answers, as HTTP's body comes after its headers.
                    server.sendall(data)
                    loses_answer = True
                elif not self._is_silent:
                    return

    def _breaks_now(self) -> bool:
        if self._left:
            self._left -= 1
            return False
        breaks = self._left == 0
        self._left = None
        return breaks
