"""A backlog limit stops senders when too many tasks wait (clause 17.9)."""

import sys
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest
import urllib3
from sqlalchemy.orm import sessionmaker
from typer.testing import CliRunner

from recovery import App, InboxRepository, InvalidEnvelope, Message, Queue, QueueFull, QueueLimit
from recovery.cli.app import app as command_line
from recovery.storage.log import warn_once
from recovery.testing import run_claimable
from recovery.worker import Worker
from tests.plugins.databases import only_postgresql
from tests.plugins.service import ApiInThread


@pytest.fixture
def backlog_limits_read_once():
    """Here, senders read the limits as often as they do for users."""


@pytest.fixture
def shop(open_queue):
    return open_queue(principal="shop")


@pytest.fixture
def seconds(monkeypatch):
    """The monotonic clock, as a list of one number that only the test changes."""
    now = [time.monotonic()]
    monkeypatch.setattr(time, "monotonic", lambda: now[0])
    return now


def fill(queue, count=3):
    queue.limit("mail", backlog=count)
    queue.send_all([Message("mail", {}, message_id=f"m-{number}") for number in range(count)])


def limit_of(queue):
    return next((status.limit for status in queue.queues() if status.queue == "mail"), None)


def test_17_9_a_full_queue_refuses_new_tasks_until_there_is_room(shop, seconds):
    shop.limit("mail", backlog=3)
    shop.send("mail", {}, key="k", message_id="first")
    shop.send("mail", {}, key="k")
    shop.send("mail", {}, delay=60)
    with pytest.raises(QueueFull, match=r"'mail' is full: it has at least 3 waiting.*Nothing was stored") as refused:
        shop.send("mail", {})
    assert (refused.value.queue, refused.value.waiting, refused.value.limit) == ("mail", 3, 3)
    assert shop.send("mail", {}, key="k", message_id="first").duplicate
    assert not shop.send("other", {}).duplicate
    assert shop.claim("w", ["mail"])
    seconds[0] += 1
    shop.send("mail", {})
    assert shop.count_tasks(queue="mail") == 4


def test_17_9_a_batch_is_stored_whole_or_not_at_all(shop):
    fill(shop, 2)
    shop.limit("mail", backlog=4)
    batch = [Message("mail", {}, message_id=f"m-{number}") for number in range(5)]
    with pytest.raises(QueueFull, match="no room for 3 more"):
        shop.send_all([Message("other", {}), *batch])
    with pytest.raises(QueueFull, match="Send smaller batches"):
        shop.send_all([Message("mail", {})] * 5)
    assert shop.count_tasks() == 2
    assert [ack.duplicate for ack in shop.send_all(batch[:4])] == [True, True, False, False]


def test_17_9_the_backlog_limit_and_the_other_limits_keep_each_other(shop):
    shop.limit("mail", rate="1/second", backlog=5)
    shop.limit("mail", backlog=7)
    assert limit_of(shop) == QueueLimit(rate="1/second", backlog=7)
    shop.limit("mail", rate=None, running=2)
    assert str(limit_of(shop)) == "2 at a time, a backlog of 7"
    shop.limit("mail", backlog=None)
    assert limit_of(shop) == QueueLimit(running=2)
    for wrong in (0, -1, True, "5", 2**31):
        with pytest.raises(InvalidEnvelope, match="backlog"):
            shop.limit("mail", backlog=wrong)


def test_17_9_work_that_was_accepted_is_exempt(shop, plain_engine):
    app = App(session=sessionmaker(plain_engine))

    @app.task(queue="mail")
    def mail():
        pass

    @app.task(session=True)
    def confirm(session):
        mail.send()
        mail.on(session).send()

    failed = shop.send("mail", {})
    shop.fail(shop.claim("w", ["mail"]), "no", retryable=False)
    fill(shop)
    shop.retry(failed.task_id)
    shop.emit("paid", to="mail")
    shop.send("other", {})
    shop.finish(shop.claim("w", ["other"]), None, then=[mail.message()])
    shop.send(confirm.message())
    assert [outcome.state for outcome in run_claimable(shop, app, queues=["default"])] == ["done"]
    assert shop.count_tasks(queue="mail", state="pending") == 7


def test_17_9_a_full_queue_does_not_refuse_what_its_own_tasks_send(shop, way):
    """Otherwise they would fail, stay in the queue, and keep it full."""
    way.app.on_failure(lambda error, claim: shop.send("mail", {"from": "hook"}))

    @way.app.task(max_attempts=1)
    def fan_out():
        shop.send("mail", {})
        shop.send_all([Message("mail", {})] * 2)
        raise LookupError

    fill(shop)
    shop.send(fan_out.message())
    run_claimable(shop, way.app)
    assert shop.count_tasks(queue="mail") == 7
    with pytest.raises(QueueFull):
        shop.send("mail", {})


def test_17_9_a_small_queue_accepts_tasks_as_soon_as_it_has_room(shop, seconds):
    fill(shop)
    with pytest.raises(QueueFull):
        shop.send("mail", {})
    shop.claim("w", ["mail"])
    assert not shop.send("mail", {}).duplicate


@pytest.mark.slow
def test_17_9_a_large_queue_near_its_limit_is_seldom_counted(statements, shop, seconds):
    fill(shop, 2_000)
    shop.claim_batch("w", 10, ["mail"])
    seconds[0] += 1
    statements.clear()
    for _ in range(10):
        shop.send("mail", {})
    for _ in range(10):
        with pytest.raises(QueueFull):
            shop.send("mail", {})
    assert sum("count(" in statement for statement in statements) == 2


def test_17_9_a_refusal_leaves_the_callers_transaction_usable(shop, plain_engine):
    fill(shop)
    with plain_engine.begin() as connection:
        shop.on(connection).send("other", {})
        for sender in (shop.on(connection), InboxRepository(connection, shop.settings)):
            with pytest.raises(QueueFull):
                sender.send("mail", {})
        shop.on(connection).send("other", {})
    assert shop.count_tasks(queue="other") == 2


def test_17_9_another_process_notices_a_limit_within_a_second(statements, shop, open_queue, engine, seconds):
    shop.send("mail", {})
    with engine.begin() as connection:
        connection.exec_driver_sql("INSERT INTO task_backlog_limits VALUES ('mail', 1)")
    statements.clear()
    shop.send("mail", {})
    assert not [statement for statement in statements if "backlog" in statement]
    seconds[0] += 1
    with pytest.raises(QueueFull):
        shop.send("mail", {})


@pytest.mark.slow
def test_17_9_concurrent_senders_stop_near_the_limit(shop, open_queue):
    def send_until_full(queue):
        task_ids = []
        with pytest.raises(QueueFull):
            while True:
                task_ids.append(queue.send("mail", {}).task_id)
        return task_ids

    shop.limit("mail", backlog=200)
    with ThreadPoolExecutor(4) as threads:
        senders = [shop, shop, open_queue(principal="a"), open_queue(principal="b")]
        acknowledged = {task_id for task_ids in threads.map(send_until_full, senders) for task_id in task_ids}
    assert {task.task_id for task in shop.tasks(limit=1_000)} == acknowledged
    assert 200 <= len(acknowledged) <= 240


@only_postgresql
def test_17_9_a_role_that_cannot_read_the_limits_goes_on_sending(shop, plain_engine, caplog):
    warn_once.cache_clear()
    fill(shop)
    role = f"sender_{uuid.uuid4().hex}"
    with plain_engine.connect() as connection, connection.begin() as transaction:
        connection.exec_driver_sql(
            f"CREATE ROLE {role}; GRANT ALL ON ALL TABLES IN SCHEMA public TO {role};"
            f"GRANT ALL ON ALL SEQUENCES IN SCHEMA public TO {role};"
            f"REVOKE ALL ON task_backlog_limits FROM {role}; SET LOCAL ROLE {role}"
        )
        shop.on(connection).send_all([Message("mail", {})] * 2)
        assert [(status.waiting, status.limit) for status in shop.on(connection).queues()] == [(5, None)]
        transaction.rollback()
    assert caplog.text.count("GRANT SELECT ON task_backlog_limits") == 1


@only_postgresql
@pytest.mark.parametrize("first", ["owner", "guest"])
def test_17_9_each_role_of_an_engine_has_its_own_view_of_the_limits(shop, plain_engine, seconds, first):
    """The guest may not read them, and the owner must obey them, whichever has sent last."""
    fill(shop)
    role = f"sender_{uuid.uuid4().hex}"
    with plain_engine.connect() as connection, connection.begin() as transaction:
        connection.exec_driver_sql(
            f"CREATE ROLE {role}; GRANT ALL ON ALL TABLES IN SCHEMA public TO {role};"
            f"GRANT ALL ON ALL SEQUENCES IN SCHEMA public TO {role};"
            f"REVOKE ALL ON task_backlog_limits, task_limits FROM {role}"
        )
        for number in range(first == "guest", 6):
            if number % 2:
                connection.exec_driver_sql(f"SET LOCAL ROLE {role}")
                shop.on(connection).send("mail", {})
            else:
                connection.exec_driver_sql("RESET ROLE")
                with pytest.raises(QueueFull):
                    shop.on(connection).send("mail", {})
                seconds[0] += 2
        transaction.rollback()


@pytest.mark.slow
def test_17_9_the_command_sets_and_shows_the_limit(database_url, tmp_path):
    def run(*arguments, code=0):
        ran = CliRunner(env={"RECOVERY_URL": database_url}).invoke(command_line, arguments)
        assert ran.exit_code == code, ran.output
        return " ".join(ran.output.split())

    run("limit", "mail", "--running", "2")
    assert "2 at a time, a backlog of 10." in run("limit", "mail", "--backlog", "10")
    with Queue.open(database_url, principal="shop") as queue:
        queue.send_all([Message("mail", {})] * 8)
        assert "full" not in run("status")
        queue.send("mail", {})
        assert "'mail' is nearly full: 9 wait, and its backlog limit is 10" in run("status")
        queue.send("mail", {})
        assert "'mail' is full, and refuses new tasks" in run("status")
        assert "Limits of 'mail': 2 at a time." in run("limit", "mail", "--no-backlog")
        queue.limit("mail", backlog=12)
        file = tmp_path / "messages.jsonl"
        file.write_text('{"payload": {}}\n' * 20)
        assert "Line 3 was refused" in run("send", "--as", "me", "--to", "mail", "--file", str(file), code=1)
        assert "Limits of 'mail': none." in run("limit", "mail", "--remove")


@pytest.mark.slow
def test_17_9_the_service_answers_429(database_url, monkeypatch):
    with Queue.open(database_url, principal="shop") as queue, ApiInThread(database_url) as api:
        token = queue.create_token("ann", operates=True, sends_to=["mail"], works_on=["default"])
        monkeypatch.setenv("RECOVERY_TOKEN", token)
        with Queue.open(api.url) as remote:
            remote.limit("mail", running=2)
            fill(remote)
            assert limit_of(remote) == QueueLimit(running=2, backlog=3)
            with pytest.raises(QueueFull, match="at least 3 waiting"):
                remote.send("mail", {})
            answer = urllib3.PoolManager(retries=False).request(
                "POST",
                f"{api.url}/v1/tasks",
                body='{"to": "mail", "payload": {}}',
                headers={"Authorization": f"Bearer {token}", "Content-Type": "application/json"},
            )
            assert (answer.status, answer.headers["Retry-After"]) == (429, "1")
            assert "is full" in api.page("/", Cookie=f"recovery={token}")[1]
            app = App()
            app.handler("default")(lambda payload: remote.send("mail", {}).duplicate)
            queue.send("default", {})
            Worker(remote, app).run(drain=True)
            assert queue.count_tasks(queue="mail") == 4
            remote.limit("mail", backlog=None)
            assert not remote.send("mail", {}).duplicate


@pytest.mark.slow
def test_17_9_a_program_that_a_worker_runs_may_send_to_a_full_queue(command):
    with Queue.open(command.url, principal="shop") as queue:
        fill(queue)
        queue.send("default", {})
        command.run(
            "work",
            "--drain",
            "--",
            sys.executable,
            "-m",
            "recovery",
            "send",
            "--url",
            command.url,
            "--as",
            "me",
            "--to",
            "mail",
            "hi",
        )
        assert queue.count_tasks(queue="mail") == 4
