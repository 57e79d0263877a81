"""Links and forms act on the real value of a masked text, and harmless texts stay as they are (clause 8.21)."""

import html
import re
import time
from urllib.parse import urlencode

import pytest

from tests.plugins.commands import on_sqlite
from tests.plugins.service import Visitor

pytestmark = pytest.mark.slow
HOOK = "https://hunter2@hooks.example/in"
MASKED_HOOK = "https://***@hooks.example/in"


@pytest.fixture
def queue(open_queue):
    return open_queue(principal="firm")


@pytest.fixture
def boss(api):
    return Visitor(api, "boss", operates=True)


def link_in(page, pattern):
    return html.unescape(re.search(f'(?:href|action)="({pattern}[^"]*)"', page.html)[1])


def paused_tenants(queue):
    return [pause.tenant for status in queue.queues() if status.limit for pause in status.limit.paused_tenants]


@pytest.mark.parametrize("tenant", [HOOK, "a&key=1", "a & b\u202e", "***"])
def test_8_21_a_tenants_link_and_form_pause_the_real_tenant(queue, boss, tenant):
    queue.send("mail", {}, tenant=tenant)
    boss.get("/tasks").get(link_in(boss, r"/tasks\?queue=mail&amp;tenant="))
    assert "1 task matches" in boss.text
    boss.post(link_in(boss, r"/queues\?queue=mail&amp;tenant="), do="pause")
    assert paused_tenants(queue) == [tenant]
    assert "This tenant is paused" in boss.text


def test_8_21_a_masked_text_without_its_task_pauses_nobody(queue, boss):
    task_id = queue.send("mail", {}, tenant=HOOK).task_id
    for reference, status in (({}, 422), ({"tenant_of": "0" * 64}, 404), ({"tenant": "", "tenant_of": task_id}, 422)):
        query = urlencode({"queue": "mail", "tenant": MASKED_HOOK} | reference)
        assert boss.get("/tasks").post(f"/queues?{query}", do="pause").status == status
    assert (paused_tenants(queue), queue.queues()[0].paused) == ([], None)


def test_8_21_a_typed_tenant_replaces_the_links_and_a_token_cannot_refer_to_anothers_task(queue, api, boss):
    task_id = queue.send("mail", {}, tenant=HOOK).task_id
    other = queue.send("mail", {}, tenant="acme").task_id
    assert re.findall('id="t-(.{64})"', boss.get(f"/tasks?tenant=acme&tenant_of={task_id}").html) == [other]
    query = urlencode({"tenant": MASKED_HOOK, "tenant_of": task_id})
    assert Visitor(api, "guest", sends_to=["mail"]).get(f"/tasks?{query}").status == 404


@pytest.mark.parametrize("reason", [f"Cannot post to {HOOK}", f"{'x' * 88} {HOOK}", "bad ?key=1 (at shop.py:3)"])
@pytest.mark.parametrize("retryable", [False, True])
def test_8_21_a_groups_list_has_its_tasks_even_after_its_example_has_changed(queue, clock, boss, reason, retryable):
    clock.advance(time.time() - clock.now)  # The link selects the last 24 hours.
    for _ in range(3):
        queue.send("mail", {})
        queue.fail(queue.claim("w", ["mail"]), reason, retryable=retryable, delay=3_600)
    path = link_in(boss.get("/"), r'/tasks\?[^"]*cause=')
    assert "3 tasks match" in boss.get(path).text
    example = re.search("cause_of=(.{64})", path)[1]
    assert queue.cancel(example) if retryable else queue.retry(example)
    assert "2 tasks match" in boss.get(path).text


@on_sqlite
def test_8_21_a_host_that_no_limit_has_cut_is_shown(queue, boss):
    url = "https://api.example"
    long_text = f"{'word ' * 500}{url}"
    failed = queue.send("mail", {}, title=f"Call {url}").task_id
    queue.fail(queue.claim("w", ["mail"]), f"Cannot reach {url}", retryable=False)
    done = queue.send("mail", {"prompt": long_text}).task_id
    queue.finish(queue.claim("w", ["mail"]), long_text)
    for path in ("/", "/tasks", f"/tasks/{failed}", f"/tasks/{done}"):
        assert (url in boss.get(path).text, "***" in boss.text, "cause_of" in boss.html) == (True, False, False)
