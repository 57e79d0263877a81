"""When a function's noted messages are written, and what it is told if that is too late (clauses 4.33 and 12.7)."""

import sqlite3
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import pytest
import sqlalchemy as sa

from recovery import progress
from recovery.model.exchange import Action
from recovery.testing import sent
from recovery.worker import Worker
from tests.plugins.commands import on_sqlite, wait_for
from tests.plugins.databases import only_postgresql
from tests.plugins.earlier_warnings import _no_earlier_warnings as _no_earlier_warnings
from tests.worker.sessions.mail import WAITING, mail_of, mails, run
from tests.worker.sessions.shop import plain
from tests.worker.sessions.shop import shop as shop

COUNT_UP = sa.text("UPDATE jobs SET total = total + 1 WHERE name = :name").bindparams(name="receipt")


@pytest.fixture(autouse=True)
def jobs(shop, backend):
    """A table of the application that refers to messages."""
    with shop.engine.begin() as connection:
        connection.exec_driver_sql("CREATE TABLE jobs (name text, total int, task_id text REFERENCES inbox (task_id))")
        connection.exec_driver_sql("INSERT INTO jobs VALUES ('receipt', 0, NULL)")
    if backend == "sqlite":
        sa.event.listen(
            shop.used_engine, "checkout", lambda driver, *_: driver.cursor().execute("PRAGMA foreign_keys = 1")
        )


@plain
@only_postgresql
def test_4_33_a_function_may_send_write_and_then_wait(shop):
    @shop.task()
    def confirm(session):
        task_id = mail.using(own_transaction=True).send("ada").task_id
        session.execute(COUNT_UP)
        return shop.app.get_queue().result(task_id, 30)

    def deliver():
        wait_for(lambda: mails(shop.queue))
        shop.queue.finish(shop.queue.claim("w", ["mail"]), "delivered")

    mail = mail_of(shop.app)
    with ThreadPoolExecutor(1) as thread:
        thread.submit(deliver)
        assert run(shop, confirm.message())[0].result == "delivered"


@plain
@only_postgresql
def test_4_33_a_function_may_send_an_id_before_a_row_that_a_request_changes_first(shop):
    mail = mail_of(shop.app).using(message_id="receipt")

    @shop.task(max_attempts=1)
    def confirm(session):
        mail.send("ada")
        session.execute(COUNT_UP)

    with ThreadPoolExecutor(1) as thread:
        with shop.engine.begin() as request:
            request.execute(COUNT_UP)
            working = thread.submit(run, shop, confirm.message())
            wait_for(lambda: request.scalar(WAITING))
            shop.queue.on(request).send(mail.message("ada"))
        assert (working.result()[0].state, mails(shop.queue)) == ("done", ["ada"])


@plain
@only_postgresql
@pytest.mark.parametrize("stores_id", [False, True])
def test_4_33_sends_between_writes_stay_one_batch(shop, stores_id):
    mail = mail_of(shop.app)
    statements = []
    sa.event.listen(shop.engine, "before_cursor_execute", lambda *arguments: statements.append(arguments[2]))

    @shop.task()
    def confirm(session):
        session.execute(sa.text("CREATE TABLE notes (task_id text)"))
        for number in range(200):
            task_id = mail.send(number).task_id
            session.execute(sa.text("INSERT INTO notes VALUES (:id)").bindparams(id=task_id) if stores_id else COUNT_UP)

    run(shop, confirm.message())
    assert len(mails(shop.queue)) == 200
    assert len(statements) <= 220


def test_4_33_a_statement_that_needs_a_message_finds_it(shop):
    mail = mail_of(shop.app)
    inbox = shop.queue.settings.tables.inbox

    @shop.task()
    def confirm(session):
        rows = [{"id": mail.send(to).task_id} for to in "ab"]
        session.execute(sa.text("INSERT INTO jobs (task_id) VALUES (:id)"), rows)
        session.execute(sa.text('UPDATE "jobs" SET task_id = :id'), {"id": mail.send("c").task_id})
        mail.using(message_id="last").send("d")
        return session.scalar(sa.select(inbox.c.sender).where(inbox.c.message_id.in_(["last"])))

    assert run(shop, confirm.message())[0].result == "shop"
    assert mails(shop.queue) == list("abcd")


@pytest.mark.slow
@plain
@only_postgresql
def test_12_2_a_function_does_not_wait_for_its_key_at_all(shop):
    """Any wait would end in a lock timeout, because the request keeps the key."""
    errors = []
    sa.event.listen(shop.engine, "handle_error", errors.append)
    with shop.engine.begin() as request:

        @shop.task()
        def recalculate(session):
            session.execute(COUNT_UP)
            shop.queue.on(request).send("default", {}, key="7", delay=60)

        assert (run(shop, recalculate.using(key="7").message())[0].state, errors) == ("done", [])
    wait_for(lambda: sent(shop.queue)[1].state == "pending")


@plain
def test_4_33_a_late_collision_names_the_remedy(shop):
    mail = mail_of(shop.app).using(message_id="alert")

    @shop.task()
    def confirm(session):
        mail.send("ada")
        shop.queue.send(mail.message("bob"))

    error = run(shop, confirm.message())[0].last_error
    assert error.startswith("PayloadCollision")
    assert "on(session)" in error


@plain
@only_postgresql
def test_4_33_a_changed_search_path_names_the_remedy(shop):
    mail = mail_of(shop.app).using(key="7")

    @shop.task()
    def confirm(session):
        mail.send("ada")
        session.execute(sa.text("SET LOCAL search_path = tenant"))
        session.execute(COUNT_UP)

    assert "on(session)" in run(shop, confirm.message())[0].last_error


@plain
@only_postgresql
def test_4_33_a_deadlock_names_the_remedy(shop):
    mail = mail_of(shop.app).using(message_id="receipt")

    @shop.task()
    def confirm(session):
        mail.send("ada")
        session.execute(sa.text("SET LOCAL deadlock_timeout = '10ms'"))
        session.execute(COUNT_UP)
        thread.submit(request.execute, COUNT_UP)
        wait_for(lambda: session.scalar(WAITING))

    with shop.engine.begin() as request, ThreadPoolExecutor(1) as thread:
        request.exec_driver_sql("SET LOCAL deadlock_timeout = '1min'")
        shop.queue.on(request).send(mail.message("ada"))
        error = run(shop, confirm.message())[0].last_error
    assert "deadlock" in error
    assert "on(session)" in error


def test_4_26_progress_that_the_session_blocks_gets_one_warning(shop, backend, caplog):
    @shop.task()
    def load(session):
        progress("starting")
        assert not caplog.text
        for done in (1, 2):
            session.execute(COUNT_UP)
            progress(f"{done} of 2")

    assert run(shop, load.message())[0].progress == "2 of 2"
    assert caplog.text.count("cannot be stored") == (backend == "sqlite")


@pytest.mark.slow
@plain
def test_4_26_an_older_report_never_replaces_a_newer_one(shop, clock, monkeypatch):
    is_storing = threading.Event()
    exchange = type(shop.queue.runtime).exchange

    def delay_first_report(runtime, request):
        if any(
            update.action is Action.RENEW and update.log and update.log.progress == "old" for update in request.updates
        ):
            is_storing.set()
            wait_for(lambda: shop.queue.task(task_id).progress == "new")
        return exchange(runtime, request)

    @shop.task()
    def load(session):
        progress("old")
        clock.advance(2.5)
        assert is_storing.wait(30)
        progress("new")

    monkeypatch.setattr(type(shop.queue.runtime), "exchange", delay_first_report)
    task_id = shop.queue.send(load.message()).task_id
    Worker(shop.queue, shop.app).run(once=True)
    assert shop.queue.task(task_id).progress == "new"


@plain
@on_sqlite
def test_4_33_looking_for_a_foreign_key_does_not_let_another_writer_in(shop):
    def try_to_write(_connection, _cursor, statement, *_):
        if "pragma_foreign_key_list" in statement:
            with closing(sqlite3.connect(shop.engine.url.database, timeout=0)) as other, suppress(sqlite3.Error), other:
                other.execute("UPDATE jobs SET total = total + 1")

    @shop.task(max_attempts=1)
    def confirm(session):
        task_id = mail.send("ada").task_id
        with session.begin_nested():
            session.execute(sa.text("UPDATE OR IGNORE jobs SET task_id = :id"), {"id": task_id})

    mail = mail_of(shop.app)
    sa.event.listen(shop.engine, "after_cursor_execute", try_to_write)
    assert run(shop, confirm.message())[0].state == "done"
