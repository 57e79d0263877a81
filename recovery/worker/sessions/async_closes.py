"""Tells whether an exception has closed a session. An `AsyncSession` closes in a greenlet that cannot see it."""

from __future__ import annotations

import sys
from functools import partial
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakSet, ref

from recovery.storage.callers.async_sessions import proxy_of

if TYPE_CHECKING:
    from sqlalchemy.orm import Session, SessionTransaction

_closed_by_errors: Final[WeakSet[SessionTransaction]] = WeakSet()
"""The transactions and savepoints whose `AsyncSession` was closed while an exception was propagating."""


def watch_async_close(session: Session) -> None:
    """Wrap `close` on a session's `AsyncSession`, if it has one."""
    if (proxy := proxy_of(session)) is not None:
        proxy.close = partial(_close, ref(proxy))


def _close(reference: ref[Any]) -> Any:
    proxy: Any = reference()
    if sys.exception() is not None:
        transaction = proxy.sync_session.get_nested_transaction() or proxy.sync_session.get_transaction()
        while transaction is not None:
            _closed_by_errors.add(transaction)
            transaction = transaction.parent
    return type(proxy).close(proxy)


def is_closed_by_error(transaction: SessionTransaction | None, outer_error: BaseException | None = None) -> bool:
    """Return whether the code that ends a transaction sees an exception, and so knows that nothing is committed."""
    return sys.exception() not in (None, outer_error) or transaction in _closed_by_errors
