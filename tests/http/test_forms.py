"""Each form of the page acts once and tells the truth, and a refused one comes back with its text (clause 8.17)."""

import html
import re
from concurrent.futures import ThreadPoolExecutor
from copy import copy
from urllib.parse import urlencode

import pytest

from recovery import Message, WorkerSlots
from recovery.http.views import bulk
from tests.plugins.commands import on_sqlite
from tests.plugins.service import Visitor
from tests.plugins.steps import started

OVERRIDE = "\u202e"


@pytest.fixture
def firm(open_queue):
    return open_queue(principal="firm", lease_seconds=600, delivery_attempts=1)


@pytest.fixture
def boss(api):
    return Visitor(api, "boss", operates=True, answers=True)


@pytest.fixture
def owner(api):
    """Somebody who has signed in by the link, and so may send to any queue."""
    return Visitor(api, cookie=api.page(api.pages.link("boss"))[2]["set-cookie"].partition(";")[0])


def one_after_the_other(visitor, path, **fields):
    return [copy(visitor).post(path, **fields) for _ in range(2)]


def at_once(visitor, path, **fields):
    with ThreadPoolExecutor(2) as pool:
        return list(pool.map(lambda _: copy(visitor).post(path, **fields), range(2)))


both_orders = pytest.mark.parametrize("twice", [one_after_the_other, at_once])


def failed_task(queue):
    task_id = queue.send("default", {}).task_id
    queue.fail(queue.claim("w"), "no", retryable=False)
    return task_id


def question_path(queue):
    started(queue, lambda payload, task: task.ask("boss", "Which?"))
    return f"/tasks/{queue.questions()[0].task_id}"


def text_in(visitor, name):
    """Return the text of a form's field."""
    field = re.search(rf'name="{name}"[^>]*?(?: value="([^"]+)"|>\n([^<]*)</textarea>)', visitor.html)
    return html.unescape(field[1] or field[2])


@pytest.mark.slow
@both_orders
@pytest.mark.parametrize("overlap", [True, False])
def test_8_17_a_schedules_form_sends_one_task(firm, boss, twice, overlap):
    firm.add_schedule("nightly", "0 2 * * *", Message("default", {}), overlap=overlap)
    first_form = copy(boss.get("/"))
    answers = twice(first_form, "/schedules?name=nightly")
    (task,) = firm.tasks()
    assert [(answer.status, task.task_id in answer.text) for answer in answers] == [(200, True)] * 2
    firm.cancel(task.task_id)
    boss.get("/").post("/schedules?name=nightly")
    assert task.task_id in first_form.post("/schedules?name=nightly").text
    assert firm.count_tasks() == 2


@both_orders
@pytest.mark.parametrize(
    ("path", "options", "done"),
    [
        ("/all/cancel?state=pending", {}, "cancelled"),
        ("/all/cancel?queue=default", {"key": "k"}, "cancelled"),
        ("/all/retry?state=expired", {"deadline": 1}, "retried"),
        ("/all/close?state=expired", {"deadline": 1}, "resolved"),
    ],
)
def test_8_17_a_bulk_form_counts_its_tasks_once(firm, boss, monkeypatch, twice, path, options, done):
    monkeypatch.setattr(bulk, "RETRY_BATCH", 3)
    firm.cancel(firm.send("default", {}).task_id)  # This one is not the form's.
    firm.send_all([Message("default", {}, **options)] * 7)
    answers = twice(boss.get(path), path)
    while "so far" in answers[1].text:
        answers = twice(answers[1], path)
    assert f"7 tasks {done} Back to the list" in answers[1].text
    assert firm.count_tasks(with_retried=True) == (15 if done == "retried" else 8)


@on_sqlite
def test_8_17_a_second_retry_shows_the_first_even_if_that_has_failed(firm, boss):
    path = f"/tasks/{failed_task(firm)}"
    boss.post(path, do="retry")
    firm.fail(claim := firm.claim("w"), "no", retryable=False)
    assert (claim.task_id in boss.post(path, do="retry").text, len(firm.tasks())) == (True, 2)


@on_sqlite
@both_orders
def test_8_17_no_second_click_on_a_task_is_an_error(firm, boss, twice):
    failed, closed = failed_task(firm), failed_task(firm)
    while delivery := firm.claim_reply("d"):
        firm.settle(delivery, delivered=False, error="away")
    delayed = firm.send("default", {}, delay=60).task_id
    for task_id, do in (
        (failed, "replay"),
        (failed, "resolve"),
        (closed, "close"),
        (delayed, "run"),
        (delayed, "cancel"),
    ):
        assert [answer.status for answer in twice(boss, f"/tasks/{task_id}", do=do, result="1")] == [200, 200], do


@on_sqlite
@both_orders
def test_8_17_a_second_click_does_not_count_against_the_rate(api, firm, clock, twice):
    path = f"/tasks/{failed_task(firm)}"
    visitor = Visitor(api, "firm", sends_to=["default"], rate="1/minute")
    assert [answer.status for answer in twice(visitor, "/send", to="default", text="Do it.")] == [200, 200]
    clock.advance(60)
    assert [answer.status for answer in twice(visitor, path, do="retry")] == [200, 200]
    assert len(firm.tasks()) == 3


@on_sqlite
def test_8_17_signing_out_twice_leads_to_the_sign_in_page(api, boss):
    status, _, headers = api.page("/logout", urlencode(boss.hidden))
    assert (status, headers["location"], "set-cookie" in headers) == (303, "/login", False)


@on_sqlite
def test_8_17_a_cancel_says_that_it_was_too_late(firm, boss):
    path = f"/tasks/{firm.send('default', {}).task_id}"
    boss.get(path)
    firm.finish(firm.claim("w"), None)
    assert boss.post(path, do="cancel", why="wrong customer").status == 409
    assert re.search("too late to cancel .* done in default.* What you wrote wrong customer", boss.text)


@pytest.mark.slow
@on_sqlite
def test_8_17_a_refused_form_comes_back_with_its_text(firm, boss):
    path = f"/tasks/{failed_task(firm)}"
    assert boss.post(path, do="resolve", place=path, result="</textarea><evil>", why="paid").status == 422
    assert (text_in(boss, "result"), text_in(boss, "why")) == ("</textarea><evil>", "paid")
    assert (boss.html.count('class="action" open'), "not valid JSON" in boss.text) == (1, True)
    assert "What you wrote" not in boss.text

    assert boss.post(question_path(firm), do="answer", answer=" ").status == 422
    assert (text_in(boss, "answer"), "The answer is missing" in boss.text) == (" ", True)

    assert boss.get("/tasks?queue=mail&since=yesterday").status == 422
    assert (text_in(boss, "queue"), text_in(boss, "since")) == ("mail", "yesterday")
    assert "Write “Received since” as an age" in boss.text

    firm.add_schedule("nightly", "0 2 * * *", Message("default", {}))
    firm.run_schedule("nightly")
    path = "/schedules?name=nightly"
    assert boss.post(path, do="run", place=path, why="once more").status == 409
    assert (text_in(boss, "why"), "must not overlap" in boss.text) == ("once more", True)


@pytest.mark.slow
@on_sqlite
def test_8_17_an_answer_that_comes_second_is_not_lost(firm, boss):
    path = question_path(firm)
    firm.answer(firm.questions()[0].task_id, "This one.", by="boss")
    assert "What you wrote That <evil> one." in boss.post(path, do="answer", answer="That <evil> one.").text


@pytest.mark.slow
@on_sqlite
def test_8_17_text_outlives_the_sign_in(api, firm, boss, unchanged):
    path, token = question_path(firm), firm.create_token("boss", answers=True)
    expired = boss.get(path)
    expired.cookie = ""
    with unchanged():
        assert "You were signed out" in expired.post(path, do="answer", answer='The "long"\r\none.').text
        assert "unknown, used, revoked or expired" in expired.post("/login", token="wrong").text
    body = urlencode(expired.hidden | {"token": token})
    status, _, headers = api.page("/login", body)  # This stores a session.
    assert (status, headers["location"]) == (307, path)
    with unchanged():
        renewed = Visitor(api, cookie=headers["set-cookie"].partition(";")[0]).get(path, body)
    assert (text_in(renewed, "answer"), token in renewed.html) == ('The "long"\none.', False)
    assert "boss answered at" in renewed.post(path, answer="The long one.").text


@on_sqlite
def test_8_17_the_text_of_another_sites_form_does_not_come_back(api, firm, boss):
    path, body = question_path(firm), urlencode(boss.hidden | {"do": "answer", "answer": "planted"})
    for cookie, expected in ((boss.cookie, 403), ("", 303)):
        status, page, _ = api.page(path, body, Cookie=cookie, **{"Sec-Fetch-Site": "same-site"})
        assert (status, "planted" in page) == (expected, False)


@on_sqlite
def test_8_17_a_slip_in_a_name_makes_no_queue(firm, owner):
    assert owner.post("/send", to=" ", text="Do it.").status == 422
    owner.post("/send", to="echo ", text="Do it.")
    assert "do-pause" not in owner.get("/tasks?queue=mial").html
    for query in ("queue=mial", "queue=mial&tenant=a"):
        assert "Check its spelling" in owner.post(f"/queues?{query}", do="pause").text
    assert [status.queue for status in firm.queues()] == ["echo"]
    firm.cancel(firm.tasks()[0].task_id)
    firm.note_worker("w", ["mail"])
    for name in ("echo", "mail"):
        assert "do-pause" in owner.get(f"/tasks?queue={name}").html
        assert "The queue is paused" in owner.post(f"/queues?queue={name}", do="pause").text


@on_sqlite
def test_8_17_the_form_sends_no_task_function(firm, owner):
    """Only its App can encrypt its arguments, and add its key and tenant."""
    text = '{"recovery:function": "charge", "card": "4242"}'
    refused = owner.get("/send").post("/send", to="default", text=text, format="json")
    assert (refused.status, firm.count_tasks()) == (422, 0)
    assert "send() in Python" in refused.html
    assert 'name="function"' not in refused.html


@pytest.mark.slow
def test_17_8_a_pause_is_not_the_reason_for_another_tenants_backlog(firm, boss):
    firm.note_worker("w", ["default"], slots=[WorkerSlots(("default",), 1, 1)])
    firm.send("default", {})
    firm.claim("w")
    firm.pause("default", tenant="a")
    firm.send("default", {}, tenant="a")
    assert "Tasks wait because their tenants are paused" in boss.get("/").text
    firm.send_all([Message("default", {}, tenant="b")] * 60)
    assert "Tasks wait because" not in boss.get("/").text
    assert "1 of 1 slots busy" in boss.text
    firm.limit("default", per_tenant=1)
    firm.claim("w")
    assert "Tasks wait because their tenants are limited to 1 at a time" in boss.get("/").text


def test_17_13_the_page_names_five_more_paused_tenants_and_unpauses_them(firm, boss):
    for tenant in "abcdefgh":
        firm.pause("default", "ada", "unpaid", tenant=tenant)
    firm.send("default", {}, tenant="a")
    assert re.findall(r"The tenant (\w) is paused by ada: unpaid Unpause", boss.get("/").text) == list("bcdef")
    assert "2 more tenants are paused" in boss.text
    boss.post(html.unescape(re.search(r'action="([^"]*tenant=b)"', boss.html)[1]), do="unpause")
    assert [pause.tenant for pause in firm.queues()[0].limit.paused_tenants] == list("acdefgh")


@pytest.mark.slow
@on_sqlite
def test_1_6_no_page_shows_a_direction_override_and_its_forms_still_find_the_name(firm, owner):
    name = f"mail{OVERRIDE}"
    firm.note_worker(name, [name])
    firm.add_schedule(name, "0 2 * * *", Message(name, {}, title=name))
    firm.pause(name, name, name, tenant=f"other{OVERRIDE}")
    task_id = firm.send(name, {name: name}, tenant=name, key=name, message_id=name, title=name).task_id
    query = urlencode({"queue": name, "tenant": name})
    for path in ("/", "/send", f"/tasks/{task_id}", f"/all/cancel?{query}", f"/tasks?{query}"):
        assert OVERRIDE not in re.sub('<input type="hidden"[^>]*>', "", owner.get(path).html), path
    shown = text_in(owner, "queue")
    assert "1 task matches" in owner.get(f"/tasks?{urlencode({'queue': shown, 'exact': owner.hidden['exact']})}").text
    owner.post("/send", to=shown, text="Do it.", exact="")
    assert [task.queue for task in firm.tasks()] == [name, name]


@on_sqlite
def test_the_status_has_the_stage_received(firm, boss):
    task_id = firm.send("default", {}, message_id="order-77").task_id
    assert f"Received {firm.explain(task_id).received} Work" in boss.get(f"/tasks/{task_id}").text
