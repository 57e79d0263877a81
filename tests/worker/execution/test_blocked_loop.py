"""The worker names the line at which an async function blocks the event loop (clause 4.13)."""

import asyncio
import functools
import inspect
import threading
from types import SimpleNamespace

import pytest
from sqlalchemy.util import greenlet_spawn

from recovery import App
from recovery.worker import EmbeddedWorker, Worker
from recovery.worker.execution import blocked_loop, keeper


@pytest.fixture
def block(monkeypatch):
    """Return a function that blocks for some of the watch's seconds. Each check ends one, and no others pass."""
    seconds = 0
    until = 0
    checked = threading.Condition()
    check = blocked_loop.BlockedLoopWatch.check

    def check_and_count(*arguments):
        nonlocal seconds
        with checked:
            check(*arguments)
            seconds = min(seconds + 1, until)
            checked.notify_all()

    def block(for_seconds):
        nonlocal until
        with checked:
            until = seconds + for_seconds
            assert checked.wait_for(lambda: seconds >= until, 60)

    monkeypatch.setattr(keeper, "POLL_SECONDS", 0.005)
    monkeypatch.setattr(blocked_loop, "time", SimpleNamespace(monotonic=lambda: seconds))
    monkeypatch.setattr(blocked_loop.BlockedLoopWatch, "check", check_and_count)
    return block


@pytest.fixture
def queue(open_queue):
    return open_queue(principal="shop", clock=None)


@pytest.fixture
def warnings(caplog):
    """Return a function that lists what was logged about the loop, up to the end of the line number."""
    return lambda: [message.partition(",")[0] for message in caplog.messages if "event loop" in message]


def place_of(function):
    """Return the file and the number of the line that calls `block`."""
    lines, first_number = inspect.getsourcelines(function)
    return f"test_blocked_loop.py:{first_number + next(n for n, line in enumerate(lines) if 'block(' in line)}"


def run(queue, app, *messages):
    acks = queue.send_all(messages)
    Worker(queue, app).run(drain=True)
    tasks = [queue.task(ack.task_id) for ack in acks]
    assert {(task.state, task.attempts) for task in tasks} == {("done", 1)}


def traced(function):
    @functools.wraps(function)
    async def wrapper():
        await function()

    return wrapper


@pytest.mark.parametrize("slots", [1, 4])
def test_4_13_each_blocking_function_is_named_once_with_its_line_and_the_remedies(
    queue, block, warnings, caplog, slots
):
    app = App()
    app.queue("default", slots=slots)

    async def export():
        await asyncio.sleep(0)
        block(8)

    async def mail(payload):
        block(8)

    message = app.task(traced(export), name="export").message()
    app.handler("mail")(mail)
    queue.send("mail", {})
    run(queue, app, message, app.task(traced(export), name="copy").message())
    assert sorted(warnings()) == [
        f"The function copy blocks the event loop at {place_of(export)}",
        f"The function export blocks the event loop at {place_of(export)}",
        f"The handler of 'mail' blocks the event loop at {place_of(mail)}",
    ]
    assert all(words in caplog.text for words in ("asyncio.to_thread", "plain function", "its own worker"))


@pytest.mark.parametrize("way", ["gather", "greenlet"])
def test_4_13_a_helper_that_blocks_outside_the_functions_stack_is_named(queue, block, warnings, way):
    app = App()

    async def fetch():
        block(8)

    def query():
        block(8)

    @app.task(name="export")
    async def export():
        await (asyncio.gather(fetch()) if way == "gather" else greenlet_spawn(query))

    run(queue, app, export.message(), export.message())
    assert warnings() == [
        f"The function export blocks the event loop at {place_of(fetch if way == 'gather' else query)}"
    ]


def test_4_13_many_short_blocks_of_one_function_add_up_while_the_loop_stands_still(queue, block, warnings):
    app = App()
    app.queue("default", slots=10)
    all_have_begun = asyncio.Barrier(10)

    @app.task(name="mail")
    async def mail():
        await all_have_begun.wait()
        block(1)

    run(queue, app, *[mail.message() for _ in range(10)])
    assert warnings() == [f"The function mail blocks the event loop at {place_of(mail)}"]


def test_4_13_the_remedies_and_shorter_blocks_get_no_warning(queue, block, warnings):
    app = App()

    def block_once_awaited(loop):
        asyncio.run_coroutine_threadsafe(asyncio.sleep(0), loop).result()
        block(8)

    @app.task
    async def in_thread():
        await asyncio.to_thread(block_once_awaited, asyncio.get_running_loop())

    @app.task
    def plain():
        block(8)

    @app.task
    async def briefly():
        for _ in range(4):
            block(2)
            await asyncio.to_thread(int)

    run(queue, app, in_thread.message(), plain.message(), briefly.message())
    assert warnings() == []


@pytest.mark.parametrize("culprit", ["host", "host, in the same function", "task"])
def test_4_13_an_embedded_worker_does_not_blame_a_task_for_its_host(queue, database_url, block, warnings, culprit):
    app = App(url=database_url, principal="shop")
    has_begun, may_end = asyncio.Event(), asyncio.Event()

    @app.task(name="export")
    async def export(blocks: bool, waits: bool):
        if blocks:
            block(8)
        has_begun.set()
        if waits:
            await may_end.wait()

    async def serve():
        async with EmbeddedWorker(app):
            await has_begun.wait()
            if culprit == "host":
                block(8)
            elif culprit != "task":
                await export(blocks=True, waits=False)
            may_end.set()

    queue.send(export.message(blocks=culprit == "task", waits=True))
    asyncio.run(serve())
    assert len(warnings()) == (culprit == "task")


@pytest.mark.parametrize("part", ["_attempt_in_context", "_frames_of", "_frame_to_name"])
def test_4_13_a_sample_that_fails_stops_nothing_and_a_later_one_counts(queue, block, warnings, monkeypatch, part):
    """The loop's thread may leave a frame while the watch is reading it."""
    app = App()
    read = getattr(blocked_loop, part)

    def fail_once(*_):
        monkeypatch.setattr(blocked_loop, part, read)
        raise AttributeError

    @app.task(name="export")
    async def export():
        block(8)

    monkeypatch.setattr(blocked_loop, part, fail_once)
    run(queue, app, export.message())
    assert warnings() == [f"The function export blocks the event loop at {place_of(export)}"]
