"""Titles through the service, from webhooks, and in the commands (2.17)."""

import pytest

from recovery import InvalidEnvelope, Message, Queue
from tests.http.webhooks import github, post, standard
from tests.plugins.commands import on_sqlite


@pytest.mark.slow
def test_2_17_a_token_sends_and_searches_titles_but_not_hidden_ones(remote, open_queue, api, monkeypatch):
    request = remote.send("code", {}, title="Fix the cart").task_id
    claim = remote.claim("w", ["code"])
    remote.finish(claim, 1, then=[Message("default", {}, title="Test the cart")])
    remote.continue_task(request, {}, title="Once more")
    assert claim.title == "Fix the cart"
    assert [task.title for task in remote.tasks(title="CART")] == ["Test the cart", "Fix the cart"]
    remote.send("code", {}, message_id="once-7")
    assert (len(remote.tasks(title="once")), len(remote.tasks(search="once"))) == (1, 2)

    firm = open_queue(principal="firm")
    hidden = firm.send("plan", {}, title="Secret merger", reply_to="guest").task_id
    monkeypatch.setenv("RECOVERY_TOKEN", firm.create_token("guest", sends_to=["code"]))
    with Queue.open(api.url) as guest:
        assert [task.title for task in guest.tasks(root=hidden)] == [None]
        assert guest.tasks(root=hidden, title="merger") == guest.tasks(root=hidden, search="merger") == []
        assert "merger" not in str(guest.explain(hidden))


@pytest.mark.parametrize("create", [github, standard])
def test_14_3_a_webhook_takes_the_title_from_the_whole_body(queue, api, create):
    hook = create(queue, title="{{#{issue.number}}} {issue.title} {issue.labels.0.name}", fields=["action"])
    expected = [
        ({"number": 7, "title": "Cart {issue.number}", "labels": [{"name": "bug"}]}, "{#7} Cart {issue.number} bug"),
        ({"number": 0, "title": "a\n\x1b[2J\0b", "labels": []}, "{#0} a [2J b"),
        ({"number": None, "title": "x" * 5_000}, "{#} " + "x" * 195 + "…"),
        ({"title": {"a": 1}}, None),
        ("no object", None),
    ]
    for number, (issue, title) in enumerate(expected):
        _, answer = post(api, hook, {"action": "opened", "issue": issue}, delivery=f"d-{number}")
        assert queue.task(answer["task"]).title == title


def test_14_1_a_template_with_a_stray_brace_is_refused(queue):
    for template in ("{issue.title", "{}", "{a b}", "{a..b}", "a}", "", 5):
        with pytest.raises(InvalidEnvelope) as refusal:
            github(queue, title=template)
        assert refusal.value.field == "title"


@on_sqlite
def test_the_commands_take_show_and_search_titles(command):
    command.run("send", "--as", "shop", "--title", "Fix the cart", "--id", "order-7", "A long prompt")
    command.run("send", "--as", "shop", stdin='{"payload": {}, "title": "Other"}')
    _, row = command.run("list", "--title", "cart").out.splitlines()
    assert row.endswith("'Fix the cart'")
    assert "'Other'" in command.run("list").out
    assert "Report" in command.run("schedule", "add", "n", "--cron", "@daily", "--as", "shop", "--title", "Report").out
    hook = command.run("webhook", "create", "h", "--kind", "github", "--to", "q", "--title", "{a.b}", "--json")
    assert hook.json_lines()[0]["title"] == "{a.b}"
