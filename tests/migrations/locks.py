"""Watches PostgreSQL's sessions that wait for a lock."""

from __future__ import annotations

import psycopg

from tests.plugins.commands import wait_for


def wait_for_waiters(url, count):
    query = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'"
    with psycopg.connect(url, autocommit=True) as observer:
        wait_for(lambda: observer.execute(query).fetchone()[0] >= count)
