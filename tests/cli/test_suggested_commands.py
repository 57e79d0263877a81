"""A suggested command acts on its own queue, and not on another one in the same database (clause 1.6)."""

import re
import shlex
import time

import pytest
import sqlalchemy as sa

import recovery
from recovery import App, Queue, SchemaMismatch
from recovery.worker import Worker
from tests.migrations.engines import in_revision, plain_engine, run, table_names
from tests.plugins.service import Api

COMMAND = re.compile(r"recovery ((?:migrate|purge|retry|schedule remove) .*?)(?=\.\s|\.$|$)", re.MULTILINE)


@pytest.fixture
def queues(database_url, open_queue):
    """The queue with the prefix, and the one without."""
    recovery.migrate(database_url, table_prefix="reports_")
    return [open_queue(principal="shop", table_prefix=prefix) for prefix in ("reports_", "")]


def paste(command, text, *options):
    """Run the command in a text, in a shell whose RECOVERY_URL has the password."""
    words = shlex.split(COMMAND.search(text)[1])
    if "--url" in words:
        place = words.index("--url") + 1
        assert sa.make_url(words[place]).database == sa.make_url(command.url).database
        words[place] = command.url
    ran = command.run(*words, *options)
    assert ran.code == 0, ran.err


@pytest.mark.slow
def test_the_command_in_the_warning_of_a_downgrade(command, queues, caplog):
    for queue in queues:
        queue.send("mail", {})
    with in_revision(command.url):
        recovery.alembic_downgrade("base", table_prefix="reports_")
    paste(command, caplog.text)
    assert "reports_tasks" not in table_names(command.url)
    assert queues[1].count_tasks() == 1


@pytest.mark.slow
@pytest.mark.parametrize("backend", ["postgresql"], indirect=True)
def test_the_command_of_a_downgrade_names_a_schema_that_only_the_search_path_has(command, caplog):
    run(plain_engine(command.url), "CREATE SCHEMA reports")
    recovery.migrate(command.url, schema="reports")
    with Queue.open(command.url, principal="shop", schema="reports") as queue:
        queue.send("mail", {})
    with in_revision(command.url) as connection:
        connection.exec_driver_sql("SET LOCAL search_path TO reports")
        recovery.alembic_downgrade("base")
    paste(command, caplog.text)
    assert "tasks" not in table_names(command.url, "reports")
    assert "tasks" in table_names(command.url)


@pytest.mark.slow
@pytest.mark.parametrize("backend", ["postgresql"], indirect=True)
def test_the_command_for_a_search_path_that_the_schema_option_would_refuse(command):
    default_path = f'ALTER DATABASE {sa.make_url(command.url).database} SET search_path TO "shop-prod"'
    run(plain_engine(command.url), 'CREATE SCHEMA "shop-prod"', default_path)
    with in_revision(command.url):
        recovery.alembic_upgrade("0027")
    with pytest.raises(SchemaMismatch) as caught:
        Queue.open(command.url)
    paste(command, str(caught.value))
    assert "task_tenant_pauses" in table_names(command.url, "shop-prod")


def test_the_command_for_missing_tables(command):
    with pytest.raises(SchemaMismatch) as caught:
        Queue.open(command.url, table_prefix="reports_")
    paste(command, str(caught.value))
    assert "reports_tasks" in table_names(command.url)


@pytest.mark.slow
def test_the_retry_command_of_an_overview_in_python(command, queues, clock):
    clock.advance(time.time() - clock.now)
    for queue in queues:
        queue.send("mail", {}, max_attempts=1)
        queue.fail(queue.claim("worker", queues=["mail"]), "no answer")
    (concern,) = queues[0].overview().attention
    paste(command, concern.groups[0].retry_command, "--yes")
    assert [queue.count_tasks(state="pending") for queue in queues] == [1, 0]


@pytest.mark.slow
def test_the_purge_command_of_a_worker(command, queues, caplog):
    for queue in queues:
        queue.send("mail", {}, reply_to=None)
        queue.finish(queue.claim("worker", queues=["mail"]), None)
    Worker(queues[0], lambda payload: None).chores.warn_of_old_tasks()
    paste(command, caplog.text)
    assert [queue.count_tasks() for queue in queues] == [0, 1]


@pytest.mark.slow
def test_the_command_that_removes_a_schedule(command, queues, clock, caplog):
    old = App()
    old.task(lambda: None, name="tidy", cron="@yearly")
    new = App()
    new.task(lambda: None, name="other")
    for queue in queues:
        Worker(queue, old).step()
    clock.advance(600)
    Worker(queues[0], new).step()
    paste(command, caplog.text)
    assert [len(queue.schedules()) for queue in queues] == [0, 1]


@pytest.mark.slow
def test_the_commands_of_a_service_are_for_its_clients(command, queues, clock):
    clock.advance(time.time() - clock.now)
    queues[0].send("mail", {}, max_attempts=1)
    queues[0].fail(queues[0].claim("worker", queues=["mail"]), "no answer")
    command.environment["RECOVERY_TOKEN"] = token = queues[0].create_token("root", operates=True)
    url = Api(command, "serve", "--table-prefix", "reports_").url
    with Queue.open(url.replace("://", f"://:{token}@")) as client:
        (concern,) = client.overview().attention
    paste(command, concern.groups[0].retry_command, "--yes", "--url", url)
    assert queues[0].count_tasks(state="pending") == 1
