"""A handler reads the same response in each run if it catches an error of httpx or requests (clause 11.40)."""

from io import BytesIO

import pytest
import sqlalchemy as sa

from recovery import App
from recovery.testing import run_request

httpx = pytest.importorskip("httpx")
requests = pytest.importorskip("requests")

BODY = b'{"code": "no funds"}'
HEADERS = {"X-Request-Id": "r7", "Set-Cookie": "marked-cookie"}
REQUEST = {"headers": {"X-Login": "marked-login"}, "json": {"card": "marked-card"}}


@pytest.fixture
def queue(open_queue):
    return open_queue(principal="shop")


def post_with_httpx(url):
    request = httpx.Request("POST", url, **REQUEST)
    httpx.Response(402, headers=HEADERS, content=BODY, request=request).raise_for_status()


def post_with_requests(url):
    response = requests.Response()
    response.status_code, response.url, response.raw = 402, url, BytesIO(BODY)
    response.headers.update(HEADERS)
    response.request = requests.Request("POST", url, **REQUEST).prepare()
    response.raise_for_status()


@pytest.mark.parametrize("query", ["page=2", "page_token=marked-token"])
@pytest.mark.parametrize(("post", "flag"), [(post_with_httpx, "is_success"), (post_with_requests, "ok")])
def test_11_40_each_run_of_a_handler_reads_the_same_response(queue, engine, post, flag, query):
    app, seen = App(), []

    @app.handler("pay", permanent=(httpx.HTTPStatusError, requests.HTTPError))
    def pay(_, task):
        try:
            task.once(post, f"https://bank.example/pay?{query}")
        except (httpx.HTTPStatusError, requests.HTTPError) as error:
            response, request = error.response, error.request
            answer = (response.text, response.json(), response.headers["x-request-id"], getattr(response, flag))
            seen.append((answer, request.method, repr(request.url), str(error)))
            queue.send("alerts", {"text": str(error)})
        task.sleep(1)

    assert run_request(queue, app, queue.send("pay", {}).task_id).state == "done"
    assert seen == [((BODY.decode(), {"code": "no funds"}, "r7", False), "POST", *seen[0][2:])] * 2
    assert queue.count_tasks(queue="alerts") == 1
    with engine.connect() as connection:
        assert "marked-" not in str([*connection.scalars(sa.text("SELECT reason FROM journal"))])


def test_11_40_a_masked_error_that_nobody_catches_is_reported_like_any_other(queue):
    app = App()

    @app.handler("pay", permanent=httpx.HTTPStatusError)
    def pay(_, task):
        task.once(post_with_httpx, "https://bank.example/pay?token=marked-token")

    task = run_request(queue, app, queue.send("pay", {}).task_id)
    assert (task.state, task.attempts, "marked" in task.reason) == ("failed", 1, False)
    assert task.reason.startswith("HTTPStatusError: Client error '402")
    assert "at test_http_errors.py" in task.reason
