"""Questions by webhook, to servers on this computer."""

import sys
from concurrent.futures import ThreadPoolExecutor

import pytest
import sqlalchemy as sa

from recovery import Fenced, Misconfigured, Queue, Receipt, Unauthorized, WrongState
from recovery.remote.webhooks import WebhookReceiver
from recovery.testing import run_claimable
from recovery.worker import Worker
from recovery.worker.dispatcher import Dispatcher
from tests.plugins.commands import on_sqlite, wait_for
from tests.plugins.service import Api
from tests.plugins.sites import SECRET
from tests.plugins.steps import attention, started

MONTH_SECONDS = 31 * 86_400


@pytest.fixture
def firm(open_queue):
    return open_queue(principal="firm", delivery_attempts=None)


def asks(payload, task):
    return task.ask(payload.get("person", "boss"), "Publish Grüße 👋?", ["yes", "no"])


def asked(queue, **options):
    """Let a request ask boss, and return the question."""
    started(queue, asks, **options)
    return queue.questions()[-1]


def to_boss(queue, site, **options):
    receiver = WebhookReceiver(site.url, SECRET) if hasattr(site, "url") else site
    return Dispatcher(queue, receiver, recipients=["boss"], questions=True, **options)


def delivered(site):
    return [notice["task_id"] for notice in site.verified()]


def test_14_15_each_question_is_posted_once_to_its_person(firm, open_queue, new_site, unchanged):
    site, question = new_site().listen(), asked(firm, title="Fix the cart")
    firm.send("request", {"person": "other"})
    run_claimable(firm, asks, queues=["request"])
    Dispatcher(firm, WebhookReceiver(site.url, SECRET), recipients=["boss"]).run(drain=True)
    assert site.requests == []
    late = open_queue(principal="boss").send("request", {}, deadline=1).task_id
    to_boss(firm, site, page_url="https://queue.example/").run(drain=True)
    notice, reply = site.verified()
    assert notice == {
        "kind": "question",
        "task_id": question.task_id,
        "root": question.root,
        "title": "Fix the cart",
        "sender": "firm",
        "to": "boss",
        "question": "Publish Grüße 👋?",
        "choices": ["yes", "no"],
        "asked_at": question.received_at,
        "expires_at": question.deadline,
        "link": f"https://queue.example/tasks/{question.task_id}",
    }
    assert (site.requests[0][1]["webhook-id"], reply["task_id"]) == (f"question:{question.task_id}", late)
    with unchanged():
        to_boss(firm, site).run(drain=True)
    assert firm.explain(question.task_id).notice.state == "sent"
    assert [reply.task_id for reply in firm.replies()] == [late]


@pytest.mark.slow
@pytest.mark.parametrize("behind_proxy", [False, True])
def test_14_16_a_question_arrives_after_its_receiver_was_away_for_an_hour(firm, clock, new_site, behind_proxy):
    site, question = new_site(), asked(firm)
    dispatcher = to_boss(firm, site)
    if behind_proxy:
        site.listen(*[(502, {})] * 12)
    for _ in range(12):
        assert dispatcher.step()
        clock.advance(300)
    assert attention(firm) == {"questions": 1, "notices_retrying": 1}
    assert ("status 502" if behind_proxy else "cannot be reached") in firm.explain(question.task_id).delivery
    site.requests.clear() if behind_proxy else site.listen()
    dispatcher.run(drain=True)
    assert (delivered(site), attention(firm)) == ([question.task_id], {"questions": 1})


@pytest.mark.slow
def test_14_16_a_question_that_has_ended_meanwhile_is_not_sent(firm, clock, new_site):
    """Answered, cancelled or past its deadline. A retry asks again, and that is sent."""
    site = new_site()
    answered, cancelled, expired = asked(firm), asked(firm), asked(firm, expires_in=60)
    assert to_boss(firm, site).step()
    unseen = asked(firm)
    for question in (answered, unseen):
        firm.answer(question.task_id, "yes", by="boss")
    firm.cancel(cancelled.root)
    clock.advance(60)
    to_boss(firm, site.listen()).run(drain=True)
    assert (site.requests, attention(firm)) == ([], {})
    assert {firm.explain(one.task_id).notice.state for one in (answered, cancelled, expired)} == {"dropped"}
    firm.retry(cancelled.root)
    run_claimable(firm, asks, queues=["request"])
    to_boss(firm, site).run(drain=True)
    assert delivered(site) == [question.task_id for question in firm.questions()] != []


@pytest.mark.slow
def test_14_16_a_dead_notice_needs_attention_while_its_question_is_open(firm, new_site):
    site, first, second = new_site().listen((410, {}), (410, {})), asked(firm), asked(firm)
    dispatcher = to_boss(firm, site)
    dispatcher.run(drain=True)
    assert (dispatcher.has_failed, attention(firm)["notices_dead"]) == (True, 2)
    firm.answer(second.task_id, "no", by="boss")
    assert attention(firm)["notices_dead"] == 1
    firm.replay(f"question:{first.task_id}", why="the address works again")
    for question, words in ((first, "is pending"), (second, "has ended")):
        with pytest.raises(WrongState, match=words):
            firm.replay(f"question:{question.task_id}")
    dispatcher.run(drain=True)
    assert (delivered(site)[2:], attention(firm)) == ([first.task_id], {"questions": 1})
    changes = [change.to_state for change in firm.explain(first.task_id).timeline if change.subject == "notice"]
    assert changes == ["pending", "sending", "dead", "pending", "sending", "sent"]


@pytest.mark.slow
def test_8_14_questions_that_no_dispatcher_takes_any_more_need_attention(firm, clock, new_site):
    asked(firm, expires_in=MONTH_SECONDS)
    clock.advance(300)
    assert attention(firm) == {"questions": 1}
    to_boss(firm, new_site().listen()).run(drain=True)
    asked(firm, expires_in=MONTH_SECONDS)
    clock.advance(299)
    assert attention(firm) == {"questions": 2}
    clock.advance(1)
    assert attention(firm) == {"questions": 2, "notices_stalled": 1}
    clock.advance(7 * 86_400)
    assert attention(firm) == {"questions": 2}


@pytest.mark.parametrize("is_restored", [False, True])
def test_14_16_a_notice_outlives_its_dispatcher_and_a_restore(firm, clock, new_site, is_restored):
    site, question = new_site().listen(), asked(firm)
    firm.runtime.add_notices(["boss"])
    lost = firm.runtime.claim_notice("killed", ["boss"], "https://queue.example")
    assert not to_boss(firm, site).step()
    firm.restored() if is_restored else None
    to_boss(firm, site).run(drain=True)
    assert delivered(site) == [question.task_id]
    assert (clock.now >= lost.lease_until) == (not is_restored)
    with pytest.raises(Fenced):
        firm.runtime.settle_notice(lost, delivered=False)


@pytest.mark.slow
@pytest.mark.parametrize("is_left", [False, True])
def test_14_16_the_same_question_after_a_purge_is_posted_again(firm, clock, engine, new_site, is_left):
    """Also after a purge by 0.1.0 (schema 0011), which leaves the notice. SQLite gives the same numbers again."""
    site, question = new_site().listen(), asked(firm, message_id="m")
    to_boss(firm, site).run(drain=True)
    firm.cancel(question.root)
    clock.advance(MONTH_SECONDS)
    with engine.begin() as connection:
        connection.execute(sa.text("CREATE TABLE copy AS SELECT * FROM question_notices"))
    assert firm.purge() == 2
    with engine.begin() as connection:
        assert connection.execute(sa.text("SELECT count(*) FROM question_notices")).scalar() == 0
        if is_left:
            connection.execute(sa.text("INSERT INTO question_notices SELECT * FROM copy"))
        connection.execute(sa.text("DROP TABLE copy"))
    assert firm.explain(asked(firm, message_id="m").task_id).notice is None
    to_boss(firm, site).run(drain=True)
    assert delivered(site) == [question.task_id] * 2


@pytest.mark.slow
def test_14_15_dispatchers_side_by_side_post_each_question_once(firm, open_queue):
    class Chat(list):
        def accept(self, notice_id, payload):
            self.append(notice_id)
            return Receipt("stored", notice_id, duplicate=False)

    chat, questions = Chat(), [asked(firm) for _ in range(6)]
    dispatchers = [to_boss(open_queue(), chat, owner=name) for name in "abc"]
    with ThreadPoolExecutor(3) as pool:
        list(pool.map(lambda dispatcher: list(iter(dispatcher.step, False)), dispatchers))
    assert sorted(chat) == sorted(f"question:{question.task_id}" for question in questions)


@pytest.mark.parametrize("options", [{}, {"message_id": "ada@example.org"}])
def test_14_15_a_notice_has_no_title_unless_somebody_has_given_one(firm, new_site, options):
    firm.send("request", {"prompt": "My door code is 4711."}, **options)
    run_claimable(firm, asks, queues=["request"])
    site = new_site().listen()
    to_boss(firm, site).run(drain=True)
    assert [notice["title"] for notice in site.verified()] == [None]


@pytest.mark.slow
@pytest.mark.parametrize(("operates", "titles"), [(True, ["Mine", "Theirs", None]), (False, ["Mine", None, None])])
def test_14_15_a_token_gets_the_title_of_a_request_that_it_may_read(
    api, firm, open_queue, new_site, monkeypatch, operates, titles
):
    for sender, title in ((open_queue(principal="boss"), "Mine"), (firm, "Theirs"), (firm, None)):
        sender.send("request", {"prompt": "Fix the cart."}, title=title)
        run_claimable(firm, asks, queues=["request"])
    site = new_site().listen()
    monkeypatch.setenv("RECOVERY_TOKEN", firm.create_token("boss", answers=True, operates=operates))
    with Queue.open(api.url) as relay:
        to_boss(relay, site).run(drain=True)
    assert [notice["title"] for notice in site.verified()] == titles


@pytest.mark.slow
def test_14_15_a_worker_with_a_token_asks_and_reads_the_comment(api, firm, new_site, monkeypatch):
    def asks_why(payload, task):
        return list(task.ask("boss", "Publish?", ["yes", "no"], with_comment=True))

    def opened(name, **rights):
        monkeypatch.setenv("RECOVERY_TOKEN", firm.create_token(name, **rights))
        return Queue.open(api.url)

    site = new_site().listen()
    with (
        opened("shop", sends_to=["request"]) as shop,
        opened("coder", sends_to=["boss"], works_on=["request"]) as coder,
        opened("boss", answers=True) as boss,
    ):
        request = shop.send("request", {}).task_id
        run_claimable(coder, asks_why, queues=["request"])
        with opened("boss") as relay:
            to_boss(relay, site).run(drain=True)
        (question,) = delivered(site)
        boss.answer(question, "no", comment="Not on a Friday.")
        run_claimable(coder, asks_why, queues=["request"])
        assert shop.task(request).result == ["no", "Not on a Friday."]
        story = boss.explain(question)
        assert (story.comment, story.notice.state) == ("Not on a Friday.", "sent")
        assert [queue.explain(request).steps[0].comment for queue in (coder, shop)] == ["Not on a Friday.", None]


def test_14_17_a_token_delivers_only_the_questions_to_its_name(api, firm, clock, new_site, monkeypatch, unchanged):
    site, question = new_site().listen((429, {"Retry-After": "90"})), asked(firm)
    other = firm.create_token("other", answers=True)
    monkeypatch.setenv("RECOVERY_TOKEN", other)
    with Queue.open(api.url) as stranger, unchanged():
        for call in (to_boss(stranger, site).step, to_boss(stranger, site).has_open):
            with pytest.raises(Unauthorized, match="only the questions to 'other'"):
                call()
    monkeypatch.setenv("RECOVERY_TOKEN", firm.create_token("root", operates=True))
    with Queue.open(api.url) as relay:
        assert to_boss(relay, site).step()
        clock.advance(89)
        assert (to_boss(relay, site).step(), to_boss(relay, site).has_open()) == (False, True)
        clock.advance(1)
        lost = relay.runtime.claim_notice("d", ["boss"], api.url)
        body = {"claim": {"task_id": question.task_id, "owner": lost.owner, "fence": lost.fence}, "delivered": True}
        assert api.call("POST", "/v1/notices/settle", body, other)[0] == 404
        clock.advance(30)
        assert relay.runtime.renew_notice(lost).lease_until == lost.lease_until + 30
        clock.advance(60)
        with pytest.raises(Fenced):
            relay.runtime.settle_notice(lost, delivered=True)
        to_boss(relay, site).run(drain=True)
    assert (delivered(site), firm.explain(question.task_id).notice.state) == ([question.task_id] * 2, "sent")


@pytest.mark.slow
@on_sqlite
def test_14_17_the_command_links_to_the_service_without_its_token(api, firm, command, new_site):
    site, question = new_site().listen(), asked(firm)
    options = (
        "--url",
        api.url.replace("//", f"//:{firm.create_token('boss')}@"),
        "--to",
        f"boss={site.url}",
        "--drain",
    )
    assert command.run("deliver", *options, RECOVERY_WEBHOOK_SECRET=SECRET).code == 2
    ran = command.run("deliver", "--questions", *options, RECOVERY_WEBHOOK_SECRET=SECRET)
    assert (ran.code, ran.out) == (0, f"sent     question {question.task_id[:12]} from 'firm' to 'boss'\n")
    assert [notice["link"] for notice in site.verified()] == [f"{api.url}/tasks/{question.task_id}"]


@pytest.mark.slow
@on_sqlite
def test_14_15_the_commands_deliver_show_and_replay_a_notice(command, new_site):
    site = new_site().listen((410, {}))
    with Queue.open(command.url, principal="firm") as queue:
        short = asked(queue).task_id[:12]
    assert "has no notice yet" in command.run("replay", short).err
    deliver = ("deliver", "--questions", "--to", f"boss={site.url}", "--drain")
    ran = command.run(*deliver, RECOVERY_WEBHOOK_SECRET=SECRET)
    assert ran.code == 1
    assert "Publish" not in ran.out + ran.err
    assert ran.out.startswith(f"dead     question {short} from 'firm' to 'boss'  ")
    assert "1 question could not be delivered" in command.run("status").out
    assert f"recovery replay {short}" in " ".join(command.run("show", short).out.split())
    assert command.run("replay", "--all").out == f"replayed  question {short} from 'firm' to 'boss'\n"
    assert command.run(*deliver, RECOVERY_WEBHOOK_SECRET=SECRET).code == 0
    assert site.verified()[1]["link"].startswith(f"http://127.0.0.1:8040/tasks/{short}")
    assert command.run("answer", short, "no", "--as", "boss", "--comment", "Not today.").code == 0
    assert "comment   'Not today.'" in command.run("show", short).out


@pytest.mark.slow
@on_sqlite
def test_14_15_mistakes_in_the_options_start_nothing(command, firm, new_site):
    site = new_site()
    hook = ("--to", f"boss={site.url}")
    for words, options in (
        ("posts to a webhook", ["--questions", "--as", "boss", "--to", command.url]),
        ("Add --questions", [*hook, "--page-url", "https://queue.example"]),
        ("without a path", [*hook, "--questions", "--page-url", "queue.example"]),
        ("without a path", [*hook, "--questions", "--page-url", "https://:s3cr@queue.example"]),
    ):
        ran = command.run("deliver", "--once", *options, RECOVERY_WEBHOOK_SECRET=SECRET)
        assert ran.code == 2, ran.err
        assert words in " ".join(ran.err.split()), ran.err
        assert "s3cr" not in ran.err, ran.err
    with pytest.raises(Misconfigured, match="whose questions"):
        Dispatcher(firm, WebhookReceiver(site.url, SECRET), questions=True)


@pytest.mark.slow
@on_sqlite
def test_14_15_a_team_links_to_its_own_page(command, new_site):
    site = new_site().listen()
    (command.folder / "chat.secret").write_text(SECRET)
    (command.folder / "team.toml").write_text(
        f'[firm]\nas = "firm"\nprogram = ["{sys.executable}", "-m", "recovery", "ask", "boss", "Merge?"]\n'
        f'[deliver.boss]\nas = "boss"\nquestions = true\nto = "{site.url}"\nsecret-file = "chat.secret"\n'
    )
    api = Api(command, "up", "team.toml")
    command.run("send", "--as", "me", "Fix the cart.")
    wait_for(lambda: site.requests)
    (notice,) = site.verified()
    assert (notice["question"], notice["link"]) == ("Merge?", f"{api.url}/tasks/{notice['task_id']}")


def test_11_29_the_question_for_an_approval_is_posted_whole(firm, new_site):
    site = new_site().listen()
    firm.send("default", {"diff": "x" * 60_000})
    Worker(firm, lambda payload: None, approval="boss").step()
    to_boss(firm, site).run(drain=True)
    (notice,) = site.verified()
    assert (notice["question"], notice["choices"]) == (firm.questions()[0].payload["question"], ["yes", "no"])
