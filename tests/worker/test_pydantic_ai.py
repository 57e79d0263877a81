"""The recipe of docs/tasks/workflows.md: an agent of pydantic-ai whose tools take steps."""

import re

import pytest

from recovery.testing import run_request, temporary_queue
from tests.plugins.commands import ROOT


@pytest.mark.slow
def test_11_12_each_turn_of_the_model_and_each_tool_runs_once():
    """The model calls two tools in one turn. Each waits for a person, so the handler runs five times."""
    # Its import takes over a second, and every process collects this module.
    from pydantic_ai import ModelResponse, TextPart, ToolCallPart
    from pydantic_ai.models.function import FunctionModel

    turns, refunds, recipe = [], [], {}

    def model(messages, info):
        turns.append(len(messages))
        if len(messages) == 1:
            return ModelResponse([ToolCallPart("refund", {"order": order}) for order in (7, 8)])
        return ModelResponse([TextPart(", ".join(part.content for part in messages[-1].parts))])

    (code,) = (
        block
        for block in re.findall("```python\n(.*?)```", (ROOT / "docs/tasks/workflows.md").read_text(), re.S)
        if "pydantic_ai" in block
    )
    exec(code, recipe)
    recipe["MODEL"] = FunctionModel(model)
    stubs = {"refund": lambda payload: refunds.append(payload) or f"refunded {payload['order']}"}
    with temporary_queue() as queue:
        task_id = queue.send("support", {"prompt": "Refund my orders."}).task_id
        task = run_request(queue, recipe["app"], task_id, answers={"boss": "yes"}, stubs=stubs)
        assert (task.reason, task.result, queue.overview().attention) == (None, "refunded 7, refunded 8", ())
    assert (turns, refunds) == ([1, 3], [{"order": 7}, {"order": 8}])
