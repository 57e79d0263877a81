"""Store the service's access tokens. Only a token's hash is stored, so the token can be shown only once."""

from __future__ import annotations

import json
import secrets
from collections.abc import Sequence

import sqlalchemy as sa

from recovery.errors import InvalidEnvelope
from recovery.model.access.rates import checked_rate
from recovery.model.encoding.canonical import content_hash
from recovery.model.messages import Access, Duration
from recovery.model.validation import checked_names, checked_seconds, checked_text, is_text_key
from recovery.repositories.sql.access.buckets import RateSql
from recovery.repositories.sql.common import Sql
from recovery.repositories.sql.rows import Row
from recovery.storage.clock import NOW, NOW_ONCE

NAME_BYTES_MAX = 60
"""The maximum length of a token's name. A claim's `owner` must have room for both this name and the worker's."""
SECONDS_MAX = 3_162_240_000.0
ID_CHARACTERS = 8
"""The number of leading characters of a token's hash that form its id."""
SESSION_PREFIX = "session_"
"""Begins the secret of a sign-in to the web page.

A session is stored like a token that has no name and has always been expired, so it never passes for one.
Its `rights` is the hash of the token that was used to sign in.
"""
OWNING_SESSION_PREFIX = SESSION_PREFIX + "link."
"""Begins the secret of a session whose token was created only for it. Nobody can add this to another secret."""
SESSION_SECONDS = 43_200.0


class TokenRow(Row):
    """A stored token. `rights` contains its permissions as a JSON object."""

    token_hash: str
    name: str
    rights: str
    created_at: float
    expires_at: float | None


class TokenSql(Sql):
    """Creates, finds and revokes tokens."""

    def create(
        self,
        name: str,
        sends_to: Sequence[str],
        works_on: Sequence[str],
        operates: bool,
        expires_in: Duration | None,
        *,
        answers: bool = False,
        rate: str | None = None,
    ) -> str:
        """Generate a token with the given permissions, store its hash, and return the token."""
        if "/" in checked_text(name, "name") or len(name.encode()) > NAME_BYTES_MAX:
            raise InvalidEnvelope(
                f"name must be at most {NAME_BYTES_MAX} bytes, with no slash.", field="name", limit=NAME_BYTES_MAX
            )
        if expires_in is not None:
            expires_in = checked_seconds(expires_in, "expires_in", 0.001, SECONDS_MAX)
        if answers and works_on:
            raise InvalidEnvelope(
                "A worker's token cannot answer questions: an agent could approve its own work. Create two tokens.",
                field="answers",
            )
        rights = {
            "sends_to": checked_names(list(sends_to), "sends_to") if sends_to else (),
            "works_on": checked_names(list(works_on), "works_on") if works_on else (),
            "operates": operates is True,
            "answers": answers is True,
            "rate": checked_rate(rate),
        }
        self._check_name_is_free(name)
        token = f"recovery_{secrets.token_urlsafe(32)}"
        expires_at = None if expires_in is None else NOW + expires_in
        values = {"name": name, "rights": json.dumps(rights), "created_at": NOW, "expires_at": expires_at}
        self.execute(sa.insert(self.tables.tokens).values(token_hash=content_hash(token), **values))
        return token

    def begin_session(self, token: str, *, owns_token: bool) -> str:
        """Return a new secret that stands for a token on the web page. With `owns_token`, its end revokes the token."""
        self._delete_ended_sessions()
        prefix = OWNING_SESSION_PREFIX if owns_token else SESSION_PREFIX
        session = prefix + secrets.token_urlsafe(32)
        values = {"name": "", "rights": content_hash(token), "created_at": NOW, "expires_at": 0.0}
        self.execute(sa.insert(self.tables.tokens).values(token_hash=content_hash(session), **values))
        return session

    def end_session(self, session: str) -> None:
        """Delete a session, and a token that it owns. After a sign-in link of 0.13.0, `session` is that token."""
        tokens = self.tables.tokens
        is_session = tokens.c.token_hash == content_hash(session)
        token_hash = self.execute(sa.delete(tokens).where(is_session).returning(tokens.c.rights)).scalar()
        if session.startswith(OWNING_SESSION_PREFIX):
            self.execute(sa.delete(tokens).where(tokens.c.token_hash == token_hash))

    def _delete_ended_sessions(self) -> None:
        tokens = self.tables.tokens
        is_orphan = tokens.c.rights.not_in(sa.select(tokens.alias().c.token_hash))
        is_over = tokens.c.created_at <= NOW_ONCE - SESSION_SECONDS
        self.execute(sa.delete(tokens).where(tokens.c.name == "", is_orphan | is_over))

    def _check_name_is_free(self, name: str) -> None:
        """Raise InvalidEnvelope if the name for a new token is already used by a webhook.

        Tokens and webhooks both send messages under their names, so a shared name would make them the same sender.
        """
        # A token with the same name could read the webhook's tasks, and use up the message ids of its deliveries.
        self.backend.lock_principals(self.connection)
        webhook_name = self.tables.webhooks.c.name
        if self.execute(sa.select(webhook_name).where(webhook_name == name)).first():
            raise InvalidEnvelope(f"A webhook has the name {name!r}. Give the token another name.", field="name")

    def use_rate(self, access: Access, count: int) -> None:
        """Count messages against a token's rate limit. The token must have a rate limit."""
        assert access.rate is not None
        tokens = self.tables.tokens
        is_token = (tokens.c.name == access.name) & tokens.c.token_hash.startswith(access.token_id)
        RateSql(self.unit).use(tokens, is_token, access.rate, count)

    def find(self, token: str) -> Access | None:
        """Return the permissions of a token, or of a session's token. None if it is unknown, revoked or expired."""
        if not is_text_key(token):
            return None
        tokens = self.tables.tokens
        is_token = tokens.c.token_hash == content_hash(token)
        if token.startswith(SESSION_PREFIX):
            sessions = tokens.alias().c
            is_current = (sessions.token_hash == content_hash(token), sessions.created_at > NOW_ONCE - SESSION_SECONDS)
            is_token = tokens.c.token_hash == sa.select(sessions.rights).where(*is_current).scalar_subquery()
        row = self.fetch_first(TokenRow, sa.select(tokens).where(is_token, self._is_valid()))
        return None if row is None else _access(row)

    def all(self) -> list[Access]:
        """Return the permissions of each valid token, sorted by the token's name."""
        tokens = self.tables.tokens
        order = (tokens.c.name, tokens.c.created_at, *tokens.primary_key)
        valid = sa.select(tokens).where(self._is_valid()).order_by(*order)
        return [_access(row) for row in self.fetch(TokenRow, valid)]

    def revoke(self, name: str) -> int:
        """Delete all tokens with the given name or id, and their sessions. Return the number of tokens."""
        tokens = self.tables.tokens
        has_id = sa.func.substr(tokens.c.token_hash, 1, ID_CHARACTERS) == checked_text(name, "name")
        count = self.execute(sa.delete(tokens).where((tokens.c.name == name) | has_id)).rowcount
        self._delete_ended_sessions()
        return count

    def _is_valid(self) -> sa.ColumnElement[bool]:
        expires_at = self.tables.tokens.c.expires_at
        return expires_at.is_(None) | (expires_at > NOW_ONCE)


def _access(row: TokenRow) -> Access:
    rights = json.loads(row.rights)
    return Access(
        name=row.name,
        token_id=row.token_hash[:ID_CHARACTERS],
        sends_to=tuple(rights["sends_to"]),
        works_on=tuple(rights["works_on"]),
        operates=rights["operates"],
        created_at=row.created_at,
        expires_at=row.expires_at,
        answers=rights.get("answers", False),
        rate=rights.get("rate"),
    )
