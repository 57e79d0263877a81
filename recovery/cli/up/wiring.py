"""Find tables that lead nowhere. They are not errors, because other processes may share the database."""

from __future__ import annotations

from collections.abc import Iterator

from recovery.cli.commands.deliver import DeliverOptions
from recovery.cli.commands.limit import LimitOptions
from recovery.cli.commands.schedule import ScheduleOptions
from recovery.cli.commands.service.serve import ServeOptions
from recovery.cli.commands.service.webhooks import WebhookOptions
from recovery.cli.commands.work import WorkOptions
from recovery.cli.up.file import TeamFile
from recovery.model.messages import DEFAULT_QUEUES
from recovery.storage.settings import is_service


def loose_ends(team: TeamFile) -> Iterator[str]:
    """Yield a warning for each table whose counterpart is not in the file."""
    workers = [member.options for member in team.of(WorkOptions)]
    queues = {name for worker in workers for name in worker.queues or DEFAULT_QUEUES}
    knows_queues = all(worker.queues or not worker.app for worker in workers)  # An App names its own.
    for member in team.members:
        source = member.options
        if isinstance(source, WebhookOptions | ScheduleOptions) and knows_queues and source.to not in queues:
            yield f"{member.place} to: No worker in this file works on {source.to!r}."
        if isinstance(source, LimitOptions) and knows_queues and source.name not in queues:
            yield f"{member.place}: No worker in this file works on {source.name!r}."
        if isinstance(source, WebhookOptions) and not team.of(ServeOptions):
            yield f"{member.place}: With `serve = false`, nothing in this file receives its deliveries."
    senders = {worker.principal for worker in workers} | {
        hook.name for hook in team.of(WebhookOptions) if not hook.options.emit
    }
    for schedule in team.of(ScheduleOptions):
        senders |= {schedule.options.principal, schedule.options.reply_to}
    for dispatcher in team.of(DeliverOptions):
        has_page = dispatcher.options.page_url or is_service(dispatcher.options.url) or team.of(ServeOptions)
        if dispatcher.options.questions and not has_page:
            yield f"{dispatcher.place}: With `serve = false`, its links lead nowhere. Set `page-url`."
        if (name := dispatcher.options.recipient) and name not in senders and not dispatcher.options.questions:
            yield f"{dispatcher.place} as: No table sends as {name!r}. Use a webhook's name, or another table's `as`."
