"""`recovery up` keeps its service running, whatever happens to its workers."""

import sys

import pytest

from recovery import Queue
from recovery.system import DATA_VARIABLE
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
def test_the_words_after_two_dashes_belong_to_the_program(command):
    Api(command, "up", "--", sys.executable, "-c", "import sys; print(*sys.argv[1:], end='')", "--queue", "other")
    with Queue.open(command.url, principal="shop") as queue:
        assert "--queue other" in str(queue.wait(queue.send("default", {}).task_id, 60).result)


@pytest.mark.slow
def test_4_32_a_handler_that_loads_another_url_does_not_serve_the_default_file(command, tmp_path):
    (command.folder / "team.toml").write_text('[one]\nhandler = "shop:run"')
    (command.folder / "shop.py").write_text(f"import os; os.environ['RECOVERY_URL'] = {command.url!r}; run = print")
    command.environment |= {"RECOVERY_URL": None, DATA_VARIABLE: str(tmp_path)}
    assert "sets RECOVERY_URL" in command.run("up", "--port", free_port(), "team.toml").err
    api = Api(command, "up", "--handler", "shop:run")
    assert "sets RECOVERY_URL" in next(line for line in api.process.stderr if "Error" in line)


@pytest.mark.slow
def test_options_that_can_never_work_end_it(command):
    ran = command.run("up", "--port", free_port(), "--queue", "code")
    assert ran.code == 2
    assert "--handler" in ran.err
    assert "Traceback" not in ran.err
