"""Reports failed attempts to Sentry. `App.report_to_sentry` imports this."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import sentry_sdk

from recovery.handlers import Retry, current_claim
from recovery.integrations.logs import task_fields
from recovery.model.messages import Claim


@contextmanager
def attempt_scope() -> Iterator[None]:
    """Keep the user, tags and breadcrumbs that a handler sets away from all other attempts."""
    with sentry_sdk.isolation_scope() as scope:
        scope.clear_breadcrumbs()
        for name, value in _tags(current_claim()).items():
            scope.set_tag(name, value)
        yield


def capture_failure(error: BaseException, claim: Claim) -> None:
    """Send a failure. A `Retry` was foreseen, and is sent only if it has used up the last attempt."""
    if claim.is_final or not isinstance(error, Retry):
        sentry_sdk.capture_exception(error, tags=_tags(claim) | {"recovery.is_final": str(claim.is_final).lower()})


def _tags(claim: Claim | None) -> dict[str, str]:
    return {f"recovery.{name}": str(value) for name, value in task_fields(claim).items() if value is not None}
