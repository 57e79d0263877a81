"""Large payloads through the service, on the page and in the commands (clauses 2.4, 8.24 and 14.6)."""

import pytest

from recovery import InvalidEnvelope, Message
from recovery.http import requests, routing
from recovery.http.large_bodies import LARGE_BYTES
from recovery.model.filters import TaskFilter
from recovery.queue import selection
from tests.http.webhooks import github, post
from tests.plugins.commands import on_sqlite
from tests.plugins.service import ApiInThread, Visitor

pytestmark = on_sqlite
LARGE = "x" * 300_000
MAIL = {"recovery:function": "mail", "to": [LARGE, "ada"], "user": 7}


@pytest.fixture
def clock():
    """The commands use the real time."""


@pytest.fixture
def queue(open_queue):
    return open_queue(principal="shop")


@pytest.mark.slow
def test_2_4_the_largest_payload_and_result_pass_the_service(remote):
    largest = {"a": "x" * (2**25 - 8)}
    task_id = remote.send("default", largest).task_id
    claim = remote.claim("w")
    remote.finish(claim, claim.payload)
    is_equal = remote.result(task_id, 0) == largest  # pytest would take minutes to print a difference.
    assert is_equal
    with pytest.raises(InvalidEnvelope, match="json_bytes_max"):
        remote.send("default", {"a": "x" * 2**25})


def test_2_4_a_body_with_too_many_values_is_refused_before_it_is_parsed(api, token, monkeypatch):
    """Commas and brackets in strings do not count."""
    monkeypatch.setattr(requests, "BODY_BYTES_MAX", 100)
    monkeypatch.setattr(requests, "BODY_VALUES_MAX", 50)
    assert api.call("POST", "/v1/tasks", {"to": "default", "payload": {"a": '\\",[{' * 99}}, token)[0] == 202
    status, problem = api.call("POST", "/v1/tasks", {"to": "default", "payload": {"a": ["\\"] * 99}}, token)
    assert (status, problem["limit"]) == (413, 50)


def test_8_25_a_large_body_is_parsed_outside_the_event_loop(api, token, monkeypatch):
    """Meanwhile, the service answers small requests."""
    answers = []

    def parse(data):
        if len(data) > LARGE_BYTES:
            answers.append(api.call("POST", "/v1/tasks", {"to": "default", "payload": {}}, token)[0])
        return requests.parse_json(data)

    monkeypatch.setattr(routing, "parse_json", parse)
    assert api.call("POST", "/v1/tasks", {"to": "default", "payload": MAIL}, token)[0] == 202
    assert answers == [202]


@pytest.mark.parametrize(("settings", "status"), [({}, 413), ({"json_bytes_max": 2**25}, 202)])
def test_14_6_a_webhook_has_small_limits_unless_the_setting_is_given(queue, database_url, settings, status):
    with ApiInThread(database_url, **settings) as api:
        assert post(api, github(queue), {"text": "x" * 2**20})[0] == status
        assert post(api, github(queue, fields=["n"]), {"n": 1, "text": "x" * 2**22}, delivery="d-2")[0] == status


@pytest.mark.slow
def test_8_24_the_page_shows_excerpts_and_the_api_everything(queue, api, token):
    task_id = queue.send("default", MAIL).task_id
    queue.finish(queue.claim("w"), LARGE)
    visitor = Visitor(api, "ops", operates=True)
    for path in ("/", "/tasks", f"/tasks/{task_id}", "/tasks?q=user%3D7"):
        assert "<300.0 kB>" in visitor.get(path).text, path
        assert len(visitor.html) < 50_000, path
    assert "skipped the long values in 1 large payload." in visitor.get("/tasks?q=ada").text
    assert "skipped" not in visitor.get("/tasks?argument=ada&queue=other").text
    (task,) = api.call("GET", "/v1/tasks?argument=ada", token=token)[1]
    assert (task["payload"], task["result"]) == (MAIL, LARGE)


@pytest.mark.slow
def test_8_24_the_commands_show_excerpts_and_json_everything(queue, command, api, token):
    task_id = queue.send("default", MAIL).task_id
    for place in ((), ("--url", api.url)):
        for arguments in (("list",), ("show", task_id), ("show", task_id, "--chain")):
            assert "<300.0 kB>" in command.run(*arguments, *place, RECOVERY_TOKEN=token).out
        found = command.run("list", "--argument", "ada", "--json", *place, RECOVERY_TOKEN=token)
        assert found.json_lines()[0]["payload"] == MAIL
    assert "skipped the long values in 1 large payload." in command.run("list", "--argument", "ada").err
    assert command.run("cancel", "--argument", "ada", "--yes").code == 0
    assert queue.task(task_id).state == "cancelled"


def test_a_bulk_retry_is_bounded_in_bytes(queue, monkeypatch):
    monkeypatch.setattr(selection, "BATCH_BYTES_MAX", 1_000_000)
    queue.send_all([Message("default", MAIL), Message("small", {})])
    assert selection.retry_batch_size(queue, TaskFilter(state="pending")) == 3
    assert selection.retry_batch_size(queue, TaskFilter(queue="small")) == selection.RETRY_BATCH


def test_8_2_a_search_for_a_size_says_why_it_finds_nothing(command, api):
    assert "or a size matches no task" in command.run("list", "--argument", "data=<5.0 MB>").err
    assert "or a size matches no task" in Visitor(api, "ops", operates=True).get("/tasks?q=data%3D%3C5.0+MB%3E").text
