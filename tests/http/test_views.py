"""The page without a browser: its forms, its figures, and who sees what."""

import html
import re
from urllib.parse import urlencode

import pytest
import sqlalchemy as sa

from recovery import Message, handlers
from recovery.http.views import bulk
from recovery.operations import activity
from recovery.worker import Worker
from tests.plugins.commands import on_sqlite
from tests.plugins.garbage import reaches_recursion_limit
from tests.plugins.service import Visitor
from tests.plugins.steps import started


@pytest.fixture
def firm(open_queue):
    return open_queue(principal="firm", lease_seconds=600)


def ask(payload, task):
    handlers.progress("secret progress <evil>")
    handlers.log("secret output <evil>")
    return task.ask("boss", "Publish <evil>?", choices=["yes <evil>\u202e", "no"])


@pytest.mark.slow
def test_only_who_has_the_right_answers_and_only_once(api, firm, unchanged):
    request = started(firm, ask, message_id="secret request")
    path = f"/tasks/{firm.questions()[0].task_id}"
    boss, operator = Visitor(api, "boss", answers=True), Visitor(api, "root", operates=True)
    others = [operator, Visitor(api, "boss"), Visitor(api, "firm", operates=True, answers=True)]
    with unchanged():
        for visitor in others:
            assert 'name="choice"' not in visitor.get("/").html
            assert visitor.post(path, do="answer", choice=0).status in (403, 404)
        assert boss.post(path, do="answer", choice=2).status == 422
        assert boss.post(path, do="answer", answer="maybe").status == 409
    assert f"firm asks boss For the request {request[:12]}" in boss.get("/").text
    assert "secret" not in boss.text + boss.get(path).text
    assert "For the request secret request" in operator.get("/").text
    for _ in range(2):
        assert "boss answered at" in boss.post(path, do="answer", choice=0).text
    assert "already answered" in boss.post(path, do="answer", choice=1).text
    assert firm.tasks()[0].result == "yes <evil>\u202e"
    story = operator.get(f"/tasks/{request}").text
    assert all(words in story for words in ("boss answered yes", "secret progress <evil>", "secret output <evil>"))


@pytest.mark.slow
@on_sqlite
def test_6_9_no_page_shows_or_changes_what_is_not_theirs(api, firm, unchanged):
    """Every route of the page: for another principal, for nobody, and with a form of another site."""
    request = started(firm, ask, reply_to="reader")
    failed = firm.send("request", {"prompt": "secret"}, deadline=1, reply_to="reader").task_id
    firm.add_schedule("secret", "0 2 * * *", Message("code", {}))
    tasks = [f"/tasks/{task.task_id}" for task in firm.tasks()]
    filters = [{"state": "expired"}, {"queue": "request"}, {"sender": "firm"}, {"root": request}]
    calls = {
        "/": [("/", {})],
        "/questions": [("/questions", {})],
        "/tasks": [("/tasks", wanted) for wanted in filters],
        "/tasks/{task:path}": [
            (path, {"do": do, "answer": "no"}) for path in tasks for do in ("cancel", "retry", "answer")
        ],
        "/all/{action}": [(f"/all/{action}", wanted) for action in ("retry", "cancel") for wanted in filters],
        "/send": [("/send", {"to": "code", "text": "Do it."})],
        "/schedules": [("/schedules", {"name": "secret"})],
        "/queues": [("/queues", {"queue": "request", "do": "pause"})],
    }
    assert {route.path for route in api.pages.routes()} == {*calls, "/login", "/login/{code}", "/logout", "/static"}
    other, reader = (Visitor(api, name, sends_to=["request"], answers=True) for name in ("other", "reader"))
    operator, form = Visitor(api, "boss", sends_to=["code"], operates=True, answers=True), other.hidden["form"]
    assert "secret 0 2 * * * UTC" in operator.get("/").text
    with unchanged():
        for path, fields in (call for route in calls.values() for call in route):
            place = f"{path}?{urlencode(fields)}"
            assert not re.search("secret|Publish", other.get(place).text + other.post(place, form=form, **fields).text)
            assert other.status < 500
            assert api.page(place, urlencode(fields))[0] in (303, 405)
            assert operator.post(place, form=form, **fields).status in (403, 405)
        for task_id in (request, failed):
            assert not re.search("secret|Publish", reader.get(f"/tasks/{task_id}").text)
            assert reader.status == 200


@pytest.mark.slow
@reaches_recursion_limit
def test_a_form_sent_twice_gives_one_task(api, queue):
    shop = Visitor(api, "shop", sends_to=["code"])
    form = shop.hidden | {"to": "code", "text": "Fix\r\n</textarea><evil>"}
    for changes, status in (({"format": "json"}, 422), ({"to": "other"}, 403), ({"message_id": "x" * 999}, 422)):
        assert shop.post("/send", **form | changes).status == status
        assert "Fix </textarea><evil>" in shop.text
    for text in ("[]", '{"n": NaN}', " ", "[" * 100_000):
        assert shop.post("/send", **form | {"format": "json", "text": text}).status == 422
    for text in (form["text"], form["text"], "Edited"):
        assert shop.get("/send", urlencode(form | {"text": text})).status == 200
    shop.get("/send").post("/send", to="code", text="Edited")
    assert [task.payload["prompt"] for task in queue.tasks()] == ["Edited", "Edited", "Fix\n</textarea><evil>"]
    assert Visitor(api, "root", operates=True).post("/send", to="code", text="Do it.").status == 403


@pytest.mark.slow
@pytest.mark.parametrize(("path", "deadline"), [("/all/retry?state=expired&", 1), ("/all/cancel?", None)])
def test_all_of_a_filter_but_none_that_came_later(api, firm, clock, monkeypatch, path, deadline):
    monkeypatch.setattr(bulk, "RETRY_BATCH", 2)
    acks = firm.send_all([Message(name, {}, deadline=deadline, key="k") for name in ("code", "code", "code", "other")])
    visitor = Visitor(api, "root", operates=True).get(f"{path}queue=code")
    assert "3 tasks?" in visitor.text
    form = visitor.hidden
    clock.advance(1)
    acks.append(firm.send("code", {}, deadline=deadline))
    assert re.search(r"2 tasks \w+ so far", visitor.post(path, why="a <evil> reason").text)
    assert re.search(r"3 tasks \w+ Back", visitor.post(path).text)
    assert re.search(r"2 tasks retried so far|3 tasks cancelled Back", visitor.post(path, **form).text)
    assert ["a <evil> reason" in str(firm.explain(ack.task_id)) for ack in acks] == [True] * 3 + [False] * 2
    assert visitor.get(path, urlencode({"form": form["form"]})).status == 422  # No filter.


@pytest.mark.slow
@on_sqlite
def test_the_rate_of_a_token_holds_for_every_form(api, firm, clock, unchanged):
    acks = firm.send_all([Message("code", {}, deadline=1)] * 3)
    visitor = Visitor(api, "firm", sends_to=["code"], rate="2/minute").get(path := "/all/retry?state=expired")
    assert "2 tasks retried so far Waiting" in visitor.post(path).post(path).text
    form = visitor.hidden
    with unchanged():
        assert visitor.post("/send", to="code", text="Do it.").status == 429
        assert visitor.post(f"/tasks/{acks[2].task_id}", do="retry").status == 429
    clock.advance(60)
    assert "3 tasks retried Back" in visitor.post(path, **form).text


@pytest.mark.slow
def test_the_chart_and_the_tree(api, firm, clock):
    firm.send("default", {}, deadline=1)
    clock.advance(7_200)
    request = firm.send("default", {}).task_id
    clock.advance(20)
    claim = firm.claim("w")
    clock.advance(30)
    firm.finish(claim, {"cost_usd": 0.25}, then=[Message("default", {})])
    clock.advance(40)
    claim = firm.claim("w")
    clock.advance(10)
    firm.finish(claim, {"cost_usd": 1})
    visitor = Visitor(api, "root", operates=True)
    assert "Done 2 Failed 0 Failed attempts 0 Mean wait 30 s" in visitor.get("/").text
    assert re.findall(r'class="done" x="(\d+)', visitor.html) == ["58", "59"]
    assert "Done 2 Failed 1 Failed attempts 0 Mean wait 30 s" in visitor.get("/?period=day").text
    assert visitor.get("/?period=year").status == 422
    assert "Mean wait" not in Visitor(api, "firm").get("/").text
    assert "2 tasks · 100 s · $1.25" in visitor.get(f"/tasks/{request}").text
    bars = re.findall(r'x="(\d+).0%" width="(\d+).0%"', visitor.html)
    assert bars == [("0", "50"), ("20", "30"), ("50", "50"), ("90", "10")]


@pytest.mark.slow
@pytest.mark.parametrize(("failed", "tolerance"), [(3, 0), (1_500, 127)])
def test_the_chart_samples_older_tasks_but_misses_no_rare_failure(api, queue, engine, monkeypatch, failed, tolerance):
    monkeypatch.setattr(activity, "EXACT_TASKS", 100)
    monkeypatch.setattr(activity, "SAMPLES", 20)
    row = {"queue": "q", "priority": 0, "max_attempts": 1, "received_at": 0, "deadline": 2_000, "fence": 1}
    row |= {"available_at": 880, "claimed_at": 900, "ended_at": 900}
    rows = [row | {"number": 2**33 + n, "state": "failed" if n < failed else "done"} for n in range(2_000)]
    with engine.begin() as connection:
        connection.execute(sa.insert(queue.settings.tables.tasks), rows)
    text = Visitor(api, "root", operates=True).get("/").text.replace(",", "")
    figures = re.search(r"Done ≈ (\d+) Failed (\d+) Failed attempts ≈ \d+ Mean wait ≈ 20 s", text)
    assert int(figures[1]) == pytest.approx(2_000 - failed, abs=127)
    assert int(figures[2]) == pytest.approx(failed, abs=tolerance)


@on_sqlite
def test_8_17_signing_in_leads_to_the_wanted_page_and_to_no_other_site(api, firm):
    token, wanted = firm.create_token("boss"), "/tasks?queue=a%2Fb&state=asked"
    status, page, _ = api.page(api.page(wanted)[2]["location"])
    assert status == 200
    assert f'name="next" value="{html.escape(wanted)}"' in page
    assert html.escape(wanted) in api.page("/login", urlencode({"token": "wrong", "next": wanted}))[1]
    foreign = ("//a.example", "/\\a.example", "https://a.example", "/\t/a.example", "/tasks\n", "/login/code", "")
    for place, location in ((wanted, wanted), *((place, "/") for place in foreign)):
        assert api.page("/login", urlencode({"token": token, "next": place}))[2]["location"] == location
    assert api.page("/login", urlencode({"token": token, "next": wanted}), **{"Sec-Fetch-Site": "cross-site"})[0] == 403
    stranger = Visitor(api, "stranger").get("/tasks/0123456789ab")
    assert (stranger.status, stranger.post("/logout").hidden["next"]) == (404, "/tasks/0123456789ab")


@pytest.mark.slow
@on_sqlite
def test_the_overview_has_two_questions_and_offers_no_answer_to_a_cut_one(api, firm):
    for text in ("Long " * 100 + "end?", *(f"Number {number}?" for number in range(51))):
        started(firm, lambda payload, task, text=text: task.ask("boss", text, ["yes", "no"]))
    boss = Visitor(api, "boss", answers=True).get("/")
    assert (boss.html.count("<article"), boss.html.count(">yes</button>")) == (2, 1)
    assert "end?" not in boss.text
    assert "All 50+ open questions" in boss.text
    assert boss.get("/questions").html.count(">yes</button>") == 50
    assert "end?" in boss.text
    for rights, may_send in (({"operates": True}, False), ({"sends_to": ["code"]}, True)):
        assert ('href="/send"' in Visitor(api, "root", **rights).get("/").html) == may_send


@on_sqlite
def test_only_an_address_whose_host_is_what_it_seems_is_a_link(api, firm):
    links = ["https://a.example/pull/7?x=1&y=2#z", "https://b.example:8443/wiki/Tür_(Bau)", "https://c.example"]
    others = "https://a.example@d.example https://\u0430.example http://e.example javascript:alert(1) https://"
    text = f'See ({links[0]}), {links[1]}. "{links[2]}"><evil> {others}'
    started(firm, lambda payload, task: task.ask("boss", text))
    quote = re.search("<blockquote.*?>(.*)</blockquote>", Visitor(api, "boss", answers=True).get("/").html)[1]
    assert [html.unescape(link) for link in re.findall('href="(.*?)"', quote)] == links
    assert re.findall("<b>(.*?)</b>", quote) == ["a.example", "b.example", "c.example"]
    assert html.unescape(re.sub("<[^>]*>", "", quote)) == text


@on_sqlite
def test_the_comment_on_a_yes_is_not_for_the_sender(api, firm, open_queue):
    task_id = open_queue(principal="shop").send("default", {}).task_id
    Worker(firm, lambda payload: 1, approval="boss").run(once=True)
    firm.answer(firm.questions()[0].task_id, "yes", by="boss", comment="Only <today>.")
    operator, sender = Visitor(api, "root", operates=True), Visitor(api, "shop", sends_to=["default"])
    assert ["Only <today>." in one.get(f"/tasks/{task_id}").text for one in (operator, sender)] == [True, False]


def test_a_second_tap_is_harmless_unless_its_comment_would_be_lost(api, firm):
    started(firm, ask)
    path, boss = f"/tasks/{firm.questions()[0].task_id}", Visitor(api, "boss", answers=True)
    for comment, status in (("x" * 4_001, 422), ("Later <evil>", 200), ("Later <evil>", 200), ("Never", 409)):
        assert boss.post(path, do="answer", choice=1, comment=comment).status == status
    assert "no Comment Later <evil>" in boss.get(path).text
