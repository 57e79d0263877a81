"""The commands and the page pause one tenant, and show whose tasks wait (clauses 17.12 and 17.13)."""

import re
import shlex
from html import unescape

import pytest

from recovery import Message, Queue
from tests.plugins.commands import wait_for
from tests.plugins.service import ApiInThread, Visitor

HOSTILE = "<evil> $(x) &tenant=b"


@pytest.fixture
def queue(command):
    with Queue.open(command.url, principal="shop") as queue:
        queue.limit("sync", per_tenant=1)
        queue.send_all([Message("sync", {}, tenant=tenant) for tenant in [*[HOSTILE] * 3, "b", "b", None]])
        yield queue


def paused(queue):
    (status,) = queue.queues()
    return status.paused, [pause.tenant for pause in status.limit.paused_tenants]


@pytest.mark.slow
def test_17_12_the_printed_command_unpauses_the_tenant(queue, command):
    assert "To resume: recovery unpause sync --tenant b" in command.run("pause", "sync", "--tenant", "b").out
    command.run("pause", "sync", "--tenant", HOSTILE, "--as", "ada", "--why", "revoked key")
    assert f"Still paused: the tenants {HOSTILE!r}, 'b'" in command.run("unpause", "sync").err
    assert f"The tenant {HOSTILE!r} is paused by ada: revoked key" in command.run("limit", "sync").out
    for advice in re.findall(r"^ +recovery (unpause .*)", command.run("status").out, re.MULTILINE):
        assert command.run(*shlex.split(advice)).out.startswith("unpaused")
    assert paused(queue) == (None, [])
    again = command.run("unpause", "sync", "--tenant", "b")
    assert (again.out, "recovery unpause sync" in again.err) == ("'b' in 'sync' was not paused.\n", True)


def test_17_12_mistakes_pause_nothing(queue, command):
    refused = command.run("pause", "sync", "--tenant", "")
    assert (bool(refused.code), "leave it out" in refused.err) == (True, True)
    assert paused(queue) == (None, [])
    assert "Check its spelling" in command.run("pause", "sync", "--tenant", "B").err


def test_17_13_status_and_list_name_the_tenants(queue, command):
    queue.claim_batch("w", 2, ["sync"])
    for tenant in "bz":
        queue.pause("sync", "ada", tenant=tenant)
    status = command.run("status", COLUMNS="80").out
    assert re.search(rf"^{re.escape(HOSTILE)} +2 +1 +\d+ s +at its limit\nb +2 +0 +\d+ s +paused by ada$", status, re.M)
    assert re.search(r"^\(no tenant\) +0 +1\n1 more tenant is paused in 'sync': recovery limit sync$", status, re.M)
    assert [row["tenant"] for row in command.run("status", "--json").json_lines()[0]["tenants"]] == [HOSTILE, "b", None]
    assert re.search(r"QUEUE +TENANT +MESSAGE\n.* sync +b ", command.run("list", "--tenant", "b").out)
    assert "TENANT" not in command.run("list", "--limit", "1").out


@pytest.mark.slow
def test_17_12_drain_waits_for_a_paused_tenant_and_says_so(queue, command):
    queue.pause("sync", tenant="b")
    worker = command.start("work", "--handler", "work_of:ok", "--queue", "sync", "--drain")
    wait_for(lambda: queue.count_tasks(state="done") == 4)
    assert worker.poll() is None
    queue.unpause("sync", tenant="b")
    assert "--drain also waits for any paused tasks of the tenant 'b' in 'sync'" in command.end(worker).err
    assert queue.count_tasks(state="done") == 6


@pytest.mark.slow
def test_17_12_the_page_pauses_and_unpauses_a_tenant(queue, database_url):
    def follow(pattern):
        return unescape(re.search(pattern, page.html)[1])

    with ApiInThread(database_url) as api:
        page = Visitor(api, "root", operates=True).get("/")
        assert f"Tenant Waiting Running Oldest {HOSTILE} 3 0" in page.text
        page.get(follow(r'id="tenant-[^"]*" class="name" href="([^"]*)"'))
        page.post(follow(r'id="do-pause-tenant".*\n<form action="([^"]*)"'), do="pause", why="revoked")
        assert (paused(queue), "This tenant is paused by root: revoked" in page.text) == ((None, [HOSTILE]), True)
        assert page.post("/queues?queue=sync&tenant=", do="pause").status == 422
        assert Visitor(api, "other", sends_to=["sync"]).post("/queues?queue=sync&tenant=b", do="pause").status == 404
        assert paused(queue) == (None, [HOSTILE])
        page.get("/")
        page.post(follow(r'id="do-unpause\d".*\n<form action="([^"]*)"'), do="unpause")
        assert paused(queue) == (None, [])


def test_17_12_removing_the_limits_keeps_a_pause_and_names_it(queue, command):
    queue.pause("sync", tenant="b")
    assert "The tenant 'b' is paused" in command.run("limit", "sync", "--remove").out
