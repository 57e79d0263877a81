"""The filter for task lists, shared by `Queue.tasks`, the commands, the HTTP API and the web page.

To add a criterion, declare it here and add it to `Queue.tasks`. By default, a criterion is compared with the column of
the same name. Special conditions are in `repositories.tasks.lists`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, fields
from typing import Any, Final, Self
from uuid import UUID

from recovery.model.fields import ID, TEXT_KEY, TIME, TITLE, Rule, one_of, parse_time
from recovery.model.messages import Tenant
from recovery.model.states import OPEN, OUTCOME_UNKNOWN, RETRYING, TASK_STATES
from recovery.model.tenants import TENANT

PAGE_MAX: Final = 1_000
COUNTED_MAX: Final = 10_000


@dataclass(frozen=True, slots=True)
class Criterion:
    """The declaration of one filter criterion. `label` appears on the web page, and `usage` in command-line help."""

    rule: Rule
    label: str
    usage: str
    description: str


def criterion(rule: Rule, label: str, usage: str, description: str) -> Any:
    """Declare one way to filter tasks, such as by queue, as a dataclass field of `TaskFilter`."""
    return field(default=None, metadata={"criterion": Criterion(rule, label, usage, description)})


@dataclass(slots=True, kw_only=True)
class TaskFilter:
    """The criteria for listing tasks. A task matches if it meets every criterion that is not None.

    The constructor raises InvalidEnvelope for an invalid value.
    """

    text: str | None = criterion(
        TITLE, "Search", "--text TEXT", "Only tasks with this text in the title, an id, the function name or the error."
    )
    search: str | None = criterion(
        TITLE, "Title or message id", "--search TEXT", "Only tasks with this text in the title or the message id."
    )
    title: str | None = criterion(
        TITLE, "Title", "--title TEXT", "Only tasks with this text in the title. Case-insensitive."
    )
    message_id: str | UUID | None = criterion(
        ID, "Message id", "--message TEXT", "Only tasks with this text in the message id. Case-sensitive."
    )
    queue: str | None = criterion(TEXT_KEY, "Queue", "--queue NAME", "Only tasks in this queue.")
    function: str | None = criterion(TEXT_KEY, "Function", "--function NAME", "Only tasks of this task function.")
    argument: str | None = criterion(
        TITLE, "Argument", "--argument VALUE", "Only tasks with an argument of this value, such as 77 or order=77."
    )
    error: str | None = criterion(
        TITLE, "Error", "--error TEXT", "Only tasks with this text in their error. Case-insensitive."
    )
    cause: str | None = criterion(
        TITLE, "Cause", "--cause CAUSE", "Only tasks whose error has this cause, such as 'KeyError at shop.py:12'."
    )
    state: str | None = criterion(
        one_of((*TASK_STATES, OPEN, RETRYING, OUTCOME_UNKNOWN)), "State", "--state STATE", "Only tasks in this state."
    )
    sender: str | None = criterion(TEXT_KEY, "From", "--from NAME", "Only tasks from this sender.")
    key: str | UUID | None = criterion(ID, "Key", "--key KEY", "Only tasks with this key.")
    tenant: Tenant | None = criterion(TENANT, "Tenant", "--tenant NAME", "Only tasks of this tenant.")
    root: str | None = criterion(
        TEXT_KEY, "Chain", "--root ID", "Only this task (give its full id) and the tasks that followed from it."
    )
    since: float | None = criterion(
        TIME, "Received since", "--since TIME", "Only tasks received at this time or later."
    )
    until: float | None = criterion(TIME, "Received until", "--until TIME", "Only tasks received before this time.")
    ended_since: float | None = criterion(
        TIME, "Ended since", "--ended-since TIME", "Only tasks that ended at this time or later."
    )
    ended_until: float | None = criterion(
        TIME, "Ended until", "--ended-until TIME", "Only tasks that ended before this time."
    )

    def __post_init__(self) -> None:
        for name, value in self.arguments().items():
            setattr(self, name, CRITERIA[name].rule.check(value, name))

    @classmethod
    def from_texts(cls, texts: Mapping[str, str | None], read_time: Callable[[str, str], float] = parse_time) -> Self:
        """Parse a filter from query parameters, form fields or command options. Unknown names are ignored."""
        values: dict[str, Any] = {}
        for name, spec in CRITERIA.items():
            if (text := texts.get(name)) is not None:
                values[name] = read_time(text, name) if spec.rule is TIME else text
        return cls(**values)

    def arguments(self) -> dict[str, Any]:
        """Return the criteria that are set, as arguments for `Queue.tasks`."""
        return {name: value for name in CRITERIA if (value := getattr(self, name)) is not None}


CRITERIA: Final[dict[str, Criterion]] = {
    declared.name: declared.metadata["criterion"] for declared in fields(TaskFilter)
}
