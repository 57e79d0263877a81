"""The tenant of a message: whose work it is (clause 2.19)."""

from __future__ import annotations

from collections.abc import Sequence
from enum import Enum
from typing import Final
from uuid import UUID

from recovery.errors import InvalidEnvelope
from recovery.model.fields import TEXT_KEY, Rule
from recovery.model.validation import KEY_BYTES_MAX, checked_text

NO_TENANT: Final = ""
"""The value with which a sender says that a message has no tenant, and must not inherit one."""
NAMED_MAX: Final = 5
FOR_TENANT: Final = " for the tenant "
"""Marks a worker's reason for putting a task off, if the pause applies only to the task's tenant."""


class WholeQueue(Enum):
    """Marks that `pause` or `unpause` was called without a tenant. None could be a tenant that was not found."""

    WHOLE_QUEUE = "whole queue"


WHOLE_QUEUE: Final = WholeQueue.WHOLE_QUEUE


class Omitted(Enum):
    """Marks that `cancel` was called without a tenant, for the same reason."""

    OMITTED = "omitted"


OMITTED: Final = Omitted.OMITTED


def checked_tenant(value: object, field: str) -> str:
    """Validate a tenant, and return it as text. Raises InvalidEnvelope."""
    is_number = type(value) is int and abs(value) < 10**KEY_BYTES_MAX
    if is_number or isinstance(value, UUID):
        value = str(value)
    if not isinstance(value, str):
        rule = f"must be a str, an int or a UUID of up to {KEY_BYTES_MAX} bytes, not {type(value).__name__}"
        raise InvalidEnvelope(f"{field} {rule}.", field=field, limit=KEY_BYTES_MAX)
    return checked_text(value, field)


def tenant_to_pause(value: object) -> str:
    """Validate the tenant of `pause` or `unpause`, and return it as text. Raises InvalidEnvelope."""
    if value is None or (isinstance(value, str) and value == NO_TENANT):
        raise InvalidEnvelope("tenant must name a tenant. For the whole queue, leave it out.", field="tenant")
    return checked_tenant(value, "tenant")


def named_tenants(tenants: Sequence[str]) -> str:
    """Name up to five tenants in a sentence, as in `the tenants 'a', 'b'`, and count the others."""
    more = f" and {len(tenants) - NAMED_MAX} more" if len(tenants) > NAMED_MAX else ""
    return f"the tenant{'s' * (len(tenants) > 1)} {', '.join(map(repr, tenants[:NAMED_MAX]))}{more}"


def _checked_option(value: object, field: str) -> str | None:
    return None if isinstance(value, str) and value == NO_TENANT else checked_tenant(value, field)


TENANT: Final = Rule(checked_tenant, TEXT_KEY.schema)
"""The validation rule for a tenant in a filter."""
TENANT_OR_NONE: Final = Rule(
    _checked_option,
    {"type": ["string", "integer"], "maxLength": KEY_BYTES_MAX, "pattern": r"^[^\u0000-\u001f\u007f-\u009f]*$"},
)
"""The validation rule for a message's `tenant` option. Its `check` returns None for `NO_TENANT`."""
