"""The page acts on what it shows, and says what is true, in a real browser: directly, and behind nginx."""

import re
from contextlib import ExitStack

import pytest
from playwright.sync_api import expect

from recovery import Message, Queue
from recovery.queue.selection import RETRY_BATCH
from recovery.testing import sent
from tests.http.browser.browsing import behind_nginx, in_thread, look, press, sign_in
from tests.http.browser.browsing import page as page
from tests.http.shop import Shop
from tests.plugins.commands import wait_for
from tests.plugins.service import Api

pytestmark = [pytest.mark.release(part="web"), pytest.mark.long_module]
HOOK = "https://hunter2@hooks.example/in"
OTHER_HOOK = "https://hunter3@hooks.example/in"
MASKED_HOOK = "https://***@hooks.example/in"


@pytest.fixture
def queue(command):
    with Queue.open(command.url, principal="firm") as queue:
        yield queue


@pytest.fixture(params=["direct", "nginx"])
def service(request, command):
    service = Api(command, "serve", *(["--root-path", "/jobs"] if request.param == "nginx" else []))
    service.is_behind_proxy = request.param == "nginx"
    return service


@pytest.fixture
def url(page, service, queue, tmp_path):
    """The address of the page, at which `boss` has signed in. No address or page may have a token."""
    with ExitStack() as stack:
        url = stack.enter_context(behind_nginx(tmp_path, service.url)) if service.is_behind_proxy else service.url
        sign_in(page, url, queue.create_token("boss", operates=True))
        requested = []
        page.on("request", lambda request: requested.append(f"{request.url} {request.post_data}"))
        yield url
        assert [text for text in requested if "hunter" in text or not text.startswith(f"{url}/")] == []
        assert "hunter" not in page.content()
        page.close()  # Otherwise its updates fail when the service stops.


def fail(queue, reason, count=1, **options):
    queue.send_all([Message("mail", {}, **options)] * count)
    claims = queue.claim_batch("w", count, ["mail"])
    for claim in claims:
        queue.fail(claim, reason, retryable=False)
    return [claim.task_id for claim in claims]


def paused_tenants(queue):
    return [pause.tenant for status in queue.queues() if status.limit for pause in status.limit.paused_tenants]


def test_8_21_a_masked_tenant_is_listed_paused_and_unpaused(page, url, queue):
    task_id = queue.send("mail", {}, tenant=HOOK).task_id
    queue.send_all([Message("mail", {}, tenant=OTHER_HOOK)] * 2)
    page.goto(f"{url}/tasks/{task_id}")
    page.get_by_role("link", name=MASKED_HOOK).click()
    expect(page.get_by_label("Tenant")).to_have_value(MASKED_HOOK)
    page.get_by_label("State").select_option("pending")
    page.get_by_role("button", name="Show").click()
    page.wait_for_url("**state=pending**")
    expect(page.locator("#matches")).to_have_text("1 task matches")
    press(page, "Pause this tenant")
    expect(page.get_by_text("This tenant is paused by boss.")).to_be_visible()
    assert paused_tenants(queue) == [HOOK]

    page.goto(f"{url}/")
    assert not re.search("hunter|10,?000", page.content())
    look(page)
    press(page, "Unpause")
    expect(page.get_by_text("This tenant was last unpaused")).to_be_visible()
    assert paused_tenants(queue) == []

    page.get_by_role("link", name="Cancel all open…").click()
    page.get_by_role("button", name="Cancel 1 task").click()
    expect(page.get_by_role("heading", level=1)).to_have_text("1 task cancelled")
    assert [task.tenant for task in queue.tasks(state="cancelled")] == [HOOK]


def test_8_21_a_group_with_a_masked_cause_lists_and_retries_what_it_counts(page, url, queue):
    retried, resolved, *left = fail(queue, f"Cannot post to {HOOK}", 5)
    fail(queue, f"Cannot post to {OTHER_HOOK}")
    queue.retry(retried)
    queue.resolve(resolved)
    page.reload()
    group = page.locator(".group", has_text="3 failed")
    group.get_by_role("link", name="List").click()
    expect(page.locator("#matches")).to_have_text("3 tasks match")
    look(page)
    page.get_by_role("link", name="List them too").click()
    expect(page.locator("#matches")).to_have_text("5 tasks match")
    page.goto(f"{url}/")
    group.get_by_role("link", name="Retry…").click()
    page.get_by_role("button", name="Retry 3 tasks").click()
    expect(page.get_by_role("heading", level=1)).to_have_text("3 tasks retried")
    assert {task.retry_of for task in queue.tasks(state="pending")} == {retried, *left}


def test_8_21_other_masked_names_get_a_command_instead_of_a_link(page, url, queue):
    queue.send(HOOK, {})
    queue.pause(HOOK)
    queue.pause("mail", tenant=HOOK)
    queue.add_schedule(HOOK, "0 0 1 1 *", Message("mail", {}))
    page.reload()
    for name in ("pause", "unpause --tenant", "schedule run"):
        expect(page.get_by_text(f"recovery {name}", exact=True)).to_be_visible()
    expect(page.get_by_role("link", name=MASKED_HOOK, exact=True)).to_have_count(0)
    expect(page.locator("summary")).to_have_count(0)
    look(page)


def test_11_8_a_cleanup_needs_one_choice_and_a_second_operator_learns_of_it(page, url, queue):
    shop = Shop(queue)
    task_id = in_thread(shop.fail_once)
    other = page.context.browser.new_page()
    sign_in(other, url, queue.create_token("ada", operates=True), "ada")
    for tab in (page, other):
        tab.goto(f"{url}/tasks/{task_id}")
        tab.locator("#do-retry").click()
    page.get_by_role("button", name="Retry now").click()
    expect(page.locator("input:invalid")).to_have_count(2)
    look(page)
    page.get_by_label("From the start").check()
    page.get_by_label("Despite the cleanup").check()
    expect(page.get_by_label("From the start")).not_to_be_checked()
    page.get_by_role("button", name="Retry now").click()
    expect(page.get_by_role("heading", level=1)).to_contain_text("(retry)")
    expect(page.locator("#too-late")).to_have_count(0)
    in_thread(shop.run, queue.task(queue.task(task_id).retried_as))

    other.get_by_label("From the start").check()
    other.get_by_role("button", name="Retry now").click()
    expect(other.locator("#too-late")).to_contain_text("boss had already retried the task despite the cleanup.")
    look(other)
    other.get_by_role("link", name="the task").click()
    expect(other.locator("#history")).to_contain_text("retried by boss: despite the cleanup")
    other.close()
    assert shop.effects == ["charge", "refund", "ship"]


def test_11_26_a_result_says_that_a_refunded_request_stays_failed(page, url, queue):
    task_id = in_thread(Shop(queue).fail_once)
    page.goto(f"{url}/tasks/{sent(queue, 'do')[1].task_id}")
    page.locator("#do-resolve").click()
    expect(page.get_by_text("Its request will not continue until you retry it")).to_be_visible()
    page.get_by_label("Result, as JSON").fill('"by hand"')
    page.get_by_role("button", name="Resolve with a result now").click()
    expect(page.locator("#stopped")).to_contain_text("the request has not continued, because it has taken a cleanup")
    look(page)
    page.get_by_role("link", name="retry the request").click()
    page.wait_for_url(f"{url}/tasks/{task_id}")


def test_11_8_a_bulk_retry_says_beforehand_what_it_skips(page, url, queue):
    refunded = [in_thread(Shop(queue).fail_once) for _ in range(2)]
    page.goto(f"{url}/all/retry?state=failed")
    expect(page.get_by_role("heading", level=1)).to_have_text("Nothing to retry")
    fail(queue, "no")
    page.reload()
    expect(page.locator("#skipped")).to_contain_text("2 tasks will be skipped")
    links = [link.get_attribute("href") for link in page.locator("#skipped a").all()]
    assert [link.rpartition("/")[2] for link in links] == refunded
    look(page)
    page.get_by_role("button", name="Retry 1 task").click()
    expect(page.get_by_role("heading", level=1)).to_have_text("1 task retried")


def test_8_17_a_bulk_retry_goes_on_after_a_restart(page, url, service, queue):
    fail(queue, "no", RETRY_BATCH + 1)
    page.goto(f"{url}/all/retry?state=failed")
    held = []
    page.route("**/all/**", lambda route: held.append(route) if is_batch(route) and not held else route.continue_())
    page.get_by_role("button", name="Retry 201 tasks").click()
    wait_for(lambda: page.wait_for_timeout(10) or held)  # Playwright handles routes only while it is called.
    service.kill()
    held[0].continue_()
    expect(page.locator("#offline")).to_be_visible()
    service.start()
    expect(page.get_by_role("heading", level=1)).to_have_text("201 tasks retried")
    expect(page.locator("#offline")).to_be_hidden()
    page.errors.clear()


def is_batch(route):
    return "hx-request" in route.request.headers


def test_8_17_limits_errors_and_wrong_addresses_are_shown_truly(page, url, queue):
    queue.limit("mail", per_tenant=10_000)
    queue.pause("mail", tenant="acme")
    task_id = queue.send("mail", {}).task_id
    page.reload()
    expect(page.get_by_text("Limits: 10000 at a time for each tenant.")).to_be_visible()
    expect(page.get_by_role("table", name="Tenants of mail")).to_contain_text(re.compile(r"No tenant\s+1"))

    queue.release(queue.claim("w", ["mail"]))
    queue.fail(queue.claim("w", ["mail"]), "no such address", retryable=False)
    page.goto(f"{url}/tasks/{task_id}")
    expect(page.locator("#reason")).to_have_text("no such address")
    expect(page.locator(".facts")).not_to_contain_text("last error")

    assert page.goto(f"{url}/task/{task_id}").status == 404
    expect(page.get_by_role("alert")).to_have_text("There is no page at this address.")
    look(page)
    page.errors.clear()
    page.get_by_role("link", name="Back to the overview").click()
    page.wait_for_url(f"{url}/")
