"""`doctor` replays new code, but changes no task, whatever that code does with the queue (clause 11.27)."""

import asyncio
import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import Session

from recovery import AsyncQueue, AuthContext, Envelope, Message, Permanent, Queue
from recovery.testing import run_claimable
from recovery.worker.workflows.rehearsal import rehearse
from tests.http.conftest import api, remote, token  # noqa: F401 - fixtures
from tests.plugins.steps import app_of, started


def original(_, task):
    task.once(int)
    task.sleep(60)


def refuse(_):
    raise Permanent


@pytest.fixture
def queue(open_queue):
    """A queue with a waiting workflow, a pending mail and a failed one."""
    queue = open_queue(principal="firm", allowed_sources={"firm"})
    queue.send("mail", {}, message_id="failed")
    run_claimable(queue, refuse, queues=["mail"])
    queue.send("mail", {}, message_id="pending", key="ann")
    started(queue, original)
    return queue


@pytest.fixture
def predict(queue, engine):
    """Return the prediction for an App or a handler, and check that no row of any table has changed."""

    def rows():
        with engine.connect() as connection:
            queries = {name: sa.text(f"SELECT * FROM {name}") for name in sa.inspect(connection).get_table_names()}
            return {name: sorted(map(str, connection.execute(query))) for name, query in queries.items()}

    def predict(code):
        before = rows()
        (prediction,) = rehearse(queue, code, ["request"])
        assert rows() == before
        return prediction

    return predict


def between_steps(write, last_step=lambda task: task.sleep(60)):
    def handler(_, task):
        task.once(int)
        write()
        last_step(task)

    return handler


def id_of(queue, message_id):
    return queue.explain(message_id).task.task_id


WRITES = {
    "send": lambda queue: queue.send("mail", {}),
    "send with an id": lambda queue: queue.send("mail", {}, message_id="new"),
    "send_all": lambda queue: queue.send_all([Message("mail", {}), Message("mail", {})]),
    "receive": lambda queue: queue.receive(Envelope(sender="firm", message_id="new", payload={}), AuthContext("firm")),
    "emit": lambda queue: queue.emit("paid", {}, to="request"),
    "cancel": lambda queue: queue.cancel(id_of(queue, "pending")),
    "cancel by key": lambda queue: queue.cancel(queue="mail", key="ann"),
    "retry": lambda queue: queue.retry(id_of(queue, "failed")),
    "resolve": lambda queue: queue.resolve(id_of(queue, "failed")),
    "pause": lambda queue: queue.pause("mail"),
    "limit": lambda queue: queue.limit("mail", running=1),
    "schedule": lambda queue: queue.add_schedule("daily", Message("mail", {}), every=60),
    "purge": lambda queue: queue.purge(),
}


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
def test_11_27_doctor_withholds_a_write_and_goes_on(queue, predict, write):
    assert predict(between_steps(lambda: write(queue))).outcome == "goes on"
    assert predict(between_steps(lambda: write(queue), lambda task: task.once(float))).outcome == "fails"


@pytest.mark.parametrize("place", ["finally", "thread", "pool", "on_start", "on_stop", "around"])
def test_11_27_doctor_withholds_writes_in_any_place(queue, predict, place):
    done = []

    def write():
        queue.send("mail", {}, message_id="new")
        done.append(queue.cancel(id_of(queue, "pending")))

    def handler(_, task):
        if place == "thread":
            (thread := threading.Thread(target=write)).start()
            thread.join()
        if place == "pool":
            with ThreadPoolExecutor() as pool:
                pool.submit(write).result()
        try:
            original(_, task)
        finally:
            if place == "finally":
                write()

    app = app_of(request=handler)
    if place in ("on_start", "on_stop"):
        getattr(app, place)(write)
    if place == "around":
        app.around(lambda: contextlib.nullcontext(write()))
    assert (predict(app).outcome, done) == ("goes on", [True])


def test_11_27_doctor_withholds_the_writes_of_a_coroutine(predict, database_url):
    async def handler(_, task):
        await task.once(int)
        async with await AsyncQueue.open(database_url, principal="firm") as queue:
            await asyncio.gather(queue.send("mail", {}), queue.send("mail", {}), queue.cancel(queue="mail", key="ann"))
        await task.sleep(60)

    assert predict(handler).outcome == "goes on"


def test_11_27_a_withheld_send_fails_as_in_a_worker_and_is_nobodys_first(queue, predict):
    acks = []
    assert predict(between_steps(lambda: acks.append(queue.send("mail", {}, message_id="new")))).has_new_send
    assert acks[0].duplicate
    assert not predict(between_steps(lambda: queue.send("mail", {}, message_id="pending", key="ann"))).has_new_send
    prediction = predict(between_steps(lambda: queue.send("mail", {"other": 1}, message_id="pending")))
    assert (prediction.outcome, "PayloadCollision" in prediction.reason) == ("fails", True)


def test_11_27_doctor_does_not_blame_the_code_for_a_task_that_it_has_withheld(queue, predict):
    assert predict(between_steps(lambda: queue.task(queue.send("mail", {}).task_id).state)).outcome == "cannot tell"
    assert predict(between_steps(lambda: queue.send("mail", {}).no_such_field)).outcome == "fails"


@pytest.fixture
def note_and_write(queue, engine):
    """Return a function that adds a row and writes to the queue in one transaction, and commits whatever happens."""
    with engine.begin() as connection:
        connection.execute(sa.text("CREATE TABLE notes (line TEXT)"))

    def note_and_write(write):
        with Session(engine) as session:
            session.execute(sa.text("INSERT INTO notes VALUES ('mailed')"))
            try:
                write(queue.on(session))
            finally:
                session.commit()

    return note_and_write


@pytest.mark.parametrize("name", ["send", "send_all", "emit", "cancel", "retry", "pause"])
def test_11_27_no_transaction_commits_without_its_write(predict, note_and_write, name):
    prediction = predict(between_steps(lambda: note_and_write(WRITES[name])))
    assert (prediction.outcome, "commits changes of its own" in prediction.reason) == ("cannot tell", True)


@pytest.mark.parametrize("name", ["send", "send_all", "emit", "cancel"])
def test_11_27_a_transaction_without_other_changes_does_not_stop_doctor(queue, engine, predict, name):
    def write():
        with Session(engine) as session, session.begin():
            WRITES[name](queue.on(session))

    app = app_of(request=between_steps(write))
    app.on_start(write)
    assert predict(app).outcome == "goes on"


def test_11_27_a_duplicate_in_the_handlers_transaction_does_not_stop_doctor(queue, engine, predict):
    def send_again():
        with Session(engine) as session, session.begin():
            queue.on(session).send("mail", {}, message_id="pending", key="ann")

    assert predict(between_steps(send_again, lambda task: task.once(float))).outcome == "fails"


@pytest.mark.parametrize(("hook", "outcome"), [("on_start", "cannot tell"), ("on_stop", "goes on")])
def test_11_27_no_transaction_of_a_hook_commits_without_its_message(predict, note_and_write, hook, outcome):
    app = app_of(request=original)
    getattr(app, hook)(lambda: note_and_write(WRITES["send"]))
    assert predict(app).outcome == outcome


@pytest.mark.usefixtures("note_and_write")
@pytest.mark.parametrize("name", ["send", "emit", "cancel"])
@pytest.mark.parametrize(
    ("statement", "outcome"),
    [
        ("INSERT INTO notes VALUES ('mailed')", "cannot tell"),
        ("INSERT INTO notes VALUES ('mailed') RETURNING line", "cannot tell"),
        ("UPDATE notes SET line = 'mailed'", "goes on"),
        ("SELECT * FROM notes", "goes on"),
    ],
)
def test_11_27_no_commit_notes_a_withheld_write_as_done(queue, engine, predict, name, statement, outcome):
    def write_and_note():
        WRITES[name](queue)
        with Session(engine) as session, session.begin():
            session.execute(sa.text(statement)).close()

    assert predict(between_steps(write_and_note)).outcome == outcome


@pytest.mark.usefixtures("note_and_write")
@pytest.mark.parametrize(
    ("statement", "outcome"), [("INSERT INTO notes VALUES ('mailed')", "cannot tell"), ("SELECT 1", "goes on")]
)
def test_11_27_no_autocommit_notes_a_withheld_write_as_done(queue, engine, predict, statement, outcome):
    def send_and_note():
        queue.send("mail", {})
        with sa.create_engine(engine.url, isolation_level="AUTOCOMMIT", poolclass=sa.NullPool).connect() as connection:
            connection.execute(sa.text(statement)).close()

    assert predict(between_steps(send_and_note)).outcome == outcome


def test_11_27_doctor_says_what_to_do_about_a_hook_that_it_has_stopped(predict, note_and_write, capsys, caplog):
    app = app_of(request=original)
    app.on_start(lambda: note_and_write(WRITES["send"]))
    assert "Move that code into a task function" in predict(app).reason
    assert "CannotWithhold" not in capsys.readouterr().err + caplog.text


@pytest.mark.usefixtures("note_and_write")
def test_11_27_code_may_commit_after_a_duplicate_or_a_hooks_schedule(queue, engine):
    def write_and_note(write):
        write(queue)
        with engine.begin() as connection:
            connection.execute(sa.text("INSERT INTO notes VALUES ('seen')"))

    def send_again(queue):
        queue.send("mail", {}, message_id="pending", key="ann")

    app = app_of(request=between_steps(lambda: write_and_note(send_again)))
    app.on_start(lambda: write_and_note(WRITES["schedule"]))
    assert [prediction.outcome for prediction in rehearse(queue, app, ["request"])] == ["goes on"]


def test_11_27_doctor_hands_out_no_task(queue, predict):
    claims = []
    prediction = predict(between_steps(lambda: claims.append(queue.claim("helper", queues=["mail"]))))
    assert (prediction.outcome, claims) == ("cannot tell", [])


def test_11_27_doctor_writes_through_no_service(predict, remote):  # noqa: F811
    assert predict(between_steps(lambda: remote.send("mail", {}))).outcome == "cannot tell"


FIRM = """
import atexit, os, threading, recovery

app = recovery.App(principal="firm")

@app.task(queue="mail")
def mail(subject: str): ...

def after_the_command():
    threading.main_thread().join()
    mail.send("late")

@app.task(steps=True)
def order(task):
    mail.send(os.environ.get("SUBJECT", "old"))
    if "SUBJECT" in os.environ:
        threading.Thread(target=after_the_command, daemon=False).start()
        atexit.register(mail.send, "at exit")
    task.sleep(3600)
"""


@pytest.mark.slow
def test_11_27_doctor_mentions_a_new_send_and_withholds_until_its_process_ends(command):
    (command.folder / "firm.py").write_text(FIRM)
    with Queue.open(command.url, principal="firm") as queue:
        queue.send("default", {"recovery:function": "order"})
        command.run("work", "--app", "firm:app", "--queue", "default", "--once")
        ran = command.end(command.start("doctor", "--app", "firm:app", SUBJECT="new", PYTHONUTF8="1"))
        assert (ran.code, queue.count_tasks(queue="mail")) == (0, 1)
    assert "'order' that would send a new message before a stored step: 1." in " ".join(ran.err.split())
    assert "Traceback" not in ran.err


WRITES_AT_IMPORT = """
import subprocess, sys, recovery

recovery.migrate()
app = recovery.App(principal="firm")

@app.task
def mail(): ...

app.get_queue().add_schedule("daily", mail.message(), every=60, replace=True)
mail.send()
send = "import recovery; recovery.Queue.open(principal='firm').send('mail', {})"
subprocess.run([sys.executable, "-c", send], check=True)
"""


@pytest.mark.slow
@pytest.mark.parametrize("code", [("--app", "firm:app"), ("--handler", "firm:handle")], ids=["app", "handler"])
def test_11_27_doctor_withholds_the_writes_of_an_import_and_of_its_processes(command, code):
    (command.folder / "firm.py").write_text(WRITES_AT_IMPORT + "def handle(payload): ...")
    ran = command.end(command.start("doctor", *code, RECOVERY_APP="firm:app"))
    with Queue.open(command.url) as queue:
        assert (ran.code, queue.count_tasks(), queue.schedules()) == (0, 0, []), ran.err


COMMITS_AT_IMPORT = """
import os, recovery, sqlalchemy as sa

app = recovery.App(principal="firm")
app.get_queue().send("mail", {}, delay="1h")
with recovery.open_engine(os.environ["RECOVERY_URL"]).begin() as connection:
    connection.execute(sa.text("CREATE TABLE starts (version text)"))
    connection.execute(sa.text("INSERT INTO starts VALUES ('v2')"))
"""


@pytest.mark.slow
def test_11_27_doctor_without_a_replay_imports_an_app_as_any_command_does(command):
    (command.folder / "firm.py").write_text(COMMITS_AT_IMPORT)
    ran = command.end(command.start("doctor", RECOVERY_APP="firm:app"))
    with Queue.open(command.url) as queue:
        assert (ran.code < 2, queue.count_tasks()) == (True, 1), ran.err


@pytest.mark.slow
def test_11_27_doctor_says_why_it_has_stopped_an_import(command):
    (command.folder / "firm.py").write_text("import recovery\nrecovery.Queue.open().claim('me', queues=['mail'])")
    with Queue.open(command.url, principal="firm") as queue:
        queue.send("mail", {})
    ran = command.end(command.start("doctor", "--app", "firm:app"))
    assert (ran.code, "claims a task" in " ".join(ran.err.split()), "Traceback" in ran.err) == (2, True, False)
