"""Payloads, results, reasons and passwords never appear in logs, in a repr, in errors or on the terminal (8.6)."""

from __future__ import annotations

import asyncio
import sys
import tracemalloc
from functools import partial

import pytest
import sqlalchemy as sa

from recovery import AsyncQueue, Queue, Receiver, RecoveryError, StatementFailed, migrate, open_engine
from recovery.__main__ import main
from recovery.model.secrets import Secrets as KnownSecrets
from tests.plugins.databases import only_postgresql
from tests.plugins.queues import AUTH, AUTH_B, SETTINGS, envelope
from tests.privacy.leaks import Logs, Secrets, shown
from tests.storage.commit_faults import at_commit, lose_answer


@pytest.fixture
def secrets():
    """Texts that nobody may see."""
    return Secrets()


@pytest.fixture
def logs():
    """What is logged during the test."""
    with Logs() as kept:
        yield kept


def message(secrets, message_id, **changes):
    """A message with secrets in its payload."""
    return envelope(message_id, payload={secrets.key: secrets.payload}, **changes)


def errors_of(*calls):
    """Return the error of each call. Every call must fail."""
    errors = []
    for call in calls:
        with pytest.raises(RecoveryError) as caught:
            call()
        errors.append(caught.value)
    return errors


def refused_calls(queue, secrets, claim):
    """Calls that break a rule, with a secret in their arguments."""
    bad = {secrets.key: [secrets.payload, float("nan")]}
    return [
        partial(queue.receive, envelope("bad", payload=bad), AUTH),
        partial(queue.receive, envelope("bad", payload={secrets.key: 1, 2: secrets.payload}), AUTH),
        partial(queue.receive, envelope("bad", payload=secrets.payload), AUTH),
        partial(queue.receive, envelope("bad", priority=secrets.reason), AUTH),
        partial(queue.receive, message(secrets, "bad"), AUTH_B),
        partial(queue.receive, message(secrets, "known", priority=1), AUTH),
        partial(queue.receive_batch, [message(secrets, "good"), message(secrets, "known", priority=1)], AUTH),
        partial(queue.finish, claim, bad),
        partial(queue.finish, claim, secrets.result),
    ]


def test_8_6_a_message_from_its_start_to_its_end(open_queue, secrets, logs):
    """Neither what the methods log, nor what they return, nor what they refuse shows a secret."""
    queue = open_queue()
    queue.receive(message(secrets, "known"), AUTH)
    claim = queue.claim("w")
    returned = [queue, message(secrets, "x"), claim, queue.fail(claim, secrets.reason, retryable=False)]
    errors = errors_of(*refused_calls(queue, secrets, claim))
    queue.receive(message(secrets, "done"), AUTH)
    queue.finish(queue.claim("w"), secrets.result)
    returned += [delivery := queue.claim_reply("d"), queue.settle(delivery, delivered=False, error=secrets.error)]
    returned += [queue.task(claim.task_id), queue.explain(claim.task_id), *queue.replies()]
    texts = [text for error in errors for text in shown(error)]
    assert secrets.found_in([*texts, *logs.texts, repr(returned)]) == set()
    assert any("INSERT INTO" in text for text in logs.texts)


REFUSE = {
    "sqlite": [
        f"CREATE TRIGGER no_{table}_{event} BEFORE {event} ON {table} BEGIN SELECT RAISE(ABORT, 'no'); END"
        for table, event in (("inbox", "INSERT"), ("outbox", "INSERT"), ("outbox", "UPDATE"), ("receipts", "INSERT"))
    ],
    # PostgreSQL quotes the row that breaks a constraint, and, if the role wants it, the parameters too.
    "postgresql": [
        f"ALTER TABLE {table} ADD CHECK (length({column}) < 1) NOT VALID"
        for table, column in (("inbox", "payload"), ("outbox", "result"), ("receipts", "payload"))
    ],
}


def test_8_6_a_database_that_refuses_rows(backend, open_queue, engine, receiver, secrets, logs):
    """What the database says about a row is not repeated, neither by the error nor by its causes."""
    queue = open_queue()
    queue.receive_all([message(secrets, f"m-{number}") for number in range(3)], AUTH)
    first, second, _ = queue.claim_batch("w", 3)
    queue.finish(first, 1)
    delivery = queue.claim_reply("d")
    with engine.begin() as connection:
        for statement in REFUSE[backend]:
            connection.exec_driver_sql(statement)
        if backend == "postgresql":
            name = connection.engine.url.database
            connection.exec_driver_sql(f'ALTER DATABASE "{name}" SET log_parameter_max_length_on_error = -1')
    queue = open_queue()
    errors = errors_of(
        lambda: queue.receive(message(secrets, "new"), AUTH),
        lambda: queue.finish(second, secrets.result),
        lambda: queue.fail(second, secrets.reason, retryable=False),
        lambda: queue.settle(delivery, delivered=False, error=secrets.error, permanent=True),
        lambda: receiver.accept("reply:1", secrets.payload),
    )
    assert {type(error) for error in errors} == {StatementFailed}
    assert all(error.__cause__ for error in errors)
    assert secrets.found_in([*logs.texts, *(text for error in errors for text in shown(error))]) == set()


@pytest.mark.slow
def test_8_6_a_lost_connection(database_url, clock, secrets, logs):
    """An error about the connection says nothing about what was sent on it."""
    engine = open_engine(database_url)
    queue = Queue(engine, **SETTINGS, clock=clock)
    queue.receive(message(secrets, "m"), AUTH)
    claim = queue.claim("w")
    at_commit(engine, "after", lose_answer, times=100)
    errors = errors_of(
        lambda: queue.receive(message(secrets, "new"), AUTH),
        lambda: queue.finish(claim, secrets.result),
        lambda: queue.fail(claim, secrets.reason),
    )
    engine.dispose()
    assert secrets.found_in([*logs.texts, *(text for error in errors for text in shown(error))]) == set()


URLS = [
    "mysql://me:{password}@host/db",
    "postgresql+psycopg2://me:{password}@host:1:2/db",
    "postgres://me:a@{password}@host/db",
    "postgresql://me:{password}@host:1:2/db",
    "postgresql://me@host:{password}/db",
    "postgresql:/me:{password}@host/db",
    "postgresql://me:{password}@127.0.0.1:1/db",
    "postgresql://me@127.0.0.1:1/db?password={password}",
    "postgresql://me@127.0.0.1:1/db?nonsense={password}",
    "{password}://host/db",
    "me:{password}@host/db",
    "sqlite://me:{password}@host/missing.db",
    "sqlite:///missing.db?password={password}",
]


@pytest.mark.parametrize("url", URLS)
def test_8_6_a_url_that_cannot_be_used(tmp_path, monkeypatch, capsys, secrets, logs, url):
    """Nobody repeats the URL: not the library, not its causes, and not the command."""
    monkeypatch.chdir(tmp_path)
    url = url.format(password=secrets.password)

    async def open_async():
        await AsyncQueue.open(url)

    errors = errors_of(
        lambda: Queue.open(url), lambda: Receiver.open(url), lambda: migrate(url), lambda: asyncio.run(open_async())
    )
    for command in ("migrate", "status"):
        monkeypatch.setattr(sys, "argv", ["recovery", command, "--url", url])
        with pytest.raises(SystemExit):
            main()
    printed = capsys.readouterr()
    assert "Error" in printed.err
    texts = [text for error in errors for text in shown(error)]
    assert secrets.found_in([*texts, *logs.texts, *printed]) == set()
    assert list(tmp_path.iterdir()) == []


@only_postgresql
def test_8_6_a_password_of_an_open_database(database_url, postgres_server, secrets, logs):
    """No object that the library returns shows the password of its URL, nor does a server that refuses it."""
    url = sa.make_url(database_url)
    with pytest.raises(RecoveryError) as caught:
        Queue.open(url.set(password=secrets.password))
    secrets.password = url.password
    as_option = sa.URL.create("postgresql", url.username, None, url.host, url.port, url.database).update_query_dict(
        {"password": url.password}
    )
    with Queue.open(as_option, **SETTINGS) as queue, Receiver.open(url) as receiver:
        engine = open_engine(as_option)
        things = [queue, receiver, queue.settings, engine, engine.url, engine.pool, str(engine.url)]
        engine.dispose()
    assert secrets.found_in([*logs.texts, *shown(caught.value), repr(things)]) == set()


def test_8_21_a_long_secret_costs_no_memory_until_a_text_is_long_enough_to_quote_it():
    upload = "a b/c" * 20_000
    secrets = KnownSecrets()
    tracemalloc.start()
    secrets.add(upload)
    secrets.add("hunter2")
    assert secrets.masked("hunter2") == "***"
    _, peak_bytes = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert peak_bytes < len(upload)
    assert [secrets.masked(text) for text in (upload, upload.replace(" ", "%20"))] == ["***", "***"]
