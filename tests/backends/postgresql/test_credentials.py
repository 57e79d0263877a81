"""The queue's own connections have the TLS settings and the credentials of the application's engine (clause 9.22)."""

import asyncio
import contextlib
import enum
import ssl
import subprocess
from pathlib import Path
from unittest import mock

import flask
import psycopg
import pytest
import sqlalchemy as sa
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import sessionmaker

from recovery import App, AsyncQueue, Misconfigured, Queue, Unavailable
from recovery.storage.log import warn_once
from recovery.worker import EmbeddedWorker
from tests.docs.doc_blocks import run
from tests.plugins.databases import only_postgresql

pytestmark = only_postgresql


@pytest.fixture
def url(database_url, engine):
    with engine.connect() as connection:
        if connection.exec_driver_sql("SHOW ssl").scalar() == "on":
            pytest.skip("needs a server without TLS")
    return sa.make_url(database_url)


@pytest.fixture
def make_app():
    """Makes an App on an engine with these `connect_args`, and a task function of it."""
    apps = []

    def make(url, driver, /, arguments=None, listener=None, **options):
        is_async = driver == "asyncpg"
        create = create_async_engine if is_async else sa.create_engine
        engine = create(url.set(drivername=f"postgresql+{driver}"), connect_args=arguments or {})
        if listener is not None:
            sa.event.listen(getattr(engine, "sync_engine", engine), "do_connect", listener)
        app = App(session=(async_sessionmaker if is_async else sessionmaker)(engine), principal="shop", **options)
        apps.append(app)
        return app, app.task(lambda: None, name="charge")

    yield make
    for app in apps:
        app.get_queue().engine.dispose()


class Mode(enum.StrEnum):
    REQUIRE = "require"


def unverified_context():
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


@pytest.mark.parametrize(
    ("driver", "arguments"),
    [
        *(("asyncpg", {"ssl": value}) for value in ("require", Mode.REQUIRE, True, unverified_context())),
        ("psycopg", {"sslmode": "require"}),
        ("psycopg2", {"dsn": "sslmode=require"}),
    ],
)
def test_9_22_a_demand_for_tls_is_kept(url, make_app, driver, arguments):
    """Whether it is in `connect_args` or comes from a listener, and also if the App repeats the engine's URL."""
    other_url = url.update_query_dict({"connect_timeout": "5"})
    for _, charge in (
        make_app(url, driver, arguments),
        make_app(url, driver, arguments, url=url),
        make_app(url, driver, listener=lambda *event: event[3].update(arguments)),
        make_app(url, driver, listener=lambda *event: event[3].update(arguments), url=other_url),
    ):
        with pytest.raises(Unavailable, match="TLS"):
            charge.send()


def test_9_22_a_context_without_readable_certificates_is_refused(url, make_app, monkeypatch, tmp_path):
    monkeypatch.setenv("SSL_CERT_DIR", str(tmp_path))
    arguments = {"ssl": ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)}
    _, charge = make_app(url, "asyncpg", arguments)
    with pytest.raises(Misconfigured, match="sslrootcert"):
        charge.send()
    complete_url = url.update_query_dict({"sslmode": "verify-full", "sslrootcert": str(tmp_path / "ca.pem")})
    _, charge = make_app(url, "asyncpg", arguments, url=complete_url)
    with pytest.raises(Unavailable, match="TLS"):  # It gets as far as the server, which has none.
        charge.send()


@pytest.mark.parametrize("driver", ["psycopg", "psycopg2", "asyncpg"])
def test_9_22_a_listener_is_asked_for_each_connection(url, make_app, driver):
    users = []
    _, charge = make_app(url.set(username="nobody"), driver, listener=lambda *event: event[3].update(user=users[0]))
    with pytest.raises(Unavailable, match="raised IndexError"):
        charge.send()
    users.append(url.username)
    assert not charge.send().duplicate


def test_9_22_the_arguments_of_asyncpg_are_translated_or_warned_of(url, make_app, caplog):
    def password():
        return url.password or "secret"

    settings = {"search_path": "shop, public", "application_name": "shop", "jit": "off", "shop.tenant": "secret"}
    arguments = {"password": password, "timeout": 4.5, "statement_cache_size": 0, "server_settings": settings}
    app, charge = make_app(url._replace(password=None), "asyncpg", arguments)
    charge.send()
    with app.get_queue().engine.connect() as connection:
        assert connection.exec_driver_sql("SHOW search_path").scalar() == "shop, public"
        assert connection.connection.driver_connection.info.password == password()
    assert caplog.text.count("your engine's shop.tenant.") == 1
    assert "secret" not in caplog.text


def test_9_22_an_async_password_function_is_warned_of(url, make_app, caplog):
    async def password():
        raise AssertionError

    _, charge = make_app(url, "asyncpg", {"password": password})
    with contextlib.suppress(Unavailable):  # The server may ask for the password.
        charge.send()
    assert "Make it synchronous" in caplog.text


def test_9_22_another_url_without_tls_is_refused(url):
    engine = sa.create_engine(url.set(drivername="postgresql+psycopg"), connect_args={"sslmode": "require"})
    app = App(session=sessionmaker(engine), url=url.update_query_dict({"connect_timeout": "5"}), principal="shop")
    with pytest.raises(Misconfigured, match="has no sslmode"):
        app.task(lambda: None, name="charge").send()


@pytest.mark.parametrize("source", ["connect_args", "listener", "failing listener", "url"])
@pytest.mark.parametrize("mode", ["disable", "prefer", "require"])
def test_9_22_a_weaker_sslmode_for_the_engines_server_is_refused(url, source, mode):
    def listener(*event):
        event[3].update(tls)
        if source == "failing listener":
            raise LookupError

    tls = {"sslmode": "verify-full"}
    engine_url = url.set(drivername="postgresql+psycopg", query=tls if source == "url" else {})
    engine = sa.create_engine(engine_url, connect_args=tls if source == "connect_args" else {})
    if "listener" in source:
        sa.event.listen(engine, "do_connect", listener)
    app = App(session=sessionmaker(engine), url=url.update_query_dict({"sslmode": mode}), principal="shop")
    with pytest.raises(Misconfigured, match=f"verify-full.*has sslmode={mode}"):
        app.task(lambda: None, name="charge").send()


@pytest.mark.parametrize(
    ("queue_place", "is_refused"),
    [
        ("db.invalid:5432/shop", True),
        ("db.invalid:5432/shop?sslmode=prefer", True),
        ("direct.invalid/shop", True),
        ("/shop?service=queue", True),
        ("direct.invalid/shop?sslmode=prefer", False),
        ("db.invalid:6432/shop?sslmode=verify-full&connect_timeout=5", False),
        ("localhost/shop", False),
        ("%2Frun%2Fpostgresql/shop", False),
    ],
)
def test_9_22_a_url_for_another_server_must_name_its_sslmode_unless_it_is_local(backend, queue_place, is_refused):
    """Opening the App's queue connects to nothing."""
    engine = sa.create_engine("postgresql+psycopg://db.invalid:6432/shop?sslmode=require")
    app = App(session=sessionmaker(engine), url=f"postgresql://{queue_place}")
    with pytest.raises(Misconfigured, match="requires TLS") if is_refused else contextlib.nullcontext():
        app.get_queue()


def test_9_22_without_a_visible_engine_the_url_must_name_an_sslmode(url, plain_engine):
    app = App(session=sessionmaker(), url=url, principal="shop")
    charge = app.task(lambda: None, name="charge")
    early_queue = app.get_queue()
    with pytest.raises(Misconfigured, match=r"cannot see.*sslmode=prefer"):
        charge.send()
    with sessionmaker(plain_engine).begin() as session:  # That needs no connection of the queue's own.
        assert not charge.on(session).send().duplicate
    app.session.configure(bind=plain_engine)
    assert early_queue.task(charge.send().task_id)
    app = App(session=sessionmaker(), url=url.update_query_dict({"sslmode": "prefer"}), principal="shop")
    assert not app.task(lambda: None, name="charge").send().duplicate


@pytest.mark.slow
def test_9_22_an_embedded_worker_finds_the_engine_in_its_contexts(url):
    web = flask.Flask("shop")
    web.config["SQLALCHEMY_DATABASE_URI"] = url.set(drivername="postgresql+psycopg")
    app = App(session=SQLAlchemy(web).session, url=url, principal="shop")
    app.around(web.app_context)
    charge = app.task(lambda: "paid", name="charge")
    with EmbeddedWorker(app):
        assert app.get_queue().result(charge.send().task_id, 60) == "paid"


def test_9_22_another_url_is_checked_wherever_the_engine_gets_its_settings(url):
    """It is refused if the host is in `connect_args`, and if a listener, which is not called, may require TLS."""
    without_host = url._replace(host=None, port=None)
    engine = sa.create_engine(
        without_host.set(drivername="postgresql+psycopg"),
        connect_args={"host": url.host, "port": url.port, "sslmode": "require"},
    )
    with pytest.raises(Misconfigured, match="requires TLS"):
        App(session=sessionmaker(engine), url=url, principal="shop").get_queue()
    engine = sa.create_engine(url.set(drivername="postgresql+psycopg", database="orders"))
    sa.event.listen(engine, "do_connect", lambda *event: event[3].update(sslmode="require"))
    with pytest.raises(Misconfigured, match="has no sslmode"):
        App(session=sessionmaker(engine), url=url, principal="shop").get_queue()
    app = App(session=sessionmaker(engine), url=url.update_query_dict({"sslmode": "prefer"}), principal="shop")
    with app.get_queue() as queue:
        assert queue.tasks() == []


def test_9_22_sessions_that_are_bound_after_the_first_use(url):
    app = App(session=sessionmaker(), url=url, principal="shop")
    app.get_queue()
    engine = sa.create_engine(url.set(drivername="postgresql+psycopg"), connect_args={"sslmode": "require"})
    app.session.configure(bind=engine)
    with pytest.raises(Unavailable, match="TLS"):
        app.task(lambda: None, name="charge").send()


def test_9_22_an_app_with_another_url_asks_for_one_session(url, make_app):
    app, charge = make_app(url, "psycopg", url=url.update_query_dict({"connect_timeout": "5"}))
    app.session = mock.Mock(wraps=app.session, spec=["__call__"])
    charge.send()
    charge.send()
    assert app.session.call_count == 1


LATE = """
import recovery, sqlalchemy as sa, sqlalchemy.orm
app = recovery.App(session=sa.orm.sessionmaker(), url={url!r}, principal="shop")
@app.on_start
def bind():
    engine = sa.create_engine({url!r}, connect_args={arguments!r})
    sa.event.listen(engine, "do_connect", lambda *event: event[3].update(sslmode="require"))
    app.session.configure(bind=engine)
app.task(lambda: None, name="charge")
"""


@pytest.mark.slow
@pytest.mark.parametrize("arguments", [{"sslmode": "require"}, {}])
def test_9_22_a_worker_checks_an_engine_from_on_start(url, tmp_path, arguments):
    text = url.set(drivername="postgresql+psycopg").render_as_string(hide_password=False)
    (tmp_path / "shop.py").write_text(LATE.format(url=text, arguments=arguments))
    printed = " ".join(run("console", "recovery work --app shop:app --drain || echo refused", tmp_path).split())
    assert "refused" in printed
    assert "has no sslmode" in printed


@pytest.mark.parametrize("code", ["creator", "listener", "async listener"])
def test_9_22_code_that_connects_by_itself_needs_an_sslmode(url, monkeypatch, code):
    """What it requires of TLS cannot be read."""

    def send(engine_url):
        def connect(*_):
            return psycopg.connect(url.set(drivername="postgresql").render_as_string(hide_password=False))

        if code == "async listener":
            engine = create_async_engine(engine_url.set(drivername="postgresql+psycopg"))
            sa.event.listen(engine.sync_engine, "do_connect", lambda *_: sa.util.await_only(asyncio.sleep(0)))
            app = App(session=async_sessionmaker(engine), principal="shop")
        else:
            options = {"creator": lambda: connect()} if code == "creator" else {}
            engine = sa.create_engine(engine_url.set(drivername="postgresql+psycopg"), **options)
            if code == "listener":
                sa.event.listen(engine, "do_connect", connect)
            app = App(session=sessionmaker(engine), principal="shop")
        try:
            return app.task(lambda: None, name="charge").send()
        finally:
            app.get_queue().engine.dispose()

    with pytest.raises(Misconfigured, match="has no sslmode"):
        send(url)
    assert not send(url.update_query_dict({"sslmode": "prefer"})).duplicate
    monkeypatch.setenv("PGSSLMODE", "prefer")
    assert not send(url).duplicate


@pytest.mark.parametrize("driver", ["psycopg", "psycopg2", "asyncpg"])
def test_9_22_a_listener_may_pass_its_credentials_to_the_dialect(url, make_app, driver):
    def listener(dialect, _record, positional, arguments):
        return dialect.connect(*positional, **arguments | {"user": url.username})

    _, charge = make_app(url.set(username="nobody"), driver, listener=listener)
    assert not charge.send().duplicate


@pytest.mark.parametrize("tenant", [{"options": "-c search_path=ann"}, {"dbname": "ann"}, {"port": 1}])
def test_9_22_a_listener_does_not_choose_the_tables(url, make_app, queue, caplog, tenant):
    """The connection that the first request opens also serves the other tenants."""
    warn_once.cache_clear()
    _, charge = make_app(url, "psycopg", listener=lambda *event: event[3].update(tenant))
    assert queue.task(charge.send().task_id)
    assert "from a do_connect listener" in caplog.text


def test_9_22_the_search_path_of_the_last_request_is_not_taken_for_the_engines(url, make_app, queue, caplog):
    def choose_tenant(_dialect, _record, _positional, arguments):
        arguments["server_settings"]["search_path"] = "ann"

    warn_once.cache_clear()
    _, charge = make_app(url, "asyncpg", {"server_settings": {"search_path": "ann"}}, listener=choose_tenant)
    assert queue.task(charge.send().task_id)
    assert "from a do_connect listener" in caplog.text


@pytest.mark.parametrize("driver", ["psycopg", "asyncpg"])
def test_9_22_a_listener_may_need_a_request(url, make_app, queue, caplog, driver):
    def set_tenant(*_):
        raise LookupError

    warn_once.cache_clear()
    for options in ({}, {"url": url.update_query_dict({"sslmode": "prefer"})}):
        assert queue.task(make_app(url, driver, listener=set_tenant, **options)[1].send().task_id)
    assert caplog.text.count("raised LookupError, so the queue connected without it") == 1


@pytest.mark.slow
@pytest.mark.parametrize("demanded", ["by the engine", "earlier", "before the error"])
def test_9_22_a_listener_that_raises_never_lowers_a_demand_for_tls(url, make_app, demanded):
    calls = []

    def set_tenant(_dialect, _record, _positional, arguments):
        calls.append(True)
        is_earlier = demanded == "earlier" and len(calls) == 1
        if is_earlier or demanded == "before the error":
            arguments["sslmode"] = "require"
        if not is_earlier:
            raise LookupError

    _, charge = make_app(url, "psycopg", {"sslmode": "require"} if demanded == "by the engine" else {}, set_tenant)
    for _ in range(2):
        with pytest.raises(Unavailable):
            charge.send()
    assert len(calls) > 1


def test_9_22_a_listener_that_raises_keeps_the_tls_of_the_applications_connections(url, make_app, monkeypatch):
    requests = ["first"]
    app, charge = make_app(url, "psycopg", listener=lambda *event: event[3].update(application_name=requests.pop()))
    with app.session() as session:
        session.connection()
    monkeypatch.setattr(psycopg.ConnectionInfo, "get_parameters", lambda _: {"sslmode": "require"})
    with pytest.raises(Unavailable):
        charge.send()
    app.session().get_bind().dispose()


@pytest.mark.parametrize(("checks_name", "mode"), [(True, "verify-full"), (False, "verify-ca")])
@pytest.mark.parametrize("source", ["file", "system's folder", "file, without a home folder"])
def test_9_22_a_context_gives_its_certificates(url, make_app, tmp_path, monkeypatch, checks_name, mode, source):
    monkeypatch.setenv("XDG_DATA_HOME", "/dev/null/data" if "without" in source else str(tmp_path))
    make = "openssl req -x509 -newkey ed25519 -nodes -keyout key -out crt -subj /CN=x"
    subprocess.run(make.split(), cwd=tmp_path, check=True, capture_output=True)
    (tmp_path / "12345678.0").symlink_to("crt")
    monkeypatch.setenv("SSL_CERT_DIR", str(tmp_path))
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "missing"))
    context = ssl.create_default_context(cafile=tmp_path / "crt" if "file" in source else None)
    context.check_hostname = checks_name
    tls_settings = []

    def connect(*_, sslmode, sslrootcert, **__):
        tls_settings.append((sslmode, Path(sslrootcert).read_bytes()))
        raise psycopg.OperationalError

    with mock.patch("psycopg.connect", connect), pytest.raises(Unavailable):
        make_app(url, "asyncpg", {"ssl": context})[1].send()
    assert tls_settings[0] == (mode, (tmp_path / "crt").read_bytes())
    assert make_app(url, "asyncpg", {"ssl": context})[0].get_queue().engine.url.query["sslrootcert"]  # For `up`.
    context.verify_flags |= ssl.VERIFY_CRL_CHECK_CHAIN
    with pytest.raises(Misconfigured, match="revocation lists"):
        make_app(url, "asyncpg", {"ssl": context})[1].send()


def test_9_22_the_sessions_of_a_function_count_like_those_of_the_app(url):
    engine = sa.create_engine(url.set(drivername="postgresql+psycopg"), connect_args={"sslmode": "require"})
    app = App(url=url, principal="shop")
    charge = app.task(lambda session: None, name="charge", session=sessionmaker(engine))
    with pytest.raises(Unavailable, match="TLS"):
        charge.send()


def test_9_22_an_async_queue_asks_the_listener(url):
    engine = create_async_engine(url.set(drivername="postgresql+psycopg"))
    sa.event.listen(engine.sync_engine, "do_connect", lambda *event: event[3].update(sslmode="require"))
    with pytest.raises(Unavailable, match="TLS"):
        asyncio.run(AsyncQueue(engine).tasks())


SHOP = """
import os, recovery, sqlalchemy as sa, sqlalchemy.orm
engine = sa.create_engine({url!r})
sa.event.listen(engine, "do_connect", lambda *event: event[3].update(user={user!r}))
app = recovery.App(session=sa.orm.sessionmaker(engine), principal="shop")

@app.task
def crash():
    with recovery.Queue.open():
        os._exit(9)
"""


@pytest.mark.slow
def test_9_22_all_processes_of_a_worker_ask_the_listener(url, tmp_path):
    """A new process ends the attempt of one that has died."""
    wrong = url.set(drivername="postgresql+psycopg", username="nobody").render_as_string(hide_password=False)
    (tmp_path / "shop.py").write_text(SHOP.format(url=wrong, user=url.username))
    with Queue.open(url, principal="shop") as queue:
        task_id = queue.send("default", {"recovery:function": "crash"}, max_attempts=1).task_id
        printed = run("console", "recovery work --app shop:app --drain || true", tmp_path)
        assert queue.task(task_id).state == "failed", printed
        assert "exit code 9" in printed, printed
