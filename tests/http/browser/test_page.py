"""The page for people, in a real browser: a person presses every button, and axe looks at every page."""

import re
from contextlib import ExitStack

import pytest
from playwright.sync_api import expect

from recovery import Message, Queue, handlers
from recovery.remote.webhooks import WebhookReceiver
from recovery.testing import run_claimable
from recovery.worker.dispatcher import Dispatcher
from tests.http.browser.browsing import in_thread, look, press
from tests.http.browser.browsing import page as page
from tests.plugins.commands import line, on_sqlite, wait_for
from tests.plugins.service import Api, ApiInThread
from tests.plugins.sites import SECRET, Site
from tests.plugins.steps import Firm, started

pytestmark = [pytest.mark.release(part="web"), pytest.mark.long_module]
at_both_widths = pytest.mark.parametrize("page", [1200, 390], indirect=True)
HOSTILE = "</textarea></pre><img src=x onerror=alert(1)><button>yes</button>\u202e" + "W" * 150


@pytest.fixture
def firm(page, database_url):
    """The queue of the principal `firm`. The tab is at the overview, and `boss` has signed in by the link."""
    with ApiInThread(database_url) as api, Queue.open(database_url, principal="firm") as queue:
        page.goto(api.url + api.pages.link("boss"))
        yield queue
        page.close()  # Otherwise its updates fail when the service stops.


def refreshed(page):
    """Wait until the page has dealt with its next update."""
    page.evaluate("new Promise((done) => document.addEventListener('htmx:afterRequest', () => done()))")


@on_sqlite
def test_a_person_presses_every_button(command, page):
    """What is done is recorded with the person's name, and what agents wrote is only text."""
    hostile = "<script>alert(1)</script>\u202e"
    failed, waiting = command.send(line(f"first {hostile}"), line("second", queue="nobody/here"))
    with Queue.open(command.url, delivery_attempts=1) as queue:
        queue.fail(queue.claim("w"), hostile, retryable=False)
        queue.settle(queue.claim_reply("d"), delivered=False, error="away")
        api = Api(command, "up")
        printed = iter(api.process.stderr.readline, "")
        link = next(found[1] for text in printed if (found := re.search(r"Page: (\S+)", text)))
        page.goto(link)
        expect(page.get_by_text("1 waiting in 'nobody/here', but no worker serves the queue")).to_be_visible()
        look(page)
        command.send(line("third"))
        expect(page.get_by_role("link", name="third")).to_be_visible()  # It keeps itself up to date.
        page.get_by_role("link", name="first").first.click()
        look(page)
        press(page, "Replay the reply")
        wait_for(lambda: queue.explain(failed).reply.state == "pending")
        press(page, "Retry", why="it was the network")
        expect(page.get_by_role("heading", name=re.compile(r"^first .*\(retry\)$"))).to_be_visible()
        look(page)
        assert "it was the network" in str(queue.explain(failed))
        page.get_by_label("Search by argument").fill("second")
        page.get_by_role("button", name="Search").click()
        page.get_by_role("link", name="second").click()
        press(page, "Cancel")
        expect(page.get_by_text("cancelled").first).to_be_visible()
        assert queue.task(waiting).state == "cancelled"
        page.goto(f"http://127.0.0.1:{api.port}/tasks?queue=nobody%2Fhere")
        press(page, "Pause", why="lunch")
        expect(page.get_by_text("lunch")).to_be_visible()
        look(page)
        press(page, "Unpause")
        wait_for(lambda: [one.paused for one in queue.queues()] == [None, None])
    page.get_by_role("button", name="Sign out").click()
    expect(page.get_by_label("Token")).to_be_visible()
    look(page)


def tap(page, role, name):
    page.get_by_role(role, name=name, exact=True).first.tap()


@on_sqlite
@at_both_widths
def test_a_request_from_the_form_to_the_approval(page, firm):
    team = Firm()
    team.broken.add("page")
    tap(page, "link", "Send")
    page.get_by_label("Queue").fill("release")
    page.get_by_label("Task").fill('{"name": "2.0"}')
    page.get_by_label("JSON payload").check()
    page.get_by_label("Message id (optional)").fill("release-2.0")
    look(page)
    page.get_by_role("button", name="Send as boss").dblclick()
    expect(page.get_by_role("heading", name="release-2.0")).to_be_visible()
    in_thread(run_claimable, firm, team.app)
    team.broken.clear()
    page.get_by_text("Retry", exact=True).tap()
    page.get_by_label("From the start").check()
    refreshed(page)
    look(page)
    tap(page, "button", "Retry now")
    expect(page.get_by_role("heading", name="release-2.0 (retry)")).to_be_visible()
    in_thread(run_claimable, firm, team.app)
    tap(page, "link", "Overview")
    tap(page, "link", "Last day")
    expect(page.get_by_role("img", name="Done tasks, failed tasks and failed attempts per half hour")).to_be_visible()
    expect(page.get_by_role("article")).to_contain_text("firm asks boss For the request release-2.0")
    expect(page.get_by_role("button", name="yes")).to_be_in_viewport()
    assert page.get_by_role("button", name="yes").bounding_box()["height"] >= 44
    tap(page, "button", "yes")
    expect(page.get_by_role("heading", name="boss answered at")).to_be_visible()
    in_thread(run_claimable, firm, team.app)
    expect(page.locator(".tree")).to_contain_text("done publish")
    look(page)
    assert team.effects == ["plan", "api", "plan", "api", "page", "publish"]


@on_sqlite
@at_both_widths
def test_updates_move_no_button_and_lose_no_text(page, firm):
    """Hostile text in a question, a choice, progress and output stays text."""

    def ask_freely(payload, task):
        handlers.progress(HOSTILE, 0.5)
        handlers.log("\x1b[32mpassed\x1b[0m\n" * 99 + HOSTILE)
        return task.ask("boss", HOSTILE)

    first = in_thread(started, firm, lambda payload, task: task.ask("boss", "First?", choices=[HOSTILE[:99], "no"]))
    second = in_thread(started, firm, ask_freely)
    firm.add_schedule("nightly", "0 2 29 2 *", Message("code", {}))
    expect(page.get_by_role("table", name="Schedules")).to_be_visible()
    field, question = page.get_by_label("Your answer"), firm.questions()[1]
    field.fill("two\nlines")
    look(page)
    place = field.bounding_box()
    firm.cancel(first)
    expect(page.get_by_role("button", name="no", exact=True)).to_be_disabled()
    expect(field).to_be_focused()
    assert field.bounding_box() == place
    assert page.locator("img, blockquote *").count() == 0
    tap(page, "button", "Answer")
    wait_for(lambda: firm.task(question.task_id).result == "two\nlines")
    page.locator(f"#b-{second}").tap()
    expect(page.locator("#output")).to_contain_text("<button>yes</button>\\u202e")
    expect(page.locator("#output")).to_contain_text("passed passed")
    page.evaluate("output.scrollTop = -200")  # It is counted from the end.
    refreshed(page)
    assert page.evaluate("output.scrollTop") == -200
    look(page)
    child = firm.send("other", {"prompt": HOSTILE}, parent=firm.claim("w", ["request"])).task_id
    page.get_by_text("Cancel", exact=True).tap()
    page.get_by_label("Also cancel").check()
    tap(page, "button", "Cancel now")
    wait_for(lambda: firm.task(child).state == "cancelled")


@on_sqlite
@at_both_widths
def test_all_tasks_of_a_filter(page, firm):
    """More than one batch, which the page goes through by itself."""
    firm.send_all([Message("code", {"prompt": HOSTILE}, deadline=1)] * 410)
    tap(page, "link", "Tasks")
    if page.viewport_size["width"] < 700:
        expect(page.get_by_label("State")).to_be_hidden()
        page.get_by_text("Filters", exact=True).tap()
    page.get_by_label("State").select_option("expired")
    page.get_by_text("More filters").tap()
    page.get_by_label("From", exact=True).fill("firm")
    tap(page, "button", "Show")
    tap(page, "link", "Retry all…")
    page.get_by_label("Reason (").fill("too late")
    look(page)
    tap(page, "button", "Retry 410 tasks")
    expect(page.get_by_role("heading")).to_have_text("410 tasks retried")
    look(page)
    tap(page, "link", "Overview")
    tap(page, "link", "code")
    tap(page, "link", "Cancel all open…")
    tap(page, "button", "Cancel 410 tasks")
    expect(page.get_by_role("heading")).to_have_text("410 tasks cancelled")
    assert firm.counts().ended["cancelled"] == 410


@on_sqlite
def test_the_page_says_when_it_is_out_of_date(page, firm):
    page.context.set_offline(True)
    expect(page.get_by_role("alert")).to_contain_text("out of date")
    page.context.set_offline(False)
    expect(page.get_by_role("alert")).to_be_hidden()
    page.errors.clear()


@pytest.mark.parametrize("page", [390], indirect=True)
def test_14_15_the_link_of_a_notice_leads_to_the_buttons(page, database_url, tmp_path):
    """From another site: first through signing in, then at once. A form of that site answers nothing."""

    def asks(payload, task):
        text = "All tests pass: https://git.example/shop/pull/7. Publish?"
        return list(task.ask("boss", text, ["yes", "no"], with_comment=True))

    def open_chat(content):
        page.route(chat_url, lambda route: route.fulfill(content_type="text/html", body=content))
        page.goto(chat_url)
        page.get_by_text("Open").tap()

    with ExitStack() as stack:
        api, site = stack.enter_context(ApiInThread(database_url)), Site(stack).listen()
        firm = stack.enter_context(Queue.open(database_url, principal="firm"))
        chat_url, requests = f"http://localhost:{site.server_port}/", [in_thread(started, firm, asks) for _ in "ab"]
        receiver = WebhookReceiver(site.url, SECRET)
        Dispatcher(firm, receiver, recipients=["boss"], questions=True, page_url=api.url).run(drain=True)
        first, second = (notice["link"] for notice in site.verified())
        open_chat(f'<a href="{first}">Open</a>')
        page.get_by_label("Token").fill(firm.create_token("boss", answers=True))
        tap(page, "button", "Sign in")
        expect(page.get_by_role("button", name="yes")).to_be_in_viewport(ratio=1)
        expect(page.get_by_role("article").get_by_role("link")).to_have_attribute("href", re.compile("pull/7$"))
        expect(page.get_by_role("link", name="Send")).to_have_count(0)
        page.get_by_text("Add a comment").tap()
        page.get_by_label("Your comment").fill("Not on a Friday.")
        look(page)
        page.screenshot(path=tmp_path / "question.png")
        tap(page, "button", "no")
        expect(page.locator("#comment")).to_have_text("Not on a Friday.")
        look(page)
        fields = '<input name="do" value="answer"><button name="choice" value="1">Open</button>'
        open_chat(f'<form method="post" action="{second}">{fields}</form>')
        expect(page.get_by_label("Token")).to_be_visible()
        open_chat(f'<a href="{second}">Open</a>')
        tap(page, "button", "yes")
        expect(page.get_by_role("heading", name="boss answered at")).to_be_visible()
        in_thread(lambda: run_claimable(firm, asks, queues=["request"]))
        assert [firm.task(request).result for request in requests] == [["no", "Not on a Friday."], ["yes", None]]
        page.close()


@on_sqlite
def test_many_questions_leave_the_queues_in_sight(page, firm, tmp_path):
    for text in ("Publish this?\n" + "A line of the change.\n" * 99, *["Merge the fix?"] * 20):
        in_thread(started, firm, lambda payload, task, text=text: task.ask("boss", text, ["yes", "no"]))
    expect(page.get_by_role("link", name="All 21 open questions")).to_be_visible()
    expect(page.locator("#q-request")).to_be_in_viewport()
    look(page)
    page.screenshot(path=tmp_path / "overview.png")
    tap(page, "link", "All 21 open questions")
    expect(page.get_by_role("button", name="yes")).to_have_count(21)
    look(page)
