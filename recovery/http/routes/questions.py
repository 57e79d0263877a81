"""Routes that list and answer questions."""

from __future__ import annotations

from dataclasses import replace
from typing import Annotated, Final

from starlette.responses import Response

from recovery.http.context import Context
from recovery.http.fields import TEXT, in_query
from recovery.http.inputs import VisibleTask
from recovery.http.problems import JsonResponse
from recovery.http.routing import Routes
from recovery.http.schemas import STRING, list_of, object_of, ref
from recovery.http.service import task_json
from recovery.model.states import DONE

routes: Final = Routes()
ANSWER: Final = replace(TEXT, if_missing="").described("One of the choices or, if there are none, any text.")
COMMENT: Final = TEXT.described("A comment of up to 4,000 characters, stored with the answer.")


@routes.add(
    "GET", "/questions", {200: ("The questions. Each payload has `question` and `choices`.", list_of(ref("Task")))}
)
async def list_questions(
    context: Context, to: Annotated[str | None, in_query("to", "Only questions addressed to this person.")] = None
) -> Response:
    """List the open questions addressed to you, oldest first. An operator sees everyone's."""
    return JsonResponse([task_json(task) for task in await context.service.questions(context.access, to)])


@routes.add(
    "POST", "/tasks/{task}/answer", {200: ("The answer is stored.", object_of({"task": STRING, "state": STRING}))}
)
async def answer_question(
    context: Context, task: VisibleTask, answer: Annotated[str, ANSWER], comment: Annotated[str | None, COMMENT] = None
) -> Response:
    """Answer a question. Requires a token with `--answer` that belongs to the person asked or to an operator."""
    await context.service.answer(task, answer, context.access, comment)
    return JsonResponse({"task": task.task_id, "state": DONE})
