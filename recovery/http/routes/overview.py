"""Routes that give operators an overview of problems that need attention, and of the workload."""

from __future__ import annotations

from dataclasses import asdict
from typing import Annotated, Final

from starlette.responses import Response

from recovery.http.context import Context
from recovery.http.fields import in_query
from recovery.http.problems import JsonResponse, Problem
from recovery.http.routing import Routes
from recovery.http.schemas import schema_of
from recovery.model.overview import Overview
from recovery.model.workload import Workload

routes: Final = Routes()
OVERVIEW: Final = routes.named("Overview", schema_of(Overview))
WORKLOAD: Final = routes.named("Workload", schema_of(Workload))


@routes.add("GET", "/overview", {200: ("What needs attention, the queues and the workers.", OVERVIEW)})
def show_overview(
    context: Context, sender: Annotated[str | None, in_query("sender", "Only the failures of this sender.")] = None
) -> Response:
    """Return what needs attention, with failures grouped by their cause. Requires an operator's token."""
    _check_operates(context)
    return JsonResponse(asdict(context.service.queue.overview(sender=sender)))


@routes.add("GET", "/workload", {200: ("The workload.", WORKLOAD)})
def show_workload(context: Context) -> Response:
    """Return each queue's throughput and busy workers, and each function's run times. Requires an operator's token."""
    _check_operates(context)
    return JsonResponse(asdict(context.service.queue.workload()))


def _check_operates(context: Context) -> None:
    if not context.access.operates:
        raise Problem(403, "Only an operator may read this. Use a token created with --operate.")
