"""Migrated PostgreSQL databases that are emptied and used again, which is quicker than to create one for each test."""

from __future__ import annotations

from collections import deque

import psycopg
import sqlalchemy as sa

from recovery import migrate
from tests.plugins.pg_server import PostgresServer, connect

# Objects below 16384 are PostgreSQL's own.
FINGERPRINT = """
SELECT
  (SELECT concat(count(*), ' ', max(xmin::text::bigint)) FROM pg_depend WHERE objid >= 16384),
  (SELECT concat(count(*), ' ', max(xmin::text::bigint)) FROM pg_attribute WHERE attrelid >= 16384),
  (SELECT concat(count(*), ' ', max(xmin::text::bigint)) FROM pg_index WHERE indexrelid >= 16384),
  (SELECT string_agg(n::text, ' ' ORDER BY oid) FROM pg_namespace n WHERE nspname !~ '^pg_'),
  (SELECT count(*) FROM pg_stats WHERE schemaname = 'public'),
  (SELECT string_agg(concat(relname, relowner, relacl, reloptions, relpersistence, reltuples > 0), ' ' ORDER BY oid)
   FROM pg_class WHERE oid >= 16384),
  (SELECT concat(datacl, datconnlimit, dattablespace,
     (SELECT count(*) FROM pg_db_role_setting WHERE setdatabase = d.oid))
   FROM pg_database d WHERE datname = current_database()),
  (SELECT string_agg(v::text, ' ') FROM recovery_version v)
"""
"""Changes with any DDL, grant, setting or statistics, and with the revision."""
EMPTY = """
DO $$ DECLARE written text; BEGIN
  SELECT string_agg(oid::regclass::text, ', ') INTO written FROM pg_class
  WHERE oid >= 16384 AND relkind = 'r' AND relname <> 'recovery_version' AND pg_relation_size(oid) > 0;
  IF written IS NOT NULL THEN EXECUTE 'TRUNCATE ' || written || ' CASCADE'; END IF;
  PERFORM setval(seqrelid, seqstart, false) FROM pg_sequence;
END $$
"""


class SpareDatabases:
    """Lends copies of a migrated database. One in which a test has changed more than rows is dropped."""

    def __init__(self, server: PostgresServer) -> None:
        migrate(url := server.create_database())
        self._server, self._template = server, sa.make_url(url).database
        self._used: deque[str] = deque()
        self._empty: deque[str] = deque()
        with connect(url) as connection:
            self._fingerprint = connection.execute(FINGERPRINT).fetchone()

    def take(self) -> str:
        """Return the URL of a database that no earlier test knows."""
        # The newest of each line is left for later: its last connection may still be closing.
        while len(self._used) > 1:
            self._recycle(self._used.popleft())
        return self._empty.popleft() if len(self._empty) > 1 else self._server.create_database(self._template)

    def give_back(self, url: str) -> None:
        """Disconnect whatever a test has left running."""
        self._server.close_database(url)
        self._used.append(url)

    def _recycle(self, url: str) -> None:
        try:
            url = self._server.reopen_database(url)
            with connect(url) as connection:
                if connection.execute(FINGERPRINT).fetchone() == self._fingerprint:
                    connection.execute(EMPTY)
                    self._empty.append(url)
                    return
        except psycopg.Error:  # The test has dropped the database, or its tables.
            pass
        self._server.drop_database(url)
