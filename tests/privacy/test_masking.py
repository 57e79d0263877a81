"""Declared secrets in errors, and the secrets of links in arguments (clause 8.21)."""

import html
import json
import logging
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import quote, quote_plus

import pytest
import sentry_sdk
from pydantic import SecretStr, TypeAdapter

import recovery
from recovery import App, InvalidEnvelope, Queue, handlers
from recovery.model.secrets import masked_urls
from recovery.testing import run_claimable
from tests.plugins.service import ApiInThread, Visitor

PATH = "/services/T01/Zq9xW7"
URL = f"https://hooks.test{PATH}"
LINK = "https://a.test/?token=Zq9xW7"
LOGS_ITS_REQUEST = f"""
import logging, recovery
app = recovery.App()
url = {URL!r}

@app.task
def notify(token_type):
    recovery.mask(url)
    logging.getLogger("shop").info("Using %s", token_type)
    logging.getLogger("httpx").info("POST %s", url, exc_info=ConnectionError(url), extra=dict(of=[OSError(url)]))
    key = "BEGIN KEY\\nQ7pem"
    recovery.mask(key)
    logging.getLogger("shop").info("Signing with %r", key, extra=dict(calls={{url: 1}}))
"""


@pytest.mark.parametrize("secret", [URL, SecretStr(URL)])
def test_8_21_a_declared_secret_is_masked_in_its_attempt_alone(open_queue, way, secret):
    @way.task(max_attempts=1)
    def notify(declares: bool):
        if declares:
            recovery.mask(secret)
            recovery.mask("for")
        raise recovery.Permanent(f"429 for {URL}, or with url: {PATH}")

    shop = open_queue(principal="shop")
    acks = [shop.send(notify.message(declares)) for declares in (True, False)]
    run_claimable(shop, way.app)
    masked, plain = (shop.task(ack.task_id).reason for ack in acks)
    assert "429 for ***, or with url: ***" in masked
    assert URL in plain


def test_8_21_a_thread_of_the_task_can_declare_it_but_on_start_cannot(open_queue, way):
    way.app.on_start(lambda: recovery.mask("not-declared"))

    @way.task(max_attempts=1)
    def notify():
        with ThreadPoolExecutor(1) as pool:
            pool.submit(recovery.mask, URL).result()
        raise ConnectionError(f"{URL} not-declared")

    shop = open_queue(principal="shop")
    task_id = shop.send(notify.message()).task_id
    run_claimable(shop, way.app)
    assert "*** not-declared" in shop.task(task_id).reason


def test_8_21_a_secret_is_declared_for_each_task_of_a_batch(open_queue):
    app = App()

    @app.task(batch=10)
    def notify(numbers: list[int]):
        recovery.mask(URL)
        return [None] + [ConnectionError(f"429 for {URL}")] * (len(numbers) - 1)

    shop = open_queue(principal="shop")
    shop.send_all([notify.message([number]) for number in range(20)])
    run_claimable(shop, app)
    errors = [task.last_error for task in shop.tasks(state="pending")]
    assert set(errors) == {"ConnectionError: 429 for ***"}


@pytest.mark.slow
def test_8_21_a_declared_secret_is_masked_in_the_workers_json_log(command):
    (command.folder / "shop.py").write_text(LOGS_ITS_REQUEST)
    with Queue.open(command.url, principal="shop") as queue:
        queue.send("default", {"recovery:function": "notify", "token_type": "Bearer"})
    ran = command.run("work", "--app", "shop:app", "--drain", "--log-format", "json")
    assert ('"POST ***"' in ran.err, "ConnectionError: ***" in ran.err, PATH in ran.err) == (True, True, False)
    assert "Using ***" in ran.err
    assert "Signing with '***'" in ran.err


@pytest.mark.slow
@pytest.mark.parametrize("form", [str, repr, json.dumps, quote, quote_plus, html.escape, str.encode])
def test_8_21_each_form_is_masked_everywhere_before_it_is_shortened(open_queue, way, caplog, form):
    secret = "Zq9xW7 +/=é'\n<" + "Zq9xW7" * 4000

    @way.task(max_attempts=1)
    def notify(password: str):
        text = f"{form(password)} at {URL}"
        handlers.progress(text)
        handlers.log(text)
        logging.getLogger("recovery").warning("Using %s", text)
        raise ValueError(text) from OSError(text)

    shop = open_queue(principal="shop")
    task_id = shop.send(notify.message(secret)).task_id
    run_claimable(shop, way.app)
    story = shop.explain(task_id)
    log = shop.logs(task_id)
    texts = [log.progress, log.output, caplog.text, story.task.reason, story.wrapped_errors[0].text]
    assert [("***" in text, text.count("Zq9xW7")) for text in texts] == [(True, 1)] * 3 + [(True, 0)] * 2


@pytest.mark.parametrize("batch", [None, 10])
def test_8_21_a_sentry_event_has_no_secret_and_no_variables(open_queue, way, sentry_events, batch):
    way.app.report_to_sentry()
    secret = "hunter2".upper()

    @way.task(batch=batch)
    def notify(numbers: list[int]):
        recovery.mask(secret)
        sentry_sdk.set_extra("error", OSError(secret))
        sentry_sdk.add_breadcrumb(message=f"POST {URL} {secret}", data={"url": URL, "http.query": "code=Zq9xW7"})
        error = ValueError(f"{secret} for {URL}")
        if batch:
            return [error] * len(numbers)
        raise error

    shop = open_queue(principal="shop")
    shop.send_all([notify.message([number]) for number in range(5)])
    run_claimable(shop, way.app)
    assert {event["exception"]["values"][0]["value"] for event in sentry_events} == {"*** for https://hooks.test"}
    assert sentry_events[0]["breadcrumbs"]["values"][0]["data"] == {"url": "https://hooks.test"}
    assert [word for word in (secret, PATH, "'vars'") if word in str(sentry_events)] == []


def test_8_21_a_tasks_own_sentry_events_are_masked_too(open_queue, way, sentry_events):
    way.app.report_to_sentry()
    secret = "hunter2".upper()

    @way.task()
    def notify():
        recovery.mask(secret)
        sentry_sdk.capture_message(f"Using {secret}")
        try:
            raise ValueError(secret)
        except ValueError:
            sentry_sdk.capture_exception()

    shop = open_queue(principal="shop")
    shop.send(notify.message())
    run_claimable(shop, way.app)
    assert (len(sentry_events), [word for word in (secret, "'vars'") if word in str(sentry_events)]) == (2, [])


@pytest.mark.parametrize("error", ["quoted by the handler", "shortened by pydantic"])
def test_8_21_another_error_does_not_carry_a_secret_in(open_queue, way, error):
    @way.task(max_attempts=1)
    def notify():
        if error == "shortened by pydantic":
            recovery.mask(secret := "Zq9xW7" * 20)
            TypeAdapter(int).validate_python(secret)
        try:
            raise ConnectionError(f"429 for {URL}")
        except ConnectionError as cause:
            raise recovery.Permanent(f"The chat is down: {cause}") from cause

    shop = open_queue(principal="shop")
    task_id = shop.send(notify.message()).task_id
    run_claimable(shop, way.app)
    assert (shop.task(task_id).state, "Zq9xW7" in shop.task(task_id).reason) == ("failed", False)


def test_8_21_outside_a_task_it_only_checks_the_type():
    assert recovery.mask(URL) is None
    with pytest.raises(InvalidEnvelope, match="a str or a SecretStr, not bytes"):
        recovery.mask(URL.encode())


@pytest.mark.slow
@pytest.mark.parametrize("others", [{}, {"recovery:function": "mail"}, {"prompt": f"Open {LINK}"}])
def test_8_21_a_links_token_is_masked_for_people_only(command, others):
    with Queue.open(command.url, principal="shop") as queue:
        task_id = queue.send("mail", {"an_id": 7, "link": LINK, **others}).task_id
        queue.finish(queue.claim("worker", queues=["mail"]), "https://a.test/?sig=for-you")
    with ApiInThread(command.url) as api:
        visitor = Visitor(api, "root", operates=True)
        shown = [command.run("list").out, command.run("show", task_id).out]
        shown += [visitor.get(path).html for path in ("/tasks", f"/tasks/{task_id}")]
    assert [("token=***" in text, "Zq9xW7" in text) for text in shown] == [(True, False)] * 4
    assert "sig=***" in shown[-1]
    listing = command.run("list", "--argument", f"link={json.dumps(LINK)}", "--json")
    assert [task["task_id"] for task in listing.json_lines()] == [task_id]
    assert LINK in command.run("show", task_id, "--json").out


def test_8_2_a_masked_link_selects_no_task(open_queue):
    """Otherwise, a line that is copied from a list would cancel all the tasks that look the same."""
    queue = open_queue(principal="shop")
    for key in ("SHOP-1", "SHOP-2"):
        queue.send("default", {"recovery:function": "fetch", "path": f"/issues?key={key}"})
    assert queue.count_tasks(argument='fetch(path="/issues?key=SHOP-2")') == 1
    assert queue.count_tasks(argument='fetch(path="/issues?key=***")') == 0
    assert queue.count_tasks(argument='path="/issues?key=***"') == 0


def test_8_21_a_steps_label_is_masked_before_it_is_shortened(open_queue):
    prompt = f"Read postgresql://reports:{'Zq9xW7' * 20}@db.test/shop"
    queue = open_queue(principal="shop")
    app = App()
    flow = app.task(lambda task: task.call("coder", {"prompt": prompt}), name="flow", steps=True)
    task_id = queue.send(flow.message()).task_id
    run_claimable(queue, app)
    (step,) = queue.explain(task_id).steps
    assert step.label == "Read postgresql://reports:***@db.test/shop"


@pytest.mark.parametrize(
    ("url", "shown"),
    [
        ("https://hunter2@host/repo.git", "https://***@host/repo.git"),
        ("git+HTTPS://hunter2:x-oauth-basic@host/a@v1", "git+HTTPS://***@host/a@v1"),
        ("wss://hunter2:@host", "wss://***@host"),
        ("https://host/?next=%2Fa%3Fb%3D1%26token%3Dhunter2&c=2", "https://host/?next=***&c=2"),
        ("https://host/?state=token%3dhunter2", "https://host/?state=***"),
        ("https://host/?url=https%3A%2F%2Fhunter2%40host", "https://host/?url=***"),
        ("https://host/?next=%252Fa%253Fsig%253Dhunter2", "https://host/?next=***"),
        ("https://host/?state=%7B%22token%22%3A%22hunter2%22%7D", "https://host/?state=***"),
        ("https://host/?next=%2Fa%3Fpage%3D2&to=ada%40example.org", None),
        ("https://host/@ada and https://host,ada@example.org", None),
        ("https://host|ada@example.org https://host/?q=%7B%22max_tokens%22%3A5%7D", None),
        (r"https://host;ada@example.org https://host\nada@example.org", None),
        ("ssh://git@host/repo.git or postgresql://shop@host/shop", None),
    ],
)
def test_8_21_a_token_is_masked_before_the_host_and_inside_a_parameter(url, shown):
    assert masked_urls(url) == (shown or url)
    assert masked_urls(shown or url) == (shown or url)


def test_8_21_a_search_cannot_guess_a_token_letter_by_letter(open_queue):
    queue = open_queue(principal="shop")
    queue.send("default", {"recovery:function": "clone", "url": "https://hunter2@host"})
    searches = ('clone(url="https://…', 'clone(url="https://h…', 'clone(url="https://x…', "https://hunter2@host")
    assert [len(queue.tasks(argument=search)) for search in searches] == [1, 0, 0, 1]
    assert [queue.tasks(argument=f'clone(url="https://{rest}') for rest in ('***@host")', "**…")] == [[], []]
