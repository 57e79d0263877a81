"""Wakes those who wait: one thread and one listening connection for each database of a process.

When a topic changes, the thread looks once for everybody who watches it, and wakes those for whom there is something.
They all still poll slowly, so nothing here is needed for a correct result, and no error is raised.
"""

from __future__ import annotations

import logging
import math
import select
import socket
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from typing import Final, NamedTuple

import sqlalchemy as sa

from recovery.model.traces import untraced
from recovery.storage.backends import backend_of
from recovery.storage.backends.base import Changes, Listener
from recovery.storage.forks import abandon, call_after_fork, notice_fork

LINGER_SECONDS: Final = 2.0
"""How long the connection stays open after the last watch, for the next one."""
RETRY_SECONDS: Final = 1.0
POOLER_LOOK_SECONDS: Final = 0.25
HEAD_START_SECONDS: Final = 0.02
"""How long a worker that a notice has woken may claim before the thread looks, too."""
REST_FACTOR: Final = 10
REST_SECONDS_MAX: Final = 0.1
COMPETITORS_MAX: Final = 2

logger = logging.getLogger("recovery")


class Outlook(NamedTuple):
    """For how long something has been ready (None if nothing is), and how long it is until the next thing will be."""

    ready_seconds: float | None
    next_seconds: float | None = None


Look = Callable[[Collection[str]], Mapping[str, Outlook]]


@dataclass(frozen=True, slots=True, eq=False)
class Watch:
    """Asks for a call of `wake` when `look` finds something ready for `key`.

    An `is_eager` watch is woken by every notice of its topic, without a look. Of the watches of a topic that compete
    for the same rows, only a few are woken at a time.
    """

    topic: str
    look: Look
    key: str
    wake: Callable[[], object]
    is_eager: bool = False
    competes: bool = False


@dataclass(slots=True)
class _Topic:
    watches: dict[Watch, None] = field(default_factory=dict)
    look_at: float = 0.0
    rest_until: float = 0.0


class _Watcher:
    """The thread of one database. `_lock` guards the topics."""

    def __init__(self, engine: sa.Engine) -> None:
        self.topics: dict[str, _Topic] = {}
        self.linger_until = math.inf
        self.thread = threading.Thread(target=self._run, name="recovery-watch", daemon=True)
        self._engine = engine
        self._connection = ExitStack()
        self._listener: Listener | None = None
        self._connect_at = 0.0
        self._interrupted, self._interrupt = socket.socketpair()
        self._interrupt.setblocking(False)

    def add(self, watches: Sequence[Watch]) -> None:
        for watch in watches:
            topic = self.topics.setdefault(watch.topic, _Topic())
            topic.watches[watch] = None
            topic.look_at = 0.0  # It may have changed since the caller looked.
        self.linger_until = math.inf
        self.interrupt()

    def remove(self, watches: Sequence[Watch]) -> None:
        for watch in watches:
            topic = self.topics[watch.topic]
            del topic.watches[watch]
            if not topic.watches:
                del self.topics[watch.topic]
            elif watch.competes:
                topic.look_at = 0.0  # There may be more for the next in line.
        if not self.topics:
            self.linger_until = time.monotonic() + LINGER_SECONDS
        self.interrupt()

    def interrupt(self) -> None:
        with suppress(OSError):  # It has enough to read already, or has ended.
            self._interrupt.send(b".")

    @untraced()
    def _run(self) -> None:
        with self._interrupted, self._interrupt, suppress(Exception), self._connection:
            while (names := self._watched()) is not None:
                changes = self._read(names)
                if changes.certain or changes.possible:
                    self._schedule(changes)
                self._sleep(min(changes.read_at, self._look_if_due(), self.linger_until))

    def _watched(self) -> list[str] | None:
        """Return the names of the topics, or None if this thread is to end."""
        with _lock:
            if time.monotonic() < self.linger_until:
                return list(self.topics)
            del _watchers[self._engine.url]
            return None

    def _read(self, names: Sequence[str]) -> Changes:
        try:
            if time.monotonic() >= self._connect_at:
                self._connect()
            if self._listener is not None:
                return self._listener.read(names)
        except Exception as error:  # noqa: BLE001 - those who wait report an outage
            logger.debug("The listening connection has failed: %s", type(error).__name__)
            self._listener, self._connect_at = None, time.monotonic() + RETRY_SECONDS
            with suppress(Exception):
                self._connection.close()
        return Changes((), names, time.monotonic() + POOLER_LOOK_SECONDS)

    def _connect(self) -> None:
        pool = self._engine.pool.recreate()  # The engine's own pool may have no connection to spare.
        self._connection.callback(pool.dispose)
        pooled = pool.connect()
        self._connection.callback(pooled.invalidate)
        self._listener, self._connect_at = backend_of(self._engine).listener(pooled), math.inf
        if self._listener is None:
            self._connection.close()

    def _schedule(self, changes: Changes) -> None:
        eager: list[Watch] = []
        with _lock:
            for name in self.topics.keys() & {*changes.certain, *changes.possible}:
                topic = self.topics[name]
                if name in changes.certain and all(watch.is_eager for watch in topic.watches):
                    eager += topic.watches
                    topic.look_at = min(topic.look_at, time.monotonic() + HEAD_START_SECONDS)
                else:
                    topic.look_at = 0.0
        _wake(eager)

    def _look_if_due(self) -> float:
        """Look at the topics whose time has come. Return when to call this again."""
        now, again_at = time.monotonic(), math.inf
        watches: dict[Look, list[Watch]] = defaultdict(list)
        with _lock:
            for topic in self.topics.values():
                look_at = max(topic.look_at, topic.rest_until)
                again_at = min(again_at, look_at)
                if look_at <= now:
                    topic.look_at = math.inf
                    for watch in topic.watches:
                        watches[watch.look].append(watch)
        for look, group in watches.items():
            self._look(look, group)
        return again_at

    def _look(self, look: Look, watches: Sequence[Watch]) -> None:
        keys, began = {watch.key for watch in watches}, time.thread_time()
        try:
            outlooks = look(keys)
        except Exception as error:  # noqa: BLE001 - those who wait report an outage
            logger.debug("Polling for tasks has failed: %s", type(error).__name__)
            outlooks = dict.fromkeys(keys, Outlook(None, RETRY_SECONDS))
        now, cpu_seconds = time.monotonic(), time.thread_time() - began
        with _lock:
            for watch in watches:
                if topic := self.topics.get(watch.topic):
                    ready_seconds, next_seconds = outlooks[watch.key]
                    if next_seconds is not None:
                        topic.look_at = min(topic.look_at, now + next_seconds)
                    # Look less often if that is expensive, or if the workers are behind anyway.
                    behind_seconds = (ready_seconds or 0.0) if watch.is_eager and not watch.competes else 0.0
                    rest_seconds = max(cpu_seconds * REST_FACTOR, behind_seconds / REST_FACTOR)
                    topic.rest_until = now + min(rest_seconds, REST_SECONDS_MAX)
        _wake([watch for watch in watches if outlooks[watch.key].ready_seconds is not None])

    def _sleep(self, until: float) -> None:
        sockets = select.poll()
        sockets.register(self._interrupted, select.POLLIN)
        if self._listener is not None and self._listener.socket is not None:
            sockets.register(self._listener.socket, select.POLLIN)
        if self._interrupted.fileno() in dict(sockets.poll(max(0.0, until - time.monotonic()) * 1000)):
            self._interrupted.recv(4096)


def _wake(watches: Sequence[Watch]) -> None:
    competitors: dict[str, int] = defaultdict(int)
    for watch in watches:
        competitors[watch.key] += watch.competes
        if not watch.competes or competitors[watch.key] <= COMPETITORS_MAX:
            with suppress(Exception):  # Its event loop may have closed.
                watch.wake()


_lock = threading.RLock()
_watchers: dict[sa.URL, _Watcher] = {}


@contextmanager
def watching(engine: sa.Engine, watches: Sequence[Watch]) -> Iterator[None]:
    """Keep watches while the block runs. Entering and leaving it never wait for the database."""
    notice_fork()
    with _lock:
        watcher = _watchers.get(engine.url)
        if watcher is None or not watcher.thread.is_alive():
            watcher = _watchers[engine.url] = _Watcher(engine)
            watcher.thread.start()
        watcher.add(watches)
    try:
        yield
    finally:
        with _lock:
            watcher.remove(watches)


def close_if_unused(engine: sa.Engine) -> None:
    """Close the listening connection of a database now, unless something in this process still watches it."""
    notice_fork()
    with _lock:
        watcher = _watchers.get(engine.url)
        if watcher is None or watcher.topics:
            return
        watcher.linger_until = 0.0
        watcher.interrupt()
    watcher.thread.join(LINGER_SECONDS)


def _reset() -> None:
    """In a forked child, the threads and their watches belong to the parent."""
    global _lock
    _lock = threading.RLock()
    abandon(list(_watchers.values()))
    _watchers.clear()


call_after_fork(_reset)
