"""An App knows its database: its functions are sent without a Queue, and its worker needs no flags (4.31, 4.32)."""

import asyncio
import copy
import gc
import pickle
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest
import sqlalchemy as sa
from flask import Flask
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import scoped_session, sessionmaker

from recovery import App, InvalidEnvelope, Misconfigured, Queue, migrate
from recovery.testing import make_claim, redirect, redirect_async, run_claimable, sent, temporary_queue
from recovery.worker import Worker
from tests.http.conftest import api, remote, token  # noqa: F401 - fixtures
from tests.plugins.commands import on_sqlite, wait_for
from tests.plugins.databases import only_postgresql, only_sqlite
from tests.plugins.processes import exit_code, fork


@pytest.fixture(autouse=True)
def collect_apps():
    """The queue of an App is closed when the App or its engine is collected."""
    yield
    gc.collect()


@pytest.fixture
def url(database_url):
    return database_url.replace("postgresql://", "postgresql+psycopg://")


@pytest.fixture
def async_url(url):
    return url.replace("sqlite:", "sqlite+aiosqlite:")


@pytest.fixture
def own_engine(url):
    engine = sa.create_engine(url)
    yield engine
    engine.dispose()


@pytest.fixture
def queue(open_queue):
    return open_queue(principal="worker", clock=None)


def confirming(app, **options):
    @app.task(**options)
    def confirm(order_id: int) -> int:
        return order_id

    return confirm


def orders(queue, to=None):
    return [task.payload["order_id"] for task in sent(queue, to)]


@pytest.mark.parametrize("scoped", [False, True])
def test_4_31_a_function_is_sent_in_your_transaction_or_in_its_own(own_engine, queue, scoped):
    factory = scoped_session(sessionmaker(own_engine)) if scoped else sessionmaker(own_engine)
    app = App(session=factory, principal="shop", attempts_max=20)
    confirm, session = confirming(app, max_attempts=20), factory()
    confirm.on(session).send(1)
    session.rollback()
    first = confirm.on(factory if scoped else session).using(message_id="two").send(order_id=2)
    session.commit()
    confirm.using(delay=60).using(priority=5).send(3)
    assert orders(queue) == [2, 3]
    assert [(task.sender, task.max_attempts, task.priority) for task in sent(queue)] == [
        ("shop", 20, 0),
        ("shop", 20, 5),
    ]
    again = confirm.using(message_id="two").send(2)
    assert (again.task_id, again.duplicate) == (first.task_id, True)
    with app.get_queue() as own:  # Leaving the block closes nothing.
        assert own.cancel("two")
    assert app.get_queue().retry(first.task_id).task_id != first.task_id
    with pytest.raises(InvalidEnvelope, match="order_id"):
        confirm.send("seven")


def test_4_31_the_awaitable_forms(async_url, queue):
    async def main():
        engine = create_async_engine(async_url)
        factory = async_sessionmaker(engine)
        confirm = confirming(App(session=factory, principal="shop"))
        async with factory() as session:
            await confirm.on(session).send(1)
        async with factory.begin() as session:
            await confirm.on(session).send(2)
        await asyncio.gather(confirm.send_async(3), confirm.using(delay=1).send_async(4))
        await engine.dispose()

    asyncio.run(main())
    assert sorted(orders(queue)) == [2, 3, 4]


def test_4_31_creating_an_app_connects_to_nothing(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for options in ({"url": "sqlite:///shop.db"}, {"session": sessionmaker(sa.create_engine("sqlite:///shop.db"))}):
        confirm = confirming(App(principal="shop", **options))
        assert copy.deepcopy(confirm).message(1) == confirm.message(1)
    assert list(tmp_path.iterdir()) == []
    with pytest.raises(Misconfigured, match="has no App"):
        pickle.loads(pickle.dumps(App().task(gc.isenabled))).send()


@pytest.mark.parametrize(
    ("options", "sentence"),
    [
        ({"principle": "shop"}, "no option principle"),
        ({"attempts_max": 1}, "attempts_max"),
        ({"url": 7}, "must be a string"),
        ({"url": "sqlite:///shop.db"}, r"App\(principal="),
        ({"session": sessionmaker(), "principal": "shop"}, "no engine"),
    ],
)
def test_4_31_mistakes_say_what_to_change(options, sentence):
    with pytest.raises(Misconfigured, match=sentence):
        confirming(App(**options)).send(1)


@pytest.mark.slow
def test_4_31_threads_and_forks_share_an_app(url, queue):
    confirm = confirming(App(url=url, principal="shop"))
    with ThreadPoolExecutor(4) as threads:
        list(threads.map(confirm.send, range(8)))
    asyncio.run(confirm.send_async(8))
    assert exit_code(fork(lambda: asyncio.run(confirm.send_async(9)))) == 0
    assert sorted(orders(queue)) == list(range(10))


def test_4_31_each_flask_application_has_its_own_database(new_migrated):
    db = SQLAlchemy()
    confirm = confirming(App(session=db.session, principal="shop"))
    with pytest.raises(Misconfigured, match="inside an application context"):
        confirm.send(0)
    for number in (1, 2):
        site, url = Flask(__name__), new_migrated().replace("postgresql://", "postgresql+psycopg://")
        site.config["SQLALCHEMY_DATABASE_URI"] = url
        db.init_app(site)
        with site.app_context(), Queue.open(url) as queue:
            confirm.send(number)
            confirm.on(db.session).send(-number)
            db.session.commit()
            assert orders(queue) == [number, -number]
            db.engine.dispose()


@only_postgresql
@pytest.mark.parametrize("driver", ["psycopg", "psycopg2"])
def test_4_31_the_queue_has_the_connect_arguments_of_the_engine(database_url, queue, driver):
    url = sa.make_url(database_url).set(drivername=f"postgresql+{driver}")
    arguments = {"password": url.password, "dbname": url.database}
    engine = sa.create_engine(url._replace(password=None, database="wrong"), connect_args=arguments)
    confirming(App(session=sessionmaker(engine), principal="shop")).send(1)
    assert orders(queue) == [1]


def test_4_31_a_handler_sends_to_the_database_of_its_worker(queue, way, new_migrated):
    """Only an App that names another database keeps that."""
    other_url = new_migrated()
    functions = [confirming(app, queue="later") for app in (way.app, App(), App(url=other_url, principal="other"))]
    way.task(name="forward")(lambda: [function.send(7).ack for function in functions])
    queue.send("default", {"recovery:function": "forward"})
    run_claimable(queue, way.app, queues=["default"])
    with Queue.open(other_url) as other:
        assert [[task.sender for task in sent(each, "later")] for each in (queue, other)] == [["worker"] * 2, ["other"]]


@pytest.mark.slow
@on_sqlite
def test_4_31_with_a_token(api, remote, queue, token, monkeypatch):  # noqa: F811
    monkeypatch.setenv("RECOVERY_TOKEN", token)
    app = App(url=api.url, principal="ignored", attempts_max=20)
    confirm = confirming(app)
    app.task(lambda: confirm.send(2).ack, name="forward").send()
    Worker(remote, app).run(drain=True)
    assert [task.result for task in sent(queue)] == ["stored", 2]


@pytest.mark.slow
@pytest.mark.parametrize("is_async", [False, True])
def test_4_31_a_plain_send_joins_the_session_of_its_function(own_engine, async_url, queue, is_async):
    """A hook that runs afterwards sends in a transaction of its own."""
    engine = create_async_engine(async_url, poolclass=sa.NullPool)
    app = App(session=async_sessionmaker(engine) if is_async else sessionmaker(own_engine))
    confirm = confirming(app, queue="later")
    app.on_failure(lambda error, claim: confirm.send(99))

    def function(session, order_id: int):
        confirm.send(order_id)
        confirm.send(order_id)
        return 1 / order_id

    async def coroutine(session, order_id: int):
        confirm.send(order_id)
        await asyncio.gather(confirm.send_async(order_id))
        return 1 / order_id

    book = app.task(coroutine if is_async else function, session=True, max_attempts=1)
    queue.send_all([book.message(0), book.message(1)])
    run_claimable(queue, app, queues=["default"])
    assert orders(queue, "later") == [99, 1, 1]


@pytest.fixture
def real_app(tmp_path):
    """An App whose real database must never be opened."""
    real = sa.create_engine(f"sqlite:///{tmp_path}/real.db")
    yield App(session=sessionmaker(real), principal="shop", attempts_max=20)
    assert not (tmp_path / "real.db").exists()


def test_9_16_the_fixtures_cover_every_send(real_app):
    confirm = confirming(real_app, max_attempts=20)
    with temporary_queue() as queue:
        confirm.send(1)
        asyncio.run(confirm.send_async(2))
        with pytest.raises(Misconfigured, match=r"another database.*redirect\(app"):
            confirm.on(real_app.session()).send(3)
        assert [outcome.state for outcome in run_claimable(queue, real_app)] == ["done", "done"]
        assert {task.sender for task in sent(queue)} == {"shop"}


@pytest.mark.slow
@pytest.mark.parametrize("target", ["app", "queue"])
def test_9_16_redirect_covers_every_send_and_can_empty_the_tables(real_app, own_engine, open_queue, target):
    confirm, redirected = confirming(real_app), real_app if target == "app" else open_queue()
    for order_id, empty, expected in ((1, False, [1, -1]), (2, False, [1, -1, 2, -2]), (3, True, [3, -3])):
        with redirect(redirected, own_engine, empty=empty) as queue:
            asyncio.run(confirm.send_async(order_id))
            with sessionmaker(own_engine).begin() as session:
                confirm.on(session).send(-order_id)
            assert len(run_claimable(queue, real_app)) == 2
            assert orders(queue) == orders(real_app.get_queue()) == expected


@pytest.mark.slow
def test_9_16_redirect_async_covers_every_send(real_app):
    async def main():
        engine = create_async_engine("sqlite+aiosqlite://")
        async with redirect_async(real_app, engine) as queue:
            await confirming(real_app).send_async(1)
            assert await asyncio.to_thread(orders, queue) == [1]
        await engine.dispose()

    asyncio.run(main())


def test_9_16_a_function_with_a_claim_is_called_directly():
    @App().task(claim=True)
    def export(claim, user_id: int):
        return claim.is_last_attempt, claim.idempotency_key == claim.task_id

    assert [export(make_claim(), 7), export(make_claim(attempt=3), 7)] == [(False, True), (True, True)]


SHOP = """
import os, threading, flask, flask_sqlalchemy, recovery, sqlalchemy as sa
from sqlalchemy.orm import sessionmaker
URL = os.environ["SHOP_URL"]
Session = sessionmaker(sa.create_engine(URL))
db, site = flask_sqlalchemy.SQLAlchemy(), flask.Flask("shop")
site.config["SQLALCHEMY_DATABASE_URI"] = URL
db.init_app(site)
app = recovery.App({options})
app.around(site.app_context)

@app.task(queue="later", max_attempts={attempts})
def later(): ...

@app.task(session={session})
def book(session=None):
    if "{options}".count("principal"):
        (thread := threading.Thread(target=later.send)).start()
        thread.join()
"""


@pytest.fixture
def work(command, url, tmp_path):
    """Runs a worker without --url or RECOVERY_URL. The default database exists, and is empty."""
    (tmp_path / "recovery").mkdir()
    migrate(f"sqlite:///{tmp_path}/recovery/recovery.db")
    command.environment |= {"RECOVERY_URL": None, "XDG_DATA_HOME": str(tmp_path), "SHOP_URL": url}

    def run(options, *flags, session=False, attempts=3, start=command.run, **environment):
        (command.folder / "shop.py").write_text(SHOP.format(options=options, session=session, attempts=attempts))
        return start("work", "--app", "shop:app", "--queue", "default", *flags, **environment)

    return run


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "session", "sender"),
    [
        ("session=db.session, principal='shop', attempts_max=20", False, "shop"),
        pytest.param("url=URL, principal='shop', attempts_max=20", False, "shop", marks=pytest.mark.slow),
        pytest.param("session=Session", True, None, marks=pytest.mark.slow),
        pytest.param("", "Session", None, marks=pytest.mark.slow),
    ],
)
def test_4_32_a_worker_takes_the_database_and_the_settings_of_its_app(work, queue, options, session, sender):
    task_id = queue.send("default", {"recovery:function": "book"}).task_id
    ran = work(options, "--drain", "--concurrency", 2, session=session, attempts=20)
    assert (ran.code, queue.task(task_id).state) == (0, "done"), ran
    assert "another database" not in ran.err, ran
    assert [(task.sender, task.max_attempts) for task in sent(queue, "later")] == [(sender, 20)] * bool(sender)


@pytest.mark.slow
@on_sqlite
def test_4_32_an_app_that_only_has_sessions_keeps_the_default_database(work, queue):
    task_id = queue.send("default", {"recovery:function": "book"}).task_id
    assert (work("session=Session", "--drain").code, queue.task(task_id).state) == (0, "pending")


@pytest.mark.slow
@pytest.mark.parametrize("by_flag", [False, True])
def test_4_32_flags_and_variables_win(work, new_migrated, by_flag):
    with Queue.open(other_url := new_migrated(), principal="me") as other:
        other.send("default", {"recovery:function": "book"})
        flags, variables = (("--url", other_url), {}) if by_flag else ((), {"RECOVERY_URL": other_url})
        assert work("url=URL, principal='shop'", "--drain", "--as", "night", *flags, **variables).code == 0
        assert [task.sender for task in sent(other, "later")] == ["night"]
    ran = work("session=Session", "--drain", *flags, session=True, **variables)
    assert (ran.code, ran.err.count("The App's sessions are on another database")) == (0, 1), ran


@pytest.mark.slow
@on_sqlite
def test_4_32_what_the_worker_prints_names_the_database_of_its_app(work, command, queue, url, tmp_path):
    ran = work("url=URL", "--drain", SHOP_URL=f"sqlite:///{tmp_path}/new.db")
    assert f"recovery migrate --url sqlite:///{tmp_path}/new.db" in " ".join(ran.err.split())
    task_id = queue.send("default", {}).task_id
    worker = work("url=URL", start=command.start)
    wait_for(lambda: queue.task(task_id).state == "failed")
    worker.terminate()
    ran = command.end(worker)
    assert f"Waiting for tasks of default in {url}" in ran.err
    assert f"recovery show {task_id[:12]} --url {url}" in ran.out


@pytest.mark.slow
@only_sqlite
def test_9_2_a_dropped_app_may_be_collected_while_its_thread_has_locked_the_files(database_url):
    script = f"""
import gc, recovery
from recovery.storage.backends.sqlite import locks
gc.disable()
app = recovery.App(url={database_url!r}, principal="shop")
app.task(lambda: None, name="nothing").send()
del app
with locks._guard:
    assert gc.collect()
"""
    subprocess.run([sys.executable, "-c", script], check=True, timeout=60)
