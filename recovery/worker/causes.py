"""What has led to an exception."""

from __future__ import annotations

from recovery.errors import CallFailed


def chain_of(error: BaseException | None, *links: str) -> list[BaseException]:
    """Return an exception, the members of its groups, and all that these attributes lead to, the nearest first."""
    errors = [] if error is None else [error]
    seen = set(map(id, errors))
    for current in errors:
        members = current.exceptions if isinstance(current, BaseExceptionGroup) else ()
        for other in (*members, *(getattr(current, link) for link in links)):
            if other is not None and id(other) not in seen:
                seen.add(id(other))
                errors.append(other)
    return errors


def failed_steps(errors: list[BaseException]) -> list[int]:
    """Return the numbers of the steps whose failures are among these."""
    return [error.step for error in errors if isinstance(error, CallFailed) and error.step is not None]
