"""The page's forms in a real browser: double-clicked, refused, too late, and after the sign-in has expired (8.17)."""

import re
from collections import Counter

import pytest
from playwright.sync_api import expect

from recovery import Message, Queue
from tests.http.browser.browsing import behind_nginx, forget_refusals, in_thread, look
from tests.http.browser.browsing import page as page
from tests.plugins.commands import ROOT, on_sqlite, wait_for
from tests.plugins.service import Api, ApiInThread
from tests.plugins.steps import started

pytestmark = [pytest.mark.release(part="web"), pytest.mark.long_module]


def forms_in_templates():
    """Count the forms that change something, by their template and, if the macro `action` makes them, their verb."""
    forms = Counter()
    for path in (ROOT / "recovery/http/templates").iterdir():
        source = path.read_text()
        forms.update(f"{path.stem} {verb}" for verb in re.findall(r'parts\.action\(.*?, "(\w+)", ', source))
        if path.stem != "parts":
            forms.update([path.stem] * source.count('method="post"'))
    return forms


class DoubleClicker:
    """Clicks twice. The first request takes effect, but its response never arrives, as on a slow network."""

    def __init__(self, page):
        self.page = page
        self.forms = Counter()

    def click(self, form, button):
        page, held = self.page, []
        target = page.get_by_role("button", name=button, exact=True).locator("visible=true")
        target.hover()
        page.route("**/*", lambda route: route.continue_() if held or is_get(route.request) else held.append(route))
        page.mouse.down()
        page.mouse.up()
        wait_for(lambda: page.wait_for_timeout(10) or held)  # Playwright handles routes only while it is called.
        assert held[0].fetch(max_redirects=0).status < 400
        with page.expect_event("load"):
            page.mouse.down(click_count=2)
            page.mouse.up(click_count=2)
        page.unroute_all(behavior="ignoreErrors")
        assert page.get_by_role("alert").all_inner_texts() == []
        self.forms[form] += 1

    def confirm(self, form, summary, button):
        """Open the form behind a button, and double-click its confirmation."""
        self.page.locator(summary).click()
        self.click(form, button)


def is_get(request):
    return request.method == "GET"


def failed_task(queue):
    task_id = queue.send("jobs", {}).task_id
    queue.fail(queue.claim("w", ["jobs"]), "no", retryable=False)
    return task_id


def double_click_on_tasks(clicker, url, queue):
    page = clicker.page
    state = page.locator("#live > .head .state")
    page.goto(f"{url}/send")
    page.get_by_label("JSON payload").check()
    page.get_by_label("Task", exact=True).fill('{"order": 77}')
    clicker.click("send", "Send as boss")
    assert [task.payload for task in queue.tasks()] == [{"order": 77}]
    clicker.confirm("task cancel", "#do-cancel", "Cancel now")
    expect(state).to_have_text("cancelled")
    clicker.confirm("task close", "#do-close", "Resolve without a result now")
    assert queue.tasks()[0].resolved_at

    page.goto(f"{url}/tasks/{queue.send('later', {}, delay=3_600, reply_to=None).task_id}")
    clicker.confirm("task run", "#do-run", "Run now")
    queue.finish(queue.claim("w", ["later"]), None)

    failed = failed_task(queue)
    while delivery := queue.claim_reply("d"):
        queue.settle(delivery, delivered=False, error="away")
    page.goto(f"{url}/tasks/{failed}")
    clicker.confirm("task replay", "#do-replay", "Replay the reply now")
    assert queue.explain(failed).reply.state == "pending"
    clicker.confirm("task retry", "#do-retry", "Retry now")
    queue.fail(queue.claim("w", ["jobs"]), "no", retryable=False)
    page.locator("#do-resolve").click()
    page.get_by_label("Result, as JSON").fill("77")
    clicker.click("task resolve", "Resolve with a result now")
    expect(state).to_have_text("done")
    assert [task.state for task in queue.tasks(queue="jobs")] == ["done", "failed", "failed", "cancelled"]

    in_thread(started, queue, lambda payload, task: task.ask("boss", "Publish?", ["yes", "no"]))
    page.goto(f"{url}/questions")
    clicker.click("questions", "yes")
    expect(page.get_by_role("heading", name="boss answered at")).to_be_visible()

    queue.add_schedule("nightly", "0 2 29 2 *", Message("nightly", {}), overlap=True)
    page.goto(f"{url}/")
    clicker.confirm("schedules run", "#do-run1", "Run now")
    assert [page.url] == [f"{url}/tasks/{task.task_id}" for task in queue.tasks(queue="nightly")]


def double_click_on_lists(clicker, url, queue):
    page = clicker.page
    queue.send_all([Message("mail", {}, tenant="a")] * 60)
    for query, link, button, heading in (
        ("state=pending", "Cancel all open…", "Cancel 60 tasks", "60 tasks cancelled"),
        ("state=cancelled", "Retry all…", "Retry 60 tasks", "60 tasks retried"),
        ("state=pending", "Cancel all open…", "Cancel 60 tasks", "60 tasks cancelled"),
        ("state=cancelled", "Resolve all…", "Resolve 60 tasks", "60 tasks resolved"),
    ):
        page.goto(f"{url}/tasks?queue=mail&{query}")
        page.get_by_role("link", name=link).click()
        clicker.click("confirm", button)
        expect(page.get_by_role("heading")).to_have_text(heading)

    queue.send_all([Message("old", {}, deadline=1)] * 210)
    page.goto(f"{url}/all/retry?queue=old&state=expired")
    page.route("**/htmx.min.js*", lambda route: route.fulfill(body=""))  # So the next batch waits for its button.
    page.get_by_role("button", name="Retry 210 tasks").click()
    clicker.click("progress", "Continue")
    expect(page.get_by_role("heading")).to_have_text("210 tasks retried")

    queue.send("mail", {}, tenant="a")
    page.goto(f"{url}/tasks?queue=mail&tenant=a")
    clicker.confirm("tasks pause", "#do-pause-tenant", "Pause this tenant now")
    clicker.confirm("tasks unpause", "#do-unpause-tenant", "Unpause this tenant now")
    clicker.confirm("tasks pause", "#do-pause", "Pause the whole queue now")
    clicker.confirm("tasks unpause", "#do-unpause", "Unpause now")
    queue.pause("mail")
    queue.pause("mail", tenant="idle")
    for form, summary in (("attention unpause", ".attention summary"), ("tenants unpause", ".paused summary")):
        page.goto(f"{url}/")
        clicker.confirm(form, summary, "Unpause now")
    assert [(status.paused, status.limit) for status in queue.queues() if status.queue == "mail"] == [(None, None)]


def double_click_every_form(page, url, database_url):
    clicker = DoubleClicker(page)
    with Queue.open(database_url, principal="firm", delivery_attempts=1) as queue:
        page.goto(f"{url}/")
        page.get_by_label("Token").fill(queue.create_token("boss", sends_to=["jobs"], operates=True, answers=True))
        clicker.click("login", "Sign in")
        double_click_on_tasks(clicker, url, queue)
        double_click_on_lists(clicker, url, queue)
        clicker.click("base", "Sign out (boss)")
        assert page.url == f"{url}/login"
    assert forms_in_templates() - clicker.forms == Counter(), "Add these forms to the test."
    assert clicker.forms.keys() == forms_in_templates().keys()


def answer_after_signing_in_again(page, url, queue):
    in_thread(started, queue, lambda payload, task: task.ask("boss", "Which one?"))
    token = queue.create_token("boss", answers=True)
    page.goto(f"{url}/")
    page.get_by_label("Token").fill(token)
    page.get_by_role("button", name="Sign in").click()
    page.get_by_label("Your answer").fill("\nThe second,\nplease.")
    queue.revoke_tokens(queue.access(token).token_id)
    expect(page.get_by_role("alert")).to_contain_text("no longer signed in")
    look(page)
    page.get_by_role("button", name="Answer").click()
    look(page)
    page.get_by_label("Token").fill(queue.create_token("boss", answers=True))
    page.get_by_role("button", name="Sign in").click()
    expect(page.get_by_label("Your answer")).to_have_value("\nThe second,\nplease.")
    look(page)
    page.get_by_role("button", name="Answer").click()
    expect(page.get_by_role("heading", name="boss answered at")).to_be_visible()
    forget_refusals(page)


@on_sqlite
def test_8_17_every_form_is_double_clicked(page, database_url):
    with ApiInThread(database_url) as api:
        double_click_every_form(page, api.url, database_url)


@pytest.mark.parametrize("backend", ["postgresql"], indirect=True)
def test_8_17_the_forms_work_under_a_path_behind_nginx(page, command, tmp_path):
    api = Api(command, "serve", "--root-path", "/jobs")
    with behind_nginx(tmp_path, api.url) as url, Queue.open(command.url, principal="firm") as queue:
        requested = []
        page.on("request", lambda request: requested.append(request.url))
        double_click_every_form(page, url, command.url)
        answer_after_signing_in_again(page, url, queue)
        assert [address for address in requested if not address.startswith(f"{url}/")] == []
        page.close()


@on_sqlite
@pytest.mark.parametrize("page", [1200, 390], indirect=True)
def test_8_17_a_refused_form_keeps_its_text_and_says_why(page, database_url):
    with ApiInThread(database_url) as api, Queue.open(database_url, principal="firm") as queue:
        answer_after_signing_in_again(page, api.url, queue)
        page.goto(api.url + api.pages.link("boss"))

        page.goto(f"{api.url}/tasks/{queue.send('default', {}).task_id}")
        page.locator("#do-cancel").click()
        queue.finish(queue.claim("w"), None)
        expect(page.locator("#live > .head .state")).to_have_text("done")
        page.get_by_role("button", name="Cancel now").click()
        expect(page.get_by_role("alert")).to_contain_text("too late")
        look(page)

        page.goto(f"{api.url}/tasks/{failed_task(queue)}")
        page.locator("#do-resolve").click()
        page.get_by_label("Result, as JSON").fill("receipt 77")
        page.get_by_role("button", name="Resolve with a result now").click()
        expect(page.get_by_role("alert")).to_contain_text("not valid JSON")
        expect(page.get_by_label("Result, as JSON")).to_have_value("receipt 77")
        look(page)

        page.goto(f"{api.url}/tasks?since=yesterday")
        expect(page.get_by_role("alert")).to_contain_text("Write “Received since” as")
        look(page)
        page.get_by_label("Received since").fill("1d")
        page.get_by_role("button", name="Show").click()
        expect(page.locator("#matches")).to_be_visible()

        queue.pause("default", "ada", "unpaid", tenant="acme\u202e")
        page.goto(f"{api.url}/")
        look(page)
        page.get_by_role("link", name="acme\\u202e").click()
        expect(page.get_by_label("Tenant", exact=True)).to_have_value("acme\\u202e")
        page.evaluate("filters.closest('form').requestSubmit()")
        page.wait_for_url(re.compile("exact="))
        expect(page.get_by_text("This tenant is paused by ada")).to_be_visible()
        page.goto(f"{api.url}/send")
        look(page)
        forget_refusals(page)
        page.close()
