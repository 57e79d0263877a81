"""Fixtures of the tests that go through PgBouncer."""

from tests.proof.databases.pgbouncer import pooled, socket_folder

__all__ = ["pooled", "socket_folder"]
