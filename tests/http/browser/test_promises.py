"""The page hides secrets and does what it says, in a real browser: directly, and under a path behind nginx."""

import re
from contextlib import ExitStack

import pytest
from playwright.sync_api import expect

from recovery import App, Message, Queue
from recovery.http.views import chart
from tests.http.browser.browsing import behind_nginx, forget_refusals, look, press, sign_in
from tests.http.browser.browsing import page as page
from tests.plugins.service import Api, ApiInThread

pytestmark = [pytest.mark.release(part="web"), pytest.mark.long_module]


@pytest.fixture
def queue(command):
    with Queue.open(command.url, principal="firm") as queue:
        yield queue


@pytest.fixture
def token(queue):
    return queue.create_token("boss", sends_to=["mail"], operates=True)


@pytest.fixture(params=["direct", "nginx"])
def url(request, page, command, token, tmp_path):
    """The address of the page, at which `boss` has signed in with a pasted token."""
    with ExitStack() as stack:
        if request.param == "direct":
            url = stack.enter_context(ApiInThread(command.url)).url
        else:
            url = stack.enter_context(behind_nginx(tmp_path, Api(command, "serve", "--root-path", "/jobs").url))
        sign_in(page, url, token)
        yield url
        page.close()  # Otherwise its updates fail when the service stops.


def test_8_21_no_page_shows_the_token_in_a_url(page, url, queue):
    repository = "https://ghp_hunter2@git.example/shop.git"
    link = "https://app.example/in?next=%2Fback%3Ftoken%3Dhunter2&lang=de"
    task_id = queue.send("mail", {"recovery:function": "clone", "repository": repository, "link": link}).task_id
    queue.fail(queue.claim("w", ["mail"]), f"Cannot clone {repository} or open {link}", retryable=False)
    for path in ("/", "/tasks", f"/tasks/{task_id}"):
        page.goto(url + path)
        expect(page.get_by_role("main")).to_contain_text("https://***@git.example/shop.git")
        assert "hunter2" not in page.content()
    expect(page.get_by_role("main")).to_contain_text("https://app.example/in?next=***&lang=de")


def test_8_17_a_copy_of_the_cookie_is_worthless_after_signing_out(page, url, token):
    (cookie,) = page.context.cookies()
    assert token not in cookie["value"]
    page.get_by_role("button", name="Sign out (boss)").click()
    expect(page.get_by_label("Token")).to_be_visible()
    page.context.add_cookies([cookie])
    page.goto(f"{url}/tasks")
    expect(page.get_by_label("Token")).to_be_visible()
    sign_in(page, url, token)


@pytest.mark.parametrize("url", ["direct"], indirect=True)
@pytest.mark.parametrize("has_expired", [False, True])
def test_8_17_signing_out_works_in_a_tab_from_before_another_sign_in(page, url, token, has_expired):
    page.goto(f"{url}/send")
    if has_expired:
        page.context.clear_cookies()
    before = page.context.cookies()
    page.context.request.post(f"{url}/login", form={"token": token})
    assert has_expired or page.context.cookies()[0]["value"] == before[0]["value"]
    page.get_by_role("button", name="Sign out (boss)").click()
    expect(page.get_by_label("Token")).to_be_visible()
    assert page.context.cookies() == []


def test_17_13_an_operator_finds_the_busiest_tenant_and_pauses_it_for_a_while(page, url, queue):
    queue.send_all([Message("mail", {}, tenant="a & b")] * 3 + [Message("mail", {}, tenant="small")])
    page.reload()
    rows = page.get_by_role("table", name="Tenants of mail").locator("tbody tr")
    expect(rows).to_contain_text([re.compile(r"a & b\s+3\s+0"), re.compile(r"small\s+1\s+0")])
    look(page)
    page.get_by_role("table", name="Latest tasks").get_by_role("link", name="a & b").first.click()
    expect(page.locator("#matches")).to_have_text("3 tasks match")
    press(page, "Pause this tenant", why="flood")
    expect(page.get_by_text("This tenant is paused by boss: flood.")).to_be_visible()
    expect(page.get_by_text("no task")).to_have_count(0)
    press(page, "Unpause this tenant", why="it is <over>")
    expect(page.get_by_text("This tenant was last unpaused at")).to_contain_text("by boss: it is <over>.")
    look(page)


def test_3_9_an_unpause_on_the_overview_shows_its_name_and_reason(page, url, queue):
    queue.send("mail", {})
    queue.pause("mail", "ada", "outage")
    page.reload()
    press(page, "Unpause", why="the server is back")
    page.wait_for_url(f"{url}/tasks?queue=mail")
    assert not queue.unpause("mail", "deploy")
    page.reload()
    expect(page.get_by_text("The queue was last unpaused at")).to_contain_text("by boss: the server is back.")


def test_17_12_pausing_a_tenant_without_a_task_says_so(page, url, queue):
    queue.send("mail", {}, tenant="acme")
    page.goto(f"{url}/tasks?queue=mail&tenant=acne")
    press(page, "Pause this tenant")
    expect(page.get_by_text("This tenant is paused by boss.")).to_be_visible()
    expect(page.get_by_text("This tenant has no task in this queue.")).to_be_visible()
    look(page)


@pytest.mark.parametrize("url", ["direct"], indirect=True)
def test_8_17_cached_figures_show_their_age(page, url, queue, monkeypatch):
    queue.send("mail", {"recovery:function": "invite"})
    queue.finish(queue.claim("w", ["mail"]), None)
    expect(page.get_by_role("table", name="Functions")).to_be_visible()
    monkeypatch.setattr(chart, "CACHE_FACTOR", 10**9)
    for start in ("Activity", "Last minute: 1 arrived, 1 ended", "Last hour"):
        expect(page.get_by_text(re.compile(rf"^{start} \(counted [1-9]\d* s ago\)"))).to_be_visible()
    look(page)


def test_8_24_an_upload_is_shown_as_its_size(page, url, queue):
    @App().task
    def store(data: bytes):
        pass

    task_id = queue.send_all([store.message(b"\xff" * 5_000_000)])[0].task_id
    for path in ("/", "/tasks", f"/tasks/{task_id}"):
        page.goto(url + path)
        expect(page.get_by_role("main")).to_contain_text("store(data=<5.0 MB>)")
        assert "recovery:bytes" not in page.content()


def test_8_17_back_and_send_creates_a_task_only_for_new_text(page, url, queue):
    def send():
        page.get_by_role("button", name="Send as boss").click()
        page.wait_for_url(f"{url}/tasks/*")
        return page.url

    page.get_by_role("link", name="Send").click()
    page.get_by_label("Task", exact=True).fill("Invite Ada.")
    first = send()
    for _ in range(2):
        page.go_back()
        expect(page.get_by_label("Task", exact=True)).to_have_value("Invite Ada.")
        assert send() == first
    for text in ("Invite Bob.", "Invite Ada."):
        page.go_back()
        page.get_by_label("Task", exact=True).fill(text)
        send()
    page.go_back()
    page.get_by_role("link", name="Send").click()
    page.get_by_label("Task", exact=True).fill("Invite Ada.")
    send()
    assert [task.payload["prompt"] for task in queue.tasks()] == ["Invite Ada."] * 2 + ["Invite Bob.", "Invite Ada."]


def test_8_17_the_errors_of_a_form_use_its_labels(page, url):
    page.goto(f"{url}/send")
    page.get_by_label("JSON payload").check()
    page.get_by_label("Task", exact=True).fill("{")
    page.get_by_role("button", name="Send as boss").click()
    expect(page.get_by_role("alert")).to_contain_text("“Task” is not valid JSON.")
    for text in ("First.", "Second."):
        page.goto(f"{url}/send")
        page.get_by_label("Task", exact=True).fill(text)
        page.get_by_label("Message id (optional)").fill("mine")
        page.get_by_role("button", name="Send as boss").click()
    expect(page.get_by_role("alert")).to_contain_text("use a new “Message id” for new content.")
    forget_refusals(page)
