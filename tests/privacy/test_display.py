"""The page and the commands mask by one rule, wherever a text comes from (clause 8.21)."""

import html
import re

import pytest

from recovery import App, Queue, handlers
from recovery.testing import run_claimable
from tests.plugins.service import ApiInThread, Visitor

MARK = "Zq9xW7"
URL = f"https://me:{MARK}@a.test/f?token={MARK}&X-Amz-Signature={MARK}"
LONG_URL = f"https://me:{MARK * 60}@a.test/"


@pytest.fixture
def task_ids(command):
    """The ids of a done task, a workflow, its question, and a task with its approval. Each has URLs with secrets."""
    app = App()

    @app.handler("fetch")
    def fetch(payload):
        handlers.progress(URL)
        handlers.log(URL)
        return {URL: URL}

    @app.handler("flow")
    def flow(payload, task):
        task.once(str, LONG_URL)
        task.ask("ann", f"{LONG_URL} {URL}", [URL, "no"])

    app.handler("deploy", approval="ann")(lambda payload: None)
    with Queue.open(command.url, principal="shop") as queue:
        queue.send("fetch", {"question": LONG_URL}, key=URL)
        queue.send("flow", {}, title=URL)
        queue.send("deploy", {"from": URL})
        run_claimable(queue, app)
        assert len(queue.questions()) == 2
        return [task.task_id for task in queue.tasks(newest=False)]


@pytest.mark.slow
def test_8_21_a_viewer_sees_no_secret_of_a_url(command, task_ids):
    with ApiInThread(command.url) as api:
        viewer = Visitor(api, "viewer", operates=True)
        pages = ["/", "/tasks", "/questions", *(f"/tasks/{task_id}" for task_id in task_ids)]
        shown = {page: viewer.get(page).html for page in pages}
        shown["status"] = command.run("status").out
        token = api.queue.create_token("viewer", operates=True)
        commands = [["list"], ["questions"], ["logs", task_ids[0]], ["show", task_ids[1], "--chain"]]
        for words in [*commands, *(["show", task_id] for task_id in task_ids)]:
            ran = command.run(*words, "--url", api.url, RECOVERY_TOKEN=token)
            assert ran.out
            shown[" ".join(words)] = ran.out + ran.err
    assert {place: re.findall(f".{{0,60}}{MARK}", text)[:1] for place, text in shown.items() if MARK in text} == {}
    assert "X-Amz-Signature=***" in shown[f"/tasks/{task_ids[0]}"]


def test_8_21_wait_masks_the_url_in_a_reason_that_is_stored_whole(command):
    with Queue.open(command.url, principal="shop") as queue:
        task_id = queue.send("fetch", {}).task_id
        queue.fail(queue.claim("worker", ["fetch"]), URL, retryable=False)
        assert URL in queue.task(task_id).reason
    error = command.run("wait", task_id).err
    assert (MARK in error, "X-Amz-Signature=***" in error) == (False, True)


@pytest.mark.slow
def test_8_21_whoever_may_answer_sees_it_whole_and_data_stays_exact(command, task_ids):
    with ApiInThread(command.url) as api:
        assert html.unescape(Visitor(api, "ann", answers=True).get("/questions").html).count(URL) == 3
        token = api.queue.create_token("ann", answers=True)
        assert command.run("questions", "--url", api.url, RECOVERY_TOKEN=token).out.count(URL) == 3
    assert command.run("questions").out.count(URL) == 3
    assert command.run("wait", task_ids[0]).out.count(URL) == 2
    assert URL in command.run("logs", task_ids[0], "--json").out


@pytest.mark.slow
def test_8_21_the_pages_own_links_keep_a_filter_by_key(command):
    with ApiInThread(command.url) as api:
        with Queue.open(command.url, principal="shop") as queue:
            queue.send("fetch", {}, key="order-7")
        page = Visitor(api, "root", operates=True).get("/tasks?state=pending&key=order-7").html
    assert ("key=order-7" in page, "***" in page) == (True, False)
