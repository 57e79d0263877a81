"""A send between a workflow's steps happens once for each request (clause 11.39)."""

import base64
from concurrent.futures import ThreadPoolExecutor
from dataclasses import make_dataclass
from itertools import count
from typing import Annotated

import pytest
from pydantic import SecretStr

from recovery import App, CallFailed, Message, Permanent, Queue
from recovery.integrations.encryption import Encrypted
from recovery.testing import run_claimable, run_request, sent
from tests.http.conftest import api  # noqa: F401 - a fixture
from tests.plugins.earlier_warnings import _no_earlier_warnings  # noqa: F401 - a fixture
from tests.plugins.repositories import in_own_transactions
from tests.plugins.steps import Bank, run_to_end

DAY = 86_400


@pytest.fixture
def queue(open_queue):
    return open_queue(principal="firm", backoff=0)


def app_with(handler):
    """An App whose `handler(task, mail)` serves the queue `request`. `app.mails` has the mails that were run."""
    app = App(principal="firm")
    app.mails = []
    app.mail = app.task(lambda text: app.mails.append(text), name="mail", queue="mail")
    app.handler("request")(lambda _, task: handler(task, app.mail))
    return app


def mails(queue):
    return [task.payload["text"] for task in sent(queue, "mail")]


@pytest.mark.slow
def test_11_39_equal_sends_count_by_their_place_and_their_request(queue):
    acks = set()

    def handler(task, mail):
        acks.update(mail.send("hello").task_id for _ in range(2))
        for _ in range(2):
            task.sleep(1)
            mail.send("hello")
        task.once(str, 1)
        mail.send("hello")
        task.sleep(1)

    app = app_with(handler)
    for requests in (1, 2):
        assert run_to_end(queue, app).state == "done"
        assert (len(mails(queue)), len(acks)) == (5 * requests, 2 * requests)


@in_own_transactions
def test_11_39_each_way_to_send_counts_and_options_may_vary(queue, clock):
    def handler(task, mail):
        mail.using(run_at=clock.now + DAY).send("timed")
        queue.send_all([mail.message("listed")] * 2)
        with ThreadPoolExecutor() as pool:
            pool.submit(queue.send, mail.message("pooled")).result()
        try:
            task.sleep(1)
        finally:
            mail.send("finally")

    assert run_to_end(queue, app_with(handler)).state == "done"
    assert mails(queue) == ["timed", "listed", "listed", "pooled", "finally"]


@pytest.mark.parametrize("is_async", [False, True])
def test_11_39_a_send_in_finally_waits_for_the_real_end(queue, is_async):
    app, counts, left = app_with(None), [], []

    @app.handler("plain")
    def plain(_, task):
        try:
            for _ in range(3):
                task.sleep(1)
            counts.append(len(mails(queue)))
        finally:
            left.append(app.mail.send("ended").ack)

    @app.handler("async")
    async def awaiting(_, task):
        try:
            for _ in range(3):
                await task.sleep(1)
            counts.append(len(mails(queue)))
        finally:
            left.append((await app.mail.send_async("ended")).ack)

    assert run_request(queue, app, queue.send("async" if is_async else "plain", {}).task_id).state == "done"
    assert (counts, mails(queue)) == ([0], ["ended"])
    assert left == ["deferred", "deferred", "deferred", "stored"]


@in_own_transactions
def test_11_39_a_coroutine_and_a_child_count_too(queue):
    app = app_with(None)

    @app.handler("async")
    async def handler(_, claim, task):
        await app.mail.send_async("awaited")
        queue.send(app.mail.message("child"), parent=claim)
        await task.sleep(1)

    assert run_request(queue, app, queue.send("async", {}).task_id).state == "done"
    assert mails(queue) == ["awaited", "child"]


@pytest.mark.slow
@pytest.mark.parametrize("has_token", [False, True])
def test_11_39_only_a_retry_from_the_start_sends_anew(queue, api, clock, has_token):  # noqa: F811
    def handler(task, mail):
        mail.using(run_at=clock.now + DAY).send("before")
        task.once(str, 1)
        mail.send("after")
        clock.advance(0.5)
        raise Permanent

    token = queue.create_token("firm", sends_to=["mail"], works_on=["request", "mail"])
    task_id = queue.send("request", {}).task_id
    with Queue.open(api.url.replace("//", f"//:{token}@")) as remote:
        for from_start, rounds in ((False, 1), (False, 1), (True, 1), (False, 2), (False, 2)):
            run_claimable(remote if has_token else queue, app_with(handler), queues=["request"])
            assert mails(queue) == ["before", "after"] * rounds
            queue.retry(task_id, from_start=from_start)


@pytest.mark.slow
def test_11_39_a_retry_may_give_the_step_before_another_number(queue):
    bank = Bank("ann")

    def handler(task, mail):
        errors = []
        for person in ("ann", "bob"):
            try:
                task.call("pay", {"to": person})
                mail.send(person)
            except CallFailed as error:
                errors.append(error)
                task.once(str, "alert")
        if errors:
            raise errors[0]

    (app := app_with(handler)).handler("pay")(bank.pay)
    failed = run_to_end(queue, app)
    bank.closed.clear()
    assert run_to_end(queue, app, failed.task_id, despite_cleanup=True).state == "done"
    assert mails(queue) == ["bob", "ann"]


def test_11_39_a_deploy_may_give_the_step_before_a_name(queue):
    def release(people, *, has_names):
        def handler(task, mail):
            for person in people:
                (task.named(person) if has_names else task).sleep(10)
                mail.send(person)
            task.named("end").ask("boss", "Done?")

        return app_with(handler)

    task_id = queue.send("request", {}).task_id
    run_request(queue, release(["ann", "bob"], has_names=False), task_id)
    queue.cancel(task_id)
    run_to_end(queue, release(["ann", "bob"], has_names=True), task_id)
    assert mails(queue) == ["ann", "bob"]


def test_11_39_a_shrinking_loop_of_named_steps_repeats_nothing(queue):
    people = ["ann", "bob", "eve"]

    def handler(task, mail):
        for person in people:
            task.named(person).once(lambda: None)
            mail.send(person)
        people[:] = ["eve", "bob"]
        task.sleep(1)

    run_to_end(queue, app_with(handler))
    assert mails(queue) == ["ann", "bob", "eve"]


def test_11_39_a_send_after_a_skipped_loop_is_recognized(queue):
    unpaid = ["ann", "bob"]

    def handler(task, mail):
        for person in unpaid.copy():
            task.named(person).once(lambda: unpaid.pop(0))
        mail.send("paid")
        task.named("pause").sleep(1)
        mail.send("paid")
        task.sleep(1)

    run_to_end(queue, app_with(handler))
    assert mails(queue) == ["paid"] * 2


@pytest.mark.parametrize("follows_once", [False, True])
def test_11_39_each_round_of_a_shrinking_loop_sends_its_equal_reminder(queue, follows_once):
    days = ["monday", "tuesday", "friday"]

    def handler(task, mail):
        for day in days.copy():
            if follows_once:
                task.named(f"mark {day}").once(lambda: days.pop(0))
                mail.send("reminder")
            task.named(day).sleep(1)
            if not follows_once:
                mail.send("reminder")
                days.remove(day)

    run_to_end(queue, app_with(handler))
    assert mails(queue) == ["reminder"] * 3


def test_11_39_a_deploy_may_add_a_named_step_and_an_optional_field(queue):
    def release(*, is_new):
        letter = make_dataclass("Letter", [("text", str), *[("cc", str, "")] * is_new])

        def handler(task, mail):
            task.named("charge").once(int)
            if is_new:
                task.named("audit").once(float)
            mail.send([letter("hello")])
            task.named("pause").sleep(1)
            task.sleep(1)

        app = App(principal="firm")

        def mail(text): ...

        mail.__annotations__["text"] = list[letter]
        function = app.task(mail, name="mail", queue="mail")
        app.handler("request")(lambda _, task: handler(task, function))
        return app

    task_id = queue.send("request", {}).task_id
    run_claimable(queue, release(is_new=False))
    assert run_request(queue, release(is_new=True), task_id).state == "done"
    assert len(mails(queue)) == 1


def test_11_39_the_task_stays_while_the_request_is_open(queue, clock):
    app = app_with(lambda task, mail: [mail.using(keep="1h", reply_to=None).send("once"), task.sleep(40 * DAY), 1][2])
    task_id = queue.send("request", {}).task_id
    run_claimable(queue, app)
    clock.advance(39 * DAY)
    queue.purge()
    assert run_request(queue, app, task_id).state == "done"
    run_claimable(queue, app)
    assert app.mails == ["once"]


def test_11_39_a_request_that_reuses_a_purged_id_sends_anew(queue, clock):
    app = app_with(lambda task, mail: mail.using(delay=100 * DAY).send("later") and None)
    for _ in range(2):
        assert not queue.send("request", {}, message_id="order").duplicate
        run_claimable(queue, app)
        clock.advance(31 * DAY)
        queue.purge()
    assert mails(queue) == ["later"] * 2


def test_11_39_an_encrypted_argument_is_recognized_under_a_new_key(queue):
    old, new = (base64.b64encode(bytes([number]) * 32).decode() for number in (1, 2))

    def release(keys):
        app = App(principal="firm")

        @app.task(queue="mail")
        def mail(text: Annotated[SecretStr, Encrypted(keys)]): ...

        app.handler("request")(lambda _, task: [mail.send(SecretStr("code")), task.sleep(1), 1][2])
        return app

    task_id = queue.send("request", {}).task_id
    run_claimable(queue, release([old]))
    assert run_request(queue, release([new, old]), task_id).state == "done"
    assert len(mails(queue)) == 1


def test_11_39_other_sends_stay_as_they_are(queue, engine):
    attempts = count()

    def fails_once(mail):
        with ThreadPoolExecutor() as pool:
            pool.submit(queue.send, mail.message("in a step")).result()
        if next(attempts) == 0:
            raise ConnectionError

    def handler(task, mail):
        with engine.begin() as connection:
            mail.on(connection).send("joined")
        queue.send(Message("mail", {"text": "own id"}, message_id="own"))
        task.once(fails_once, mail)

    app = app_with(handler)
    queue.send("request", {})
    run_claimable(queue, app, queues=["request"])
    assert mails(queue) == ["joined", "own id", "in a step", "joined", "in a step"]


def test_11_39_a_hook_sends_for_each_failure(queue):
    app = app_with(lambda task, mail: [task.once(str, 1), 1 / 0])
    app.on_failure(lambda error, claim: app.mail.send("alert"))
    run_to_end(queue, app, max_attempts=2)
    assert mails(queue) == ["alert"] * 2


def test_11_39_a_send_after_a_cancel_of_its_key_is_not_lost(queue):
    def handler(task, mail):
        queue.cancel(queue="mail", key="reminder")
        mail.using(key="reminder", delay=DAY).send("remind")
        task.sleep(1)

    run_to_end(queue, app_with(handler))
    assert [task.state for task in sent(queue, "mail")] == ["cancelled", "pending"]


def warnings_of_repeats(caplog):
    return [record.getMessage() for record in caplog.records if "before a stored step" in record.getMessage()]


@pytest.mark.parametrize("way", ["send", "send_all", "own id", "own transaction"])
def test_11_39_a_probable_repeat_is_sent_and_logged_once(queue, engine, caplog, way):
    runs = count()

    def handler(task, mail):
        text = f"due in {next(runs)} days"
        if way == "send_all":
            queue.send_all([mail.message(text)])
        elif way == "own transaction":
            with engine.begin() as connection:
                mail.on(connection).send(text)
        else:
            mail.using(**({"message_id": text} if way == "own id" else {})).send(text)
        task.sleep(1)
        task.sleep(1)

    assert run_to_end(queue, app_with(handler)).state == "done"
    (warning,) = warnings_of_repeats(caplog)
    assert (len(mails(queue)), "'request'" in warning, "due in" in warning) == (3, True, False)


def test_11_39_a_send_beside_a_new_step_or_after_a_cancel_is_no_probable_repeat(queue, caplog):
    rows = iter([["ann", "eve"], ["ann", "bob", "eve"]])

    def handler(task, mail):
        queue.cancel(queue="reminders", key="k")
        queue.send("reminders", {}, key="k")
        for name in next(rows):
            task.named(name).once(mail.send, f"inside {name}")
            mail.send(f"after {name}")
        task.named("pause").sleep(1)
        mail.send("end")

    assert run_to_end(queue, app_with(handler)).state == "done"
    assert (len(mails(queue)), warnings_of_repeats(caplog)) == (7, [])
