"""What the repositories of one transaction share."""

from __future__ import annotations

from contextlib import AbstractContextManager

import sqlalchemy as sa

from recovery.storage import topics
from recovery.storage.backends import BEGIN_OPTION, Caller, backend_of
from recovery.storage.settings import Settings


class Unit:
    """One try of a transaction. Make a new one whenever the work is repeated.

    Repositories keep no state of the transaction themselves, so each can make the others that it needs.
    """

    def __init__(self, connection: sa.Connection, settings: Settings) -> None:
        self.connection = connection
        self.settings = settings
        self.backend = backend_of(connection)
        begin = connection.get_execution_options().get(BEGIN_OPTION)
        self.has_short_paths: bool = begin is not None and begin.has_short_paths
        if begin is not None and begin.write:
            self.backend.keep_plans_on_indexes(connection, settings.tables.metadata)
        self.callers_to_wake: set[int] = set()
        """The numbers of tasks whose calls have ended, and whose wake-up was deferred to keep the order of locks."""
        self.new_holders: set[int] = set()
        """The numbers of tasks that have got their key. A row that was read earlier still shows them as blocked."""

    def preferring_indexes(self) -> AbstractContextManager[None]:
        """Set up the planner for a lookup, in work that may have begun without `by_index`."""
        begin = self.connection.get_execution_options().get(BEGIN_OPTION)
        return self.backend.own_settings(self.connection, Caller(), by_index=begin is None or not begin.by_index)

    def announce(self, topic: str) -> None:
        """Wake those who watch a topic, when this transaction has committed."""
        if self.settings.clock is None:
            topics.add_changed(self.connection, topic)
