"""Clause 2.19: a message's tenant is a label that retries keep and children inherit."""

import uuid

import pytest

from recovery import Envelope, InvalidEnvelope, Message, Queue
from tests.http.conftest import api, remote, token  # noqa: F401 - fixtures
from tests.plugins.commands import line, on_sqlite
from tests.plugins.databases import only_postgresql
from tests.plugins.queues import AUTH
from tests.plugins.service import Visitor

ID = uuid.UUID(int=7)


@pytest.fixture(params=["database", pytest.param("service", marks=pytest.mark.slow)])
def shop(request, open_queue):
    return open_queue(principal="shop") if request.param == "database" else request.getfixturevalue("remote")


def tenants(queue, **criteria):
    return [task.tenant for task in queue.tasks(newest=False, **criteria)]


def test_2_19_a_tenant_is_a_text_a_number_or_a_uuid(shop):
    for tenant in ("acme", 0, ID, "", None):
        shop.send("default", {}, tenant=tenant)
    shop.send_all([Message("default", {}, tenant=-7)])
    shop.send(Message("default", {}, tenant="a"), tenant="")
    assert tenants(shop) == ["acme", "0", str(ID), None, None, "-7", None]
    assert [shop.claim("w").tenant for _ in range(7)] == tenants(shop)
    assert (tenants(shop, tenant=0), tenants(shop, tenant=ID), shop.count_tasks(tenant="acme")) == (["0"], [str(ID)], 1)


@on_sqlite
@pytest.mark.parametrize("value", [True, 1.5, b"a", ["a"], "a\n", "é" * 65, pytest.param(10**5_000, id="huge")])
def test_2_19_a_bad_tenant_is_refused(open_queue, unchanged, value):
    with unchanged(), pytest.raises(InvalidEnvelope, match="128 bytes") as refusal:
        open_queue(principal="shop").send("default", {}, tenant=value)
    assert refusal.value.field == "tenant"


@on_sqlite
def test_2_19_an_empty_filter_is_refused_instead_of_matching_other_tasks(queue):
    with pytest.raises(InvalidEnvelope):
        queue.tasks(tenant="")


def test_2_19_a_duplicate_does_not_change_the_tenant(queue):
    queue.receive(Envelope("m-1", "agent-a", {}, tenant="a"), AUTH)
    assert all(queue.receive(Envelope("m-1", "agent-a", {}, tenant=other), AUTH).duplicate for other in ("b", None))
    assert tenants(queue) == ["a"]


@only_postgresql
def test_2_19_senders_of_one_tenant_do_not_wait_for_each_other(open_queue, plain_engine):
    shop = open_queue(principal="shop")
    shop.limit("default", per_tenant=1)
    with plain_engine.begin() as connection:
        shop.on(connection).send("default", {}, tenant="a")
        task_id = shop.send("default", {}, tenant="a").task_id
        assert shop.claim("w").task_id == task_id


def test_2_19_a_retry_keeps_the_tenant_and_a_child_inherits_it(shop):
    shop.send("default", {}, tenant="a")
    shop.fail(claim := shop.claim("w"), "no", retryable=False)
    shop.retry(claim.task_id)
    claim = shop.claim("w")
    for tenant in (None, "b", ""):
        shop.send("code", {}, parent=claim, tenant=tenant)
    shop.finish(claim, None, then=[Message("code", {}, tenant=tenant) for tenant in (None, "c", "")])
    shop.continue_task(claim.task_id, {})
    assert tenants(shop) == ["a", "a", "a", "b", None, "a", "c", None, "a"]


def test_2_19_a_schedule_has_a_tenant(open_queue, clock):
    shop = open_queue(principal="shop")
    schedule = shop.add_schedule("often", "* * * * *", Message("default", {}, tenant=7))
    clock.advance(60)
    shop.fire_schedules()
    assert (schedule.options, tenants(shop)) == ({"tenant": "7"}, ["7"])


@pytest.mark.slow
def test_2_19_the_page_shows_and_filters_tenants(api, remote):  # noqa: F811 - fixtures
    task_id = remote.send("default", {}, tenant="<evil>").task_id
    visitor = Visitor(api, "root", operates=True)
    assert "tenant '<evil>'" in visitor.get(f"/tasks/{task_id}").text
    assert task_id in visitor.get("/tasks?tenant=%3Cevil%3E").html
    assert task_id not in visitor.get("/tasks?tenant=other").html


@pytest.mark.slow
@on_sqlite
def test_2_19_the_commands_set_and_filter_tenants(command):
    command.run("send", "--as", "shop", "--tenant", "a", "one")
    lines = [line("m-1", tenant=7), line("m-2"), line("m-3", tenant="")]
    command.run("send", "--as", "agent-a", "--tenant", "b", stdin="".join(f"{text}\n" for text in lines))
    added = command.run("schedule", "add", "daily", "--as", "shop", "--cron", "@daily", "--tenant", "c")
    assert "Tenant    c" in added.out
    assert [task["tenant"] for task in command.run("list", "--json").json_lines()] == [None, "b", "7", "a"]
    assert command.run("cancel", "--tenant", "", "--yes").code == 2
    command.run("cancel", "--tenant", "b", "--yes")
    command.run("retry", "--state", "cancelled", "--tenant", "b", "--yes")
    limited = command.run("limit", "default", "--per-tenant", 4)
    assert limited.out == "Limits of 'default': 4 at a time for each tenant.\n"
    with Queue.open(command.url) as queue:
        assert [task.state for task in queue.tasks(tenant="b")] == ["pending", "cancelled"]
        assert queue.count_tasks(state="cancelled") == 1
