"""Task logs in the API: workers report output, and clients read it."""

from __future__ import annotations

from dataclasses import asdict
from typing import Annotated, Final

from starlette.responses import Response

from recovery.http.context import Context
from recovery.http.fields import TEXT, Field, Fields, fields_schema, read_strictly
from recovery.http.inputs import task_in_path
from recovery.http.problems import JsonResponse, Problem
from recovery.http.routing import Routes
from recovery.http.schemas import schema_of
from recovery.model.logs import Log, checked_progress, storable_end
from recovery.model.messages import Access, Task
from recovery.model.validation import checked_int

routes: Final = Routes()
END_MAX: Final = 2**44
LOG_FIELDS: Final[Fields] = {name: Field(schema) for name, schema in schema_of(Log)["properties"].items()} | {
    "output": TEXT
}
LOG: Final = routes.named("Log", fields_schema(LOG_FIELDS))


def _read_log(item: object, name: str, context: Context) -> Log:
    if not isinstance(item, dict):
        raise Problem(422, f"{name} must be an object.", name)
    values = read_strictly(LOG_FIELDS, item, context)
    output = values.get("output", "")
    end = checked_int(values.get("end", len(output)), "end", len(output), END_MAX)
    return Log(*checked_progress(values.get("progress"), values.get("fraction")), storable_end(output), end)


REPORTED_LOG: Final = Field(LOG, _read_log)


def _check_may_read(task: Task, _: Access) -> None:
    if task.payload is None:
        raise Problem(403, "This token may see only the result of this task. Its sender and operators see the log.")


@routes.add("GET", "/logs/{task}", {200: ("The log.", LOG), 204: ("The task has reported nothing.", None)})
async def show_log(context: Context, task: Annotated[Task, task_in_path(_check_may_read)]) -> Response:
    """Return the progress and the most recent output of a task. Requires access to its payload."""
    log = await context.service.logs(task, context.access)
    return Response(status_code=204) if log is None else JsonResponse(asdict(log))
