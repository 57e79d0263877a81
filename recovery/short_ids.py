"""The short form of a task id, which people see, and which commands accept."""

from typing import Final

SHORT_ID_CHARACTERS: Final = 12
"""Stored keys, branches and folders contain short ids, so this must not change."""


def short_id(task_id: str) -> str:
    """Return the beginning of a task id, as Git shortens the hash of a commit."""
    return task_id[:SHORT_ID_CHARACTERS]
