"""Find tables that lead nowhere. They are not errors, because other processes may share the database."""

from __future__ import annotations

from collections.abc import Iterator

from recovery.cli.up.file import TeamFile
from recovery.cli.up.members import DELIVER, SCHEDULE, SERVE, WEBHOOK, WORK, parameters_of


def loose_ends(team: TeamFile) -> Iterator[str]:
    """Yield a warning for each table whose counterpart is not in the file."""
    default_queue = parameters_of(SCHEDULE)["to"].default
    workers = [member.values for member in team.of(WORK)]
    queues = {name for values in workers for name in values["queues"] or [default_queue]}
    knows_queues = all(values["queues"] or not values["app"] for values in workers)  # An App names its own.
    for member in team.of(WEBHOOK, SCHEDULE):
        if knows_queues and member.values["to"] not in queues:
            yield f"{member.place} to: No worker in this file works on {member.values['to']!r}."
        if member.kind == WEBHOOK and not team.of(SERVE):
            yield f"{member.place}: With `serve = false`, nothing in this file receives its deliveries."
    senders = {member.name for member in team.of(WEBHOOK)}
    senders |= {member.values.get(key) or "" for member in team.members for key in ("principal", "reply_to")}
    for member in team.of(DELIVER):
        if (name := member.values["recipient"]) and name not in senders:
            yield f"{member.place} as: No table sends as {name!r}. Use a webhook's name, or another table's `as`."
