"""A call's outcome is unknown only if its request may have been sent (11.36). The clients here are the real ones."""

import asyncio
import socket
import struct
import sys
import threading
import types
import urllib.request
from contextlib import ExitStack, contextmanager
from functools import partial

import pytest

from recovery import Permanent
from recovery.testing import run_claimable
from tests.contract.workflows.unknown_calls import call_of, unknown
from tests.contract.workflows.unknown_calls import shop as shop
from tests.plugins.databases import only_sqlite

NOT_SENT = ["refused", "unknown name", "connect timeout", "handshake timeout"]
SENT = ["read timeout", "closed", "reset", "half an answer"]
CLIENT = """
class Unreachable(Exception):
    pass

def pay():
    try:
        raise ConnectionRefusedError
    except OSError as error:
        raise Unreachable {link}
"""


def post(client, url, seconds):
    library = sys.modules[client]
    if client == "urllib":
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, b"pay", seconds) as response:
            response.read()
    elif client == "urllib3":
        with library.PoolManager(retries=0) as pool:
            pool.request("POST", url, body=b"pay", timeout=seconds)
    elif client == "requests":
        with library.Session() as session:
            session.trust_env = False
            session.post(url, b"pay", timeout=seconds)
    else:
        library.post(url, content=b"pay", timeout=seconds, trust_env=False)


async def post_async(client, url, seconds):
    library = sys.modules[client]
    if client == "aiohttp":
        async with library.ClientSession(timeout=library.ClientTimeout(seconds)) as session:
            await (await session.post(url, data=b"pay")).read()
    else:
        async with library.AsyncClient(timeout=seconds, trust_env=False) as session:
            await session.post(url, content=b"pay")


def hang_up(listener, fault):
    with listener.accept()[0] as connection:
        while (data := connection.recv(4_096)) and not data.endswith(b"pay"):
            pass
        if fault == "reset":
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        if fault == "half an answer":
            connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\npa")


def find_no_name(*_, **__):
    raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")


@contextmanager
def server_with(fault):
    """Yield the URL of a local server that has this fault."""
    with socket.socket() as listener, ExitStack() as stack:
        listener.bind(("127.0.0.1", 0))
        host, port = listener.getsockname()
        if fault != "refused":
            listener.listen(0)
        if fault == "connect timeout":  # Fill the backlog.
            stack.enter_context(socket.create_connection((host, port)))
        if fault == "unknown name":
            host = "localhost"
            stack.enter_context(pytest.MonkeyPatch.context()).setattr(socket, "getaddrinfo", find_no_name)
        if fault in SENT[1:]:
            threading.Thread(target=hang_up, args=(listener, fault), daemon=True).start()
        yield f"{'https' if fault == 'handshake timeout' else 'http'}://{host}:{port}/"


def is_unknown_after(queue, function):
    _, call = call_of(queue)
    run_claimable(queue, lambda _: function(), queues=["code"])
    assert queue.task(call).state == "failed"
    return call in unknown(queue)


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="Other systems treat a full backlog differently.")
@only_sqlite
@pytest.mark.parametrize(
    "client", ["urllib", "urllib3", "requests", "httpx", "httpx2", "async httpx2", "async aiohttp"]
)
def test_11_36_only_a_request_that_may_have_been_sent_is_unknown(shop, client):
    name = pytest.importorskip(client.removeprefix("async ")).__name__

    def pay(fault):
        seconds = {"read timeout": 0.5, "connect timeout": 0.1, "handshake timeout": 0.1}.get(fault, 30)
        with server_with(fault) as url:
            return post(name, url, seconds) if name == client else asyncio.run(post_async(name, url, seconds))

    assert [fault for fault in NOT_SENT + SENT if is_unknown_after(shop, partial(pay, fault))] == SENT


class ProviderTimeout(Exception):
    pass


@only_sqlite
@pytest.mark.parametrize(
    ("first", "link", "second", "is_unknown"),
    [
        (ConnectionRefusedError, "from", ProviderTimeout, False),
        (ConnectionResetError, "from", Permanent, True),
        (ConnectionResetError, "during", Permanent, True),
        (ConnectionResetError, "from None", Permanent, False),
        (ConnectionRefusedError, "during", ProviderTimeout, True),
        (TimeoutError, "during", ConnectionRefusedError, True),
        (TimeoutError, "from", ConnectionRefusedError, True),
        (ConnectionRefusedError, "beside", TimeoutError, True),
        (ConnectionRefusedError, "beside", ValueError, False),
    ],
)
def test_11_36_wrapped_and_earlier_errors_count(shop, first, link, second, is_unknown):
    def pay():
        if link == "beside":
            raise ExceptionGroup("both", [first(), second()])
        try:
            raise first
        except first as error:
            if link == "during":
                raise second  # noqa: B904
            raise second from (error if link == "from" else None)

    assert is_unknown_after(shop, pay) == is_unknown


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="Other systems treat a full backlog differently.")
@only_sqlite
@pytest.mark.parametrize("fault", ["refused", "connect timeout"])
def test_11_36_a_failure_to_connect_in_an_sdk_is_unknown(shop, monkeypatch, fault):
    openai = pytest.importorskip("openai")
    monkeypatch.setenv("no_proxy", "*")
    seconds = 30 if fault == "refused" else 0.1
    with server_with(fault) as url, openai.OpenAI(base_url=url, api_key="x", timeout=seconds, max_retries=0) as client:
        assert is_unknown_after(shop, partial(client.post, "/", cast_to=object))


@only_sqlite
@pytest.mark.parametrize("link", ["from error", "from None", ""])
@pytest.mark.parametrize("package", ["payments", __name__.partition(".")[0]], ids=["library", "installed application"])
def test_11_36_any_class_of_another_library_makes_it_unknown(shop, monkeypatch, link, package):
    module = types.ModuleType(f"{package}.client")
    module.__file__ = f"/site-packages/{package}/client.py"
    monkeypatch.setitem(sys.modules, module.__name__, module)
    exec(CLIENT.format(link=link), vars(module))
    assert is_unknown_after(shop, module.pay) == (package == "payments")


@only_sqlite
@pytest.mark.parametrize(
    ("metadata", "listed", "is_unknown"),
    [
        ("payments-1.dist-info/RECORD", "payments/client.py,sha256=x,1", True),
        ("payments-1.dist-info/RECORD", "__editable__.payments-1.pth,sha256=x,1", False),
        ("payments.egg-info/SOURCES.txt", "payments/client.py", False),
    ],
    ids=["pip install --target", "editable install", "its sources"],
)
def test_11_36_a_module_is_installed_if_a_record_lists_it(shop, monkeypatch, tmp_path, metadata, listed, is_unknown):
    (tmp_path / metadata).parent.mkdir()
    (tmp_path / metadata).write_text(f"\n{listed}\n")
    module = types.ModuleType("payments.client")
    module.__file__ = str(tmp_path / "payments/client.py")
    monkeypatch.setitem(sys.modules, module.__name__, module)
    exec(CLIENT.format(link="from error"), vars(module))
    assert is_unknown_after(shop, module.pay) == is_unknown


@only_sqlite
def test_11_36_a_module_in_the_handlers_own_record_is_no_library(shop, monkeypatch, tmp_path):
    (tmp_path / "shop-1.dist-info").mkdir()
    (tmp_path / "shop-1.dist-info/RECORD").write_text("common.py,,\njobs.py,,\n")
    module = types.ModuleType("common")
    module.__file__ = str(tmp_path / "common.py")
    monkeypatch.setitem(sys.modules, module.__name__, module)
    monkeypatch.setitem(globals(), "__file__", str(tmp_path / "jobs.py"))
    exec(CLIENT.format(link="from error"), vars(module))
    assert not is_unknown_after(shop, module.pay)


@only_sqlite
def test_11_36_a_tracing_library_does_not_make_a_connect_timeout_unknown(shop):
    tracer = {"__name__": "tracer", "httpx": pytest.importorskip("httpx2")}
    exec(compile("def send(): raise httpx.ConnectTimeout('')", "/site-packages/tracer.py", "exec"), tracer)
    assert not is_unknown_after(shop, tracer["send"])
