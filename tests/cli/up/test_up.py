"""`recovery up` keeps its service running, whatever happens to its workers."""

import pytest

from recovery import Queue
from tests.plugins.commands import on_sqlite
from tests.plugins.ports import free_port
from tests.plugins.service import Api

pytestmark = on_sqlite


@pytest.mark.slow
def test_a_handler_that_cannot_be_loaded(command):
    """Messages are still stored, and the worker starts once the handler is repaired."""
    (command.folder / "broken.py").write_text("def run(:")
    api = Api(command, "up", "--handler", "broken:run")
    error = next(line for line in api.process.stderr if line.startswith("Error"))
    assert "broken" in error and "The service keeps running" in error
    with Queue.open(command.url) as queue:
        token = queue.create_token("shop", sends_to=["default"])
        task_id = api.call("POST", "/v1/tasks", {"to": "default", "payload": {}}, token)[1]["task"]
        (command.folder / "broken.py").write_text("def run(payload): return 5")
        assert queue.wait(task_id, 60).result == 5


@pytest.mark.slow
def test_options_that_can_never_work_end_it(command):
    ran = command.run("up", "--port", free_port(), "--queue", "code")
    assert ran.code == 2
    assert "--handler" in ran.err
    assert "Traceback" not in ran.err
