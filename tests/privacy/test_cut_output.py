"""A URL's token is masked before a program's output or an error is shortened (clause 8.21)."""

import json

import pydantic
import pytest

from recovery.agents.programs.output import ACTION_CHARACTERS, readable
from recovery.agents.programs.runs import tail
from recovery.testing import run_claimable
from tests.plugins.databases import only_sqlite

TOKEN = "Q" * 30
URL = f"https://{TOKEN}@hooks.example/in"


def test_8_21_the_end_of_a_programs_errors_has_no_part_of_a_token(tmp_path):
    file = tmp_path / "errors"
    for length in range(100):
        file.write_text(f"Posting to {URL} {'.' * length}")
        assert "Q" not in tail(file, 80)
    assert tail(file, 80) == "." * 80


def test_8_21_an_agents_shortened_command_has_no_part_of_a_token():
    for length in range(ACTION_CHARACTERS - 70, ACTION_CHARACTERS):
        call = {"type": "tool_use", "name": "Bash", "input": {"command": f"echo {'.' * length} && git push {URL}"}}
        [line] = readable({"type": "assistant", "message": {"content": [call]}})
        assert line.startswith("[Bash] echo ...")
        assert "Q" not in line


@only_sqlite
@pytest.mark.parametrize(("value", "is_quoted"), [(URL, False), ("a" * 40 + "Q" * 40, True)])
def test_8_21_a_url_that_pydantic_has_shortened_is_not_stored(open_queue, value, is_quoted):
    queue = open_queue(principal="shop")
    task_id = queue.send("default", {}, max_attempts=1).task_id
    run_claimable(queue, lambda _: pydantic.TypeAdapter(int).validate_python(value))
    story = queue.explain(task_id)
    assert "valid integer" in story.task.reason
    assert ("QQQ" in json.dumps([story.task.reason, str(story)])) == is_quoted
