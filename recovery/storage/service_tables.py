"""The tables by which the service knows who may send: tokens and webhooks."""

from __future__ import annotations

from typing import Any

import sqlalchemy as sa

from recovery.storage.columns import Key, Number, Seconds


def tokens(metadata: sa.MetaData, prefix: str) -> sa.Table:
    """Who may use the service, and for what. Only the hash of a token is stored. `rights` is a JSON object."""
    return sa.Table(
        f"{prefix}tokens",
        metadata,
        sa.Column("token_hash", Key, primary_key=True),
        sa.Column("name", Key, nullable=False),
        sa.Column("rights", sa.Text, nullable=False),
        sa.Column("created_at", Seconds, nullable=False),
        sa.Column("expires_at", Seconds),
        *_rate_columns(),
    )


def webhooks(metadata: sa.MetaData, prefix: str) -> sa.Table:
    """The webhooks of the service. To check a signature it needs the secret itself. `options` is a JSON object."""
    return sa.Table(
        f"{prefix}webhooks",
        metadata,
        sa.Column("name", Key, primary_key=True),
        sa.Column("secret", sa.Text, nullable=False),
        sa.Column("options", sa.Text, nullable=False),
        *_rate_columns(),
    )


def webhook_digests(metadata: sa.MetaData, prefix: str) -> sa.Table:
    """A hash of each delivery that a webhook has stored, by which it knows a duplicate.

    It also has the `task_id`: the purge of an earlier release leaves the row, and SQLite can give its number again.
    """
    return sa.Table(
        f"{prefix}webhook_digests",
        metadata,
        sa.Column("number", Number, primary_key=True, autoincrement=False),
        sa.Column("digest", Key, nullable=False),
        sa.Column("task_id", Key, nullable=False),
        sa.Index(f"ix_{prefix}webhook_digests_digest", "digest"),
    )


def webhook_refusals(metadata: sa.MetaData, prefix: str) -> sa.Table:
    """The signed deliveries that a webhook has refused, without their bodies."""
    return sa.Table(
        f"{prefix}webhook_refusals",
        metadata,
        sa.Column("name", Key, primary_key=True),
        sa.Column("delivery_id", Key, primary_key=True),
        sa.Column("reason", sa.Text, nullable=False),
        sa.Column("refused_at", Seconds, nullable=False),
    )


def _rate_columns() -> tuple[sa.Column[Any], ...]:
    """How many messages counted against a rate, and when."""
    return sa.Column("rate_used", sa.Double), sa.Column("rate_used_at", Seconds)
