"""Wakes those who wait: one thread and one listening connection for each database of a process.

When a topic changes, the thread looks once for everybody who watches it, and wakes those for whom there is something.
In a fleet of workers, most of these threads wait a moment first: see `WakeDelay`.
Those who wait still poll slowly, so nothing here is needed for a correct result, and no error is raised.
"""

from __future__ import annotations

import logging
import math
import random
import select
import socket
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, nullcontext, suppress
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
RIVAL_SECONDS: Final = 0.014
"""What each rival adds to the longest delay. However many workers are idle, one of them looks after about this time."""
DELAY_SECONDS_MAX: Final = 1.0

logger = logging.getLogger("recovery")


class Outlook(NamedTuple):
    """For how long something has been ready (None if nothing is), and how long it is until the next thing will be."""

    ready_seconds: float | None
    next_seconds: float | None = None


Look = Callable[[Collection[str], sa.Connection | None], Mapping[str, Outlook]]
"""Looks up some keys: on the listening connection if it is given, and otherwise in a transaction of its own."""


class WakeDelay:
    """How long a worker leaves new tasks to its rivals, the other workers of the same queues.

    Every notice reaches all of them, and only one gets the task. So a worker that has just had a task is woken at once,
    and each look without a task in between doubles its delay. It has no lock: a race costs one more look or one delay.
    """

    def __init__(self) -> None:
        self.rivals = 0
        self.interrupt: Callable[[], None] | None = None
        """Ends the wait of the watcher, while there is one."""
        self._seconds = 0.0
        self._has_worked = False

    def reset(self) -> None:
        """Call this when the worker has claimed or ended a task."""
        self._seconds = 0.0
        self._has_worked = True
        if (interrupt := self.interrupt) is not None:
            interrupt()

    def count_look(self) -> None:
        """Double the delay, unless the worker has had a task since the last look."""
        if not self._has_worked:
            self._seconds = min(2 * self._seconds or RIVAL_SECONDS, self.rivals * RIVAL_SECONDS, DELAY_SECONDS_MAX)
        self._has_worked = False

    def longest_seconds(self) -> float:
        """Return the upper bound of the next delay."""
        return self._seconds


@dataclass(frozen=True, slots=True, eq=False)
class Watch:
    """Asks for a call of `wake` when `look` finds something ready for `key`.

    An `is_eager` watch is woken by every notice of its topic, without a look. Of the watches of a topic that compete
    for the same rows, only a few are woken at a time.
    """

    engine: sa.Engine
    topic: str
    look: Look
    key: str
    wake: Callable[[], object]
    is_eager: bool = False
    competes: bool = False
    delay: WakeDelay | None = None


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
                self._schedule(changes)
                if self._look_at() <= time.monotonic() and self._wait_for_rivals():
                    changes = self._read(names)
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
            self._listener = None
            self._connect_at = time.monotonic() + RETRY_SECONDS
            with suppress(Exception):
                self._connection.close()
        return Changes((), names, time.monotonic() + POOLER_LOOK_SECONDS)

    def _connect(self) -> None:
        pool = self._engine.pool.recreate()  # The engine's own pool may have no connection to spare.
        self._connection.callback(pool.dispose)
        connection = sa.Connection(self._engine, pool.connect())
        self._connection.callback(connection.invalidate)
        self._listener = backend_of(self._engine).listener(connection)
        self._connect_at = math.inf
        if self._listener is None:
            self._connection.close()

    def _schedule(self, changes: Changes) -> None:
        eager: list[Watch] = []
        with _lock:
            for name in self.topics.keys() & {*changes.certain, *changes.possible}:
                topic = self.topics[name]
                if name in changes.certain and all(watch.is_eager for watch in topic.watches) and not self._delays():
                    eager += topic.watches
                    topic.look_at = min(topic.look_at, time.monotonic() + HEAD_START_SECONDS)
                else:
                    topic.look_at = 0.0
        _wake(eager)

    def _delays(self) -> set[WakeDelay]:
        """Return the delays of all watches, or none if any watch wants to be woken at once."""
        delays = set()
        with _lock:
            for topic in self.topics.values():
                for watch in topic.watches:
                    if watch.delay is None or not watch.delay.longest_seconds():
                        return set()
                    delays.add(watch.delay)
        return delays

    def _wait_for_rivals(self) -> bool:
        """Wait for a random part of the delay, and return whether there is one. Notices stay in the socket."""
        delays = self._delays()
        for delay in delays:
            delay.interrupt = self.interrupt
        if seconds := min((delay.longest_seconds() for delay in delays), default=0.0):
            self._sleep(time.monotonic() + random.uniform(0, seconds), listens=False)
        for delay in delays:
            delay.interrupt = None
        return bool(delays)

    def _look_at(self) -> float:
        """Return when the next look is due."""
        with _lock:
            return min((max(topic.look_at, topic.rest_until) for topic in self.topics.values()), default=math.inf)

    def _look_if_due(self) -> float:
        """Look at the topics whose time has come. Return when to call this again, which is at once after a look."""
        now = time.monotonic()
        watches: dict[Look, list[Watch]] = defaultdict(list)
        with _lock:
            again_at = self._look_at()
            for topic in self.topics.values():
                if max(topic.look_at, topic.rest_until) <= now:
                    topic.look_at = math.inf
                    for watch in topic.watches:
                        watches[watch.look].append(watch)
        for look, group in watches.items():
            self._look(look, group)
        return again_at

    def _look(self, look: Look, watches: Sequence[Watch]) -> None:
        keys = {watch.key for watch in watches}
        began = time.thread_time()
        # Another engine with the same URL may have another search path or role.
        listener = self._listener if watches[0].engine is self._engine else None
        try:
            with nullcontext() if listener is None else listener.lent() as connection:
                outlooks = look(keys, connection)
        except Exception as error:  # noqa: BLE001 - those who wait report an outage
            logger.debug("Polling for tasks has failed: %s", type(error).__name__)
            outlooks = dict.fromkeys(keys, Outlook(None, RETRY_SECONDS))
        now = time.monotonic()
        cpu_seconds = time.thread_time() - began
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
        for delay in {watch.delay for watch in watches if watch.delay is not None}:
            delay.count_look()
        _wake([watch for watch in watches if outlooks[watch.key].ready_seconds is not None])

    def _sleep(self, until: float, *, listens: bool = True) -> None:
        sockets = select.poll()
        sockets.register(self._interrupted, select.POLLIN)
        if listens and self._listener is not None and self._listener.socket is not None:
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
