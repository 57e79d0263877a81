"""Bytes and text over the limit are refused before they are converted (2.4)."""

import dataclasses
import gzip
import tracemalloc
from contextlib import contextmanager
from typing import Annotated

import pydantic
import pytest

from recovery import App, InvalidEnvelope
from recovery.testing import run_claimable
from tests.plugins.databases import only_sqlite

pytestmark = only_sqlite
LIMIT = 2 * 1024**2
BINARY = b"\xff" * (LIMIT + 1)
TEXT = "x" * (LIMIT + 1)


class Upload(pydantic.BaseModel):
    data: bytes
    source: pydantic.HttpUrl | None = None


class Summary(pydantic.BaseModel):
    pages: int = 1


class Document(Summary):
    text: str


class Listing(pydantic.BaseModel):
    summary: Summary


class Preview(pydantic.BaseModel):
    data: bytes = pydantic.Field(b"", exclude=True)


@dataclasses.dataclass
class Mail:
    attachments: list[bytes]


@pytest.fixture
def app(database_url):
    app = App(url=database_url, principal="shop", json_bytes_max=LIMIT)
    app.get_queue().tasks()
    return app


@contextmanager
def refused_without_a_copy():
    tracemalloc.start()
    try:
        with pytest.raises(InvalidEnvelope, match="json_bytes_max"):
            yield
        assert tracemalloc.get_traced_memory()[1] < LIMIT / 2
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(
    "value",
    [BINARY, TEXT, Upload(data=BINARY), Mail([BINARY[: LIMIT // 2]] * 3), {"pages": [TEXT]}],
    ids=lambda value: type(value).__name__,
)
def test_2_4_an_argument_is_refused_before_it_is_copied(app, plain_engine, value):
    def store(data): ...

    store.__annotations__ = {"data": type(value)}
    store = app.task(store)
    with refused_without_a_copy():
        store.send(value)
    with plain_engine.begin() as connection, refused_without_a_copy():
        store.on(connection).send(value)


def test_2_4_a_payload_and_a_result_are_refused_before_they_are_copied(app):
    queue = app.get_queue()
    upload = Upload(data=BINARY)
    for payload in (upload, {"upload": upload}):
        with refused_without_a_copy():
            queue.send("default", payload)
    queue.send("default", {})
    claim = queue.claim("worker")
    with refused_without_a_copy():
        queue.finish(claim, upload)


def test_2_4_a_message_is_limited_by_the_queue_that_sends_it(app, open_queue):
    @app.task
    def store(data: bytes): ...

    assert not open_queue(principal="shop").send(store.message(BINARY)).duplicate
    huge = bytes(64 * 1024**2 + 1)
    with refused_without_a_copy():
        store.message(huge)


def test_2_4_what_a_serializer_makes_small_is_accepted(app):
    compress = pydantic.PlainSerializer(lambda data: gzip.compress(data).hex())
    restore = pydantic.BeforeValidator(lambda data: gzip.decompress(bytes.fromhex(data)))

    @app.task
    def measure(data: Annotated[bytes, compress, restore]):
        return [len(data), Preview(data=data), Listing(summary=Document(text=TEXT))]

    task_id = measure.send(BINARY).task_id
    run_claimable(app.get_queue(), app)
    assert app.get_queue().task(task_id).result == [len(BINARY), {}, {"summary": {"pages": 1}}]
