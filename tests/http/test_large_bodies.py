"""The service bounds the memory of large request bodies (clause 8.25)."""

import asyncio
import threading

import pytest

from recovery import Busy
from recovery.http import large_bodies
from recovery.http.large_bodies import LARGE_BYTES, LargeBodies

LARGE = "x" * 300_000


def test_8_25_large_bodies_are_parsed_one_at_a_time():
    alone = threading.Lock()

    def parse(data):
        assert alone.acquire(blocking=False)
        count = sum(1 for _ in data)
        alone.release()
        return count

    async def parse_all():
        return await asyncio.gather(*(large_bodies.parsed_in_turn(parse, LARGE.encode()) for _ in range(8)))

    assert asyncio.run(parse_all()) == [len(LARGE)] * 8


def test_8_25_large_bodies_in_progress_share_a_bounded_room(monkeypatch):
    """A third waits until one has its answer, or gets Busy. Small bodies and webhooks do not wait for them."""

    async def scenario():
        read = asyncio.Queue()

        async def app(scope, receive, _send):
            await receive()
            await receive()
            read.put_nowait(scope["name"])
            await scope["answered"].wait()

        middleware = LargeBodies(app, bytes_max=1_000_000)
        answered = {}

        def begin(name, chunk_bytes=LARGE_BYTES + 1, path="/v1/tasks"):
            async def receive():
                return {"body": b"x" * chunk_bytes}

            answered[name] = asyncio.Event()
            scope = {"name": name, "answered": answered[name], "path": path, "headers": []}
            return asyncio.create_task(middleware(scope, receive, None))

        started = [begin("a"), begin("b"), begin("c"), begin("small", 10), begin("hook", path="/hooks/pulls")]
        assert [await read.get() for _ in range(4)] == ["a", "b", "small", "hook"]
        answered["a"].set()
        assert await read.get() == "c"
        monkeypatch.setattr(large_bodies, "WAIT_SECONDS", 0)
        with pytest.raises(Busy, match="large requests"):
            await begin("d")
        for event in answered.values():
            event.set()
        await asyncio.gather(*started)

    asyncio.run(scenario())
