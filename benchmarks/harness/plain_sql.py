"""Claims in plain SQL on the driver, on the real tables, with as few statements as each strategy allows.

They read the payload and store a reply. They check no input, and know no pauses, keys, expired leases or notices.
"""

from __future__ import annotations

import contextlib
import json
import time
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from recovery import open_engine

from . import probes
from .databases import LEASE_SECONDS, Database, Tables

FIRST = (
    "FROM {tasks} WHERE state = 'pending' AND queue = 'default' AND available_at <= {now}"
    " ORDER BY priority DESC, available_at, number"
)
CLAIM = (
    "UPDATE {tasks} SET state = 'running', owner = :owner, fence = fence + 1, attempts = attempts + 1,"
    f" claimed_at = {{now}}, lease_until = {{now}} + {LEASE_SECONDS} WHERE {{chosen}}"
)
OF_MESSAGE = "(SELECT {column} FROM {{inbox}} WHERE {{inbox}}.number = {{tasks}}.number)"
CLAIMED = f"number, fence, {OF_MESSAGE.format(column='task_id')}, {OF_MESSAGE.format(column='payload')}"
END = "UPDATE {tasks} SET state = 'done', lease_until = NULL, ended_at = {now} WHERE {chosen} AND lease_until > {now}"
REPLY = (
    "INSERT INTO {outbox} (number, recipient, available_at, result, state, fence)"
    " SELECT number, reply_to, ended_at, :result, 'pending', 0 FROM "
)
OPTIMISTIC = "optimistic update"
LOCKING = {
    "SKIP LOCKED": f"SELECT number {FIRST} LIMIT {{limit}} FOR NO KEY UPDATE SKIP LOCKED",
    "FOR UPDATE": f"SELECT number {FIRST} LIMIT {{limit}} FOR NO KEY UPDATE",
    "advisory lock": (
        f"SELECT number FROM (SELECT tableoid, number {FIRST} LIMIT 64 * {{limit}}) AS first"
        " WHERE pg_try_advisory_xact_lock(tableoid::int, number::int) LIMIT {limit}"
    ),
}
POSTGRESQL_STRATEGIES = (*LOCKING, OPTIMISTIC)
SQLITE_STRATEGIES = ("BEGIN IMMEDIATE", OPTIMISTIC)
PARAMETERS = ("owner", "number", "fence", "result")


def strategies_of(database: Database) -> tuple[str, ...]:
    """The ways to claim that a database has."""
    return SQLITE_STRATEGIES if database.is_sqlite else POSTGRESQL_STRATEGIES


@dataclass(frozen=True, slots=True)
class PlainClaim:
    """A claimed task. `tries` counts the claims that lost to another worker before, and this one."""

    number: int
    fence: int
    task_id: str
    payload: Any
    owner: str
    tries: int


def _claims(rows: Iterable[Any], owner: str, tries: int) -> list[PlainClaim]:
    return [PlainClaim(number, fence, task_id, json.loads(text), owner, tries) for number, fence, task_id, text in rows]


class PlainSql:
    """The methods of `Queue` that a loop calls, on one connection.

    On PostgreSQL each statement commits by itself, unless `uses_transactions` puts it between BEGIN and COMMIT.
    """

    def __init__(self, tables: Tables, strategy: str, *, uses_transactions: bool = False) -> None:
        self._tables = tables
        self._strategy = strategy
        self._is_sqlite = tables.folder is not None
        self._uses_transactions = uses_transactions or self._is_sqlite
        self._is_in_transaction = False
        self._texts: dict[tuple[str, str, int], str] = {}
        self._begin = probes.as_lock_wait(self._run)
        self._engine = open_engine(tables.url)
        self._connection = self._engine.raw_connection()
        self._cursor = self._open_cursor()

    def close(self) -> None:
        self._connection.close()
        self._engine.dispose()

    def claim(self, owner: str, queues: Sequence[str]) -> PlainClaim | None:
        return next(iter(self.claim_batch(owner, 1, queues)), None)

    def claim_batch(self, owner: str, limit: int, queues: Sequence[str]) -> list[PlainClaim]:
        tries = 1
        while not (rows := self._try_claim(owner, limit)):
            if not self._run(f"SELECT 1 {FIRST} LIMIT 1"):
                return []
            tries += 1
        return _claims(rows, owner, tries)

    def _try_claim(self, owner: str, limit: int) -> list[Any]:
        values = {}
        if self._strategy == OPTIMISTIC:
            if not (first := self._run(f"SELECT number, fence {FIRST} LIMIT 1")):
                return []
            chosen, values = "number = :number AND fence = :fence", {"number": first[0][0], "fence": first[0][1]}
        elif self._is_sqlite:
            chosen = f"number IN (SELECT number {FIRST} LIMIT {{limit}})"
        else:
            chosen = f"number = ANY (ARRAY({LOCKING[self._strategy]})) AND lease_until IS NULL AND ended_at IS NULL"
        with self._transaction():
            if not self._is_sqlite:
                return self._run(f"{CLAIM} RETURNING {CLAIMED}", chosen, limit, owner=owner, **values)
            # In SQLite, a subquery after RETURNING can answer with another row's values.
            rows = self._run(f"{CLAIM} RETURNING number, fence", chosen, limit, owner=owner, **values)
            message = "SELECT task_id, payload FROM {inbox} WHERE number = :number"
            return [(number, fence, *self._run(message, number=number)[0]) for number, fence in rows]

    def finish(self, claim: PlainClaim, result: Any) -> None:
        self.finish_batch([(claim, result)])

    def finish_and_claim(self, claim: PlainClaim, result: Any, queues: Sequence[str]) -> PlainClaim | None:
        with self._transaction():
            self.finish(claim, result)
            rows = self._try_claim(claim.owner, 1)
        return next(iter(_claims(rows, claim.owner, 1)), None)

    def finish_batch(self, items: Iterable[tuple[PlainClaim, Any]]) -> None:
        """The tasks of one claim have the same fence here, and the same result."""
        claims, results = zip(*items, strict=True)
        values = {"fence": claims[0].fence, "result": json.dumps(results[0])}
        chosen, numbers = "number = :number", claims[0].number
        if len(claims) > 1:
            numbers = [claim.number for claim in claims]
            chosen = "number = ANY (:number)"
            if self._is_sqlite:
                chosen, numbers = "number IN (SELECT value FROM json_each(:number))", json.dumps(numbers)
        end = f"{END} AND fence = :fence"
        with self._transaction():
            if not self._is_sqlite:
                both = f"WITH ended AS ({end} RETURNING number, reply_to, ended_at) {REPLY} ended"
                self._run(both, chosen, number=numbers, **values)
                return
            self._run(end, chosen, number=numbers, **values)
            self._run(f"{REPLY} {{tasks}} WHERE {{chosen}} AND state = 'done'", chosen, number=numbers, **values)

    @contextlib.contextmanager
    def _transaction(self) -> Iterator[None]:
        if self._is_in_transaction or not self._uses_transactions:
            yield
            return
        self._begin("BEGIN IMMEDIATE" if self._is_sqlite else "BEGIN")
        self._is_in_transaction = True
        yield
        self._is_in_transaction = False
        self._run("COMMIT")

    def _run(self, template: str, chosen: str = "", limit: int = 1, **values: Any) -> list[Any]:
        key = (template, chosen, limit)
        if key not in self._texts:
            self._texts[key] = self._text(*key)
        self._cursor.execute(self._texts[key], values | {"now": time.time()})
        return self._cursor.fetchall() if self._cursor.description else []

    def _text(self, template: str, chosen: str, limit: int) -> str:
        names = {name: self._tables.prefix + name for name in ("inbox", "tasks", "outbox")}
        now = ":now" if self._is_sqlite else "(SELECT extract(epoch FROM clock_timestamp())::float8)"
        text = template.replace("{chosen}", chosen).format(now=now, limit=limit, **names)
        for name in () if self._is_sqlite else PARAMETERS:
            text = text.replace(f":{name}", f"%({name})s")
        return text

    def _open_cursor(self) -> Any:
        driver: Any = self._connection.driver_connection
        self._connection.detach()
        if self._is_sqlite:
            driver.isolation_level = None
            driver.execute("PRAGMA synchronous = FULL")
            driver.execute(f"PRAGMA busy_timeout = {1000 * LEASE_SECONDS}")
        else:
            driver.autocommit = True
        return driver.cursor()
