"""Routes that count the tasks in queues, claim a task, and set a queue's limits."""

from __future__ import annotations

from dataclasses import asdict
from functools import partial
from typing import Annotated, Final

from starlette.requests import ClientDisconnect
from starlette.responses import Response

from recovery.http.context import Context
from recovery.http.fields import Field, Parameter, flag_in_query, in_path, parameter_description
from recovery.http.inputs import WAIT, WORKER
from recovery.http.problems import JsonResponse, Problem
from recovery.http.requests import owner_prefix
from recovery.http.routing import Routes
from recovery.http.schemas import KEY, STRING, list_of, schema_of
from recovery.http.service import check_may_work
from recovery.model.inputs.new_limits import NewLimits
from recovery.model.messages import Claim, QueueStatus
from recovery.model.queue_limits import UNCHANGED, Unchanged
from recovery.model.validation import checked_names

routes: Final = Routes()
QUEUE: Final = routes.named("Queue", schema_of(QueueStatus))
CLAIM: Final = routes.named("Claim", schema_of(Claim))
ALSO: Final = "An additional queue. Can be repeated. The claim takes the first task across all the queues."
DRAINING_WORKER: Final = Parameter(
    (parameter_description("worker", "The worker's name in its exchanges."),),
    lambda context: context.request.query_params.get("worker", "worker"),
)
ENDED: Final = flag_in_query("ended", "true: also count ended tasks, which can take a second.")


def worked_queues(*, or_operator: bool = False) -> Parameter:
    """Declare a route argument that lists the queues in the URL: `/queues/a/claimable?also=b` gives `["a", "b"]`.

    The token must be allowed to work on all of them. `or_operator=True` exempts operators from this check.
    """

    def read(context: Context) -> list[str]:
        queues = [context.request.path_params["queue"], *context.request.query_params.getlist("also")]
        if not (or_operator and context.access.operates):
            check_may_work(queues, context.access)
        return queues

    return Parameter((parameter_description("queue", place="path"), parameter_description("also", ALSO)), read)


@routes.add("GET", "/queues", {200: ("The queues.", list_of(QUEUE))})
def list_queues(context: Context, with_ended: Annotated[bool, ENDED] = False) -> Response:
    """Count the tasks in the queues that your token may work on."""
    access = context.access
    statuses = context.queue.queues(with_ended=with_ended)
    return JsonResponse([asdict(status) for status in statuses if access.operates or status.queue in access.works_on])


@routes.add("POST", "/queues/{queue}/claim", {200: ("A claim.", CLAIM), 204: ("There is no task.", None)})
async def claim(
    context: Context,
    queues: Annotated[list[str], worked_queues()],
    wait: Annotated[float, WAIT] = 0.0,
    worker: Annotated[str, WORKER.described("The name of this worker.")] = "worker",
) -> Response:
    """Claim a task. Renew the claim before its lease expires, and use it to finish or fail the task."""
    service = context.service
    owner = owner_prefix(context.access) + worker
    await service.note_claiming(owner, queues)

    async def poll() -> Claim | None:
        if await context.request.is_disconnected():  # Do not claim a task for a client that has disconnected.
            raise ClientDisconnect
        return await service.call(context.queue.claim, owner, queues)

    watch = partial(service.runtime.watches.tasks, queues, competes=True)
    claimed = await context.long_poll(poll, watch, wait, service.claim_polls)
    return Response(status_code=204) if claimed is None else JsonResponse(asdict(claimed))


@routes.add("GET", "/queues/{queue}/claimable", {200: ("The queues that have a claimable task.", list_of(KEY))})
async def list_claimable(
    context: Context, queues: Annotated[list[str], worked_queues(or_operator=True)], wait: Annotated[float, WAIT] = 0.0
) -> Response:
    """Check whether a task is claimable, or wait until one is. Nothing is claimed."""
    service = context.service

    async def poll() -> list[str] | None:
        return await service.call(service.runtime.watches.claimable, checked_names(queues, "queues")) or None

    watch = partial(service.runtime.watch_tasks, queues)
    return JsonResponse(await context.long_poll(poll, watch, wait, service.read_polls) or [])


@routes.add("GET", "/queues/{queue}/left-by-drain", {200: ("The ids of the tasks.", list_of(STRING))})
def list_left_by_drain(
    context: Context, queues: Annotated[list[str], worked_queues()], worker: Annotated[str, DRAINING_WORKER] = "worker"
) -> Response:
    """List the tasks that a draining worker leaves open. Empty while it has others to await."""
    return JsonResponse(context.queue.runtime.left_by_drain(queues, owner_prefix(context.access) + worker))


@routes.add("GET", "/queues/{queue}/function-schedules", {200: ("The times by name.", {"type": "object"})})
def list_function_schedules(context: Context, queues: Annotated[list[str], worked_queues()]) -> Response:
    """List the stored schedules of a queue's task functions. A worker with a token starts only if its own are there."""
    return JsonResponse(context.queue.runtime.function_schedules(queues[0]))


def _read_queue_to_limit(queue: str, _: str, context: Context) -> str:
    if not context.access.operates:
        raise Problem(403, "Only an operator may limit a queue. Use a token created with --operate.")
    return queue


LIMITED_QUEUE: Final = in_path("queue", "The name of the queue.", _read_queue_to_limit)
COUNT: Final = Field({"type": ["integer", "null"]})
RATE: Final = Field({"type": ["string", "null"]}).described("How many tasks may start, such as `600/minute`.")
RUNNING: Final = COUNT.described("How many tasks may run at a time.")
FAIR: Final = Field({"type": ["boolean", "null"]}).described("true: keys take turns, and so share the queue fairly.")
PER_TENANT: Final = COUNT.described("How many tasks of one tenant may run at a time. Tenants take turns.")
BACKLOG: Final = COUNT.described("How many tasks may wait. null removes this limit.")


@routes.add("PATCH", "/limits/{queue}", {204: ("The limits are stored.", None)}, is_strict=True)
def change_limits(
    context: Context,
    queue: Annotated[str, LIMITED_QUEUE],
    rate: Annotated[str | Unchanged | None, RATE] = UNCHANGED,
    running: Annotated[int | Unchanged | None, RUNNING] = UNCHANGED,
    fair: Annotated[bool | Unchanged | None, FAIR] = UNCHANGED,
    per_tenant: Annotated[int | Unchanged | None, PER_TENANT] = UNCHANGED,
    backlog: Annotated[int | Unchanged | None, BACKLOG] = UNCHANGED,
) -> Response:
    """Change the limits of a queue, which apply across all workers. One that you omit stays, and null removes it."""
    if any(value is not UNCHANGED for value in (rate, running, fair, per_tenant, backlog)):
        context.queue.limit(queue, rate=rate, running=running, fair=fair, per_tenant=per_tenant, backlog=backlog)
    return Response(status_code=204)


@routes.add("PUT", "/limits/{queue}", {204: ("The limits are stored.", None)}, is_strict=True)
def limit(
    context: Context,
    queue: Annotated[str, LIMITED_QUEUE],
    rate: Annotated[str | None, RATE] = None,
    running: Annotated[int | None, RUNNING] = None,
    fair: Annotated[bool | None, FAIR] = None,
    per_tenant: Annotated[int | None, PER_TENANT] = None,
    backlog: Annotated[int | Unchanged | None, BACKLOG] = UNCHANGED,
) -> Response:
    """Replace the limits of a queue. An omitted `backlog` stays. If that is the only limit, the others stay."""
    limits = NewLimits(rate=rate, running=running, fair=fair, per_tenant=per_tenant, backlog=backlog)
    context.queue.limit(queue, **limits.replacement())
    return Response(status_code=204)
