"""A new first key changes no message's identity (clause 4.48)."""

import base64
from collections import Counter
from typing import Annotated

import pytest
from pydantic import BaseModel, SecretStr

from recovery import App, PayloadCollision, Queue
from recovery.integrations.encryption import Encrypted
from recovery.testing import run_claimable
from tests.plugins.service import ApiInThread

OLD, NEW = (base64.b64encode(letter * 32).decode() for letter in (b"o", b"n"))
LINKS = {SecretStr(f"link-{number}") for number in range(5)}
SHOP = """
from typing import Annotated
from recovery import App
from recovery.integrations.encryption import Encrypted
app = App()

@app.task
def mail(links: Annotated[dict, Encrypted({keys})]): ...
"""


def deploy(*keys, runs=None):
    """Return an App that lists these keys, and a model with an encrypted field."""
    secret = Annotated[SecretStr, Encrypted(keys)]
    app = App(principal="shop")

    class Login(BaseModel):
        word: secret

    @app.task
    def mail(links: set[secret], record: Annotated[dict, Encrypted(keys)]):
        runs[record["id"]] += 1

    def check(login):
        runs["once"] += 1

    @app.task(steps=True)
    def invite(task):
        task.once(check, Login(word="hunter2"))
        task.call(mail.message(LINKS, {"id": "call"}))
        task.sleep(60)
        task.call_all([mail.message(LINKS, {"id": f"all-{number}"}) for number in range(2)])
        task.sleep(60)

    @app.task(backoff=5)
    def fan_out():
        for number in range(3):
            mail.using(message_id=f"fan-{number}").send(LINKS, {"id": number})
        runs["fan_out"] += 1
        if runs["fan_out"] == 1:
            raise OSError

    return app, Login


def check_resends(queue):
    old, old_login = deploy(OLD, NEW)
    new, new_login = deploy(NEW, OLD)

    def mail(app, links=LINKS, **options):
        return app.tasks["mail"].using(message_id="m-1", **options).message(links, {"id": 7})

    queue.send(mail(old))
    assert queue.send(mail(new)).duplicate
    assert queue.send_all([mail(new), mail(new)])[0].duplicate
    for other in (mail(new, {SecretStr("another")}), mail(new, priority=1), mail(deploy(NEW)[0])):
        with pytest.raises(PayloadCollision):
            queue.send(other)
    for name, wrap in (("model", lambda login: login), ("in a dict", lambda login: {"login": login})):
        queue.send("logins", wrap(old_login(word="hunter2")), message_id=name)
        assert queue.send("logins", wrap(new_login(word="hunter2")), message_id=name).duplicate


def test_4_48_a_resent_id_is_a_duplicate(open_queue):
    check_resends(open_queue(principal="shop"))


def test_4_48_also_in_a_transaction(open_queue):
    shop = open_queue(principal="shop")
    with shop.engine.begin() as connection:
        check_resends(shop.on(connection))


@pytest.mark.slow
def test_4_48_also_with_a_token(command, monkeypatch):
    with Queue.open(command.url) as queue:
        monkeypatch.setenv("RECOVERY_TOKEN", queue.create_token("shop", sends_to=["default", "logins"]))
    with ApiInThread(command.url) as api, Queue.open(api.url) as queue:
        check_resends(queue)


def test_4_48_a_schedule_is_added_again(open_queue):
    shop = open_queue(principal="shop")
    for keys in ((OLD, NEW), (NEW, OLD)):
        shop.add_schedule("nightly", "0 3 * * *", deploy(*keys)[0].tasks["mail"].message(LINKS, {"id": 7}))
    with pytest.raises(PayloadCollision):
        shop.add_schedule("nightly", "0 3 * * *", deploy(NEW, OLD)[0].tasks["mail"].message(LINKS, {"id": 8}))


@pytest.mark.slow
def test_4_48_each_task_runs_once_during_a_rolling_deploy(open_queue, clock, caplog):
    """Workers with either order of the keys take turns."""
    shop = open_queue(principal="shop")
    runs = Counter()
    apps = [deploy(OLD, NEW, runs=runs)[0], deploy(NEW, OLD, runs=runs)[0]]
    shop.send_all([apps[0].tasks[name].message() for name in ("invite", "fan_out")])
    for turn in range(4):
        run_claimable(shop, apps[turn % 2])
        clock.advance(61)
    assert {task.state for task in shop.tasks()} == {"done"}
    assert runs == dict.fromkeys(["once", "call", "all-0", "all-1", 0, 1, 2], 1) | {"fan_out": 2}
    assert "arguments" not in caplog.text


@pytest.mark.slow
def test_4_48_doctor_counts_the_tasks_that_need_another_key(command):
    (command.folder / "shop.py").write_text(SHOP.format(keys=[NEW, OLD]))
    with Queue.open(command.url, principal="shop") as queue:
        acks = [queue.send(deploy(key)[0].tasks["mail"].message(LINKS, {})) for key in (OLD, OLD, OLD, NEW)]
        queue.cancel(acks[0].task_id)
    assert "other than the first: 2." in command.run("doctor", "--app", "shop:app").err
