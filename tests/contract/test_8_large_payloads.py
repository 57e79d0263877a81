"""Payloads and results of the size of uploads: their limits, their excerpts, and batches that are bounded in bytes."""

import base64
import hashlib
import json
import threading
import tracemalloc

import pytest
import sqlalchemy as sa

from recovery import App, InvalidEnvelope, Message, PayloadCollision, Queue
from recovery.model.excerpts import LARGE_CHARACTERS, Reading, reading
from recovery.model.labels import call_of
from recovery.operations import move
from recovery.operations.maintenance import purge_tasks
from recovery.repositories.sql import large_values
from recovery.storage.moves import streams
from recovery.storage.schema import tables
from recovery.testing import run_claimable, run_request
from recovery.worker import Worker

LARGE = "x" * 300_000
WEEK = 7 * 86_400
TABLES = tables()


@pytest.fixture
def queue(open_queue):
    return open_queue(principal="shop")


@pytest.fixture
def batches_of_three(monkeypatch):
    """Three large payloads fill a batch."""
    for module in (large_values, move):
        monkeypatch.setattr(module, "BATCH_BYTES_MAX", 1_000_000)


def scan(user, image=LARGE):
    return {"recovery:function": "scan", "image": image, "user": user}


def listed(queue, kind=Reading.EXCERPTS, **criteria):
    with reading(kind):
        return queue.tasks(**criteria)


def count_excerpts(engine):
    with engine.connect() as connection:
        return connection.scalar(sa.select(sa.func.count()).select_from(TABLES.excerpts))


@pytest.mark.slow
def test_2_4_the_default_limits(queue):
    """A payload and a result can have 32 MiB, or a million values. A refusal names the setting."""
    for fitting, too_large in (
        ({"a": "x" * (2**25 - 8)}, {"a": "x" * (2**25 - 7)}),
        ({"a": [0] * 999_998}, {"a": [0] * 999_999}),
    ):
        with pytest.raises(InvalidEnvelope, match="json_bytes_max"):
            queue.send("default", too_large)
        task_id = queue.send("default", fitting).task_id
        claim = queue.claim("w")
        with pytest.raises(InvalidEnvelope, match="json_bytes_max"):
            queue.finish(claim, too_large)
        queue.finish(claim, claim.payload)
        is_equal = queue.result(task_id, 0) == fitting  # pytest would take minutes to print a difference.
        assert is_equal


def test_8_24_an_excerpt_has_the_short_values_and_the_size(queue):
    """Apart from the long values, the task is the same as the one that the public methods return in full."""
    root = queue.send("other", {}, budget_usd=5).task_id
    parent = queue.claim("w", ["other"])
    traceparent = f"00-{'a' * 32}-{'b' * 16}-01"
    task_id = queue.send("default", scan(7), parent=parent, title="Photo", traceparent=traceparent).task_id
    claim = queue.claim("w")
    assert (claim.payload, claim.title, claim.traceparent, claim.budget_usd) == (scan(7), "Photo", traceparent, 5)
    queue.finish(claim, {"pages": [LARGE], "count": 1})
    whole = queue.task(task_id)
    assert (whole.payload, whole.result, whole.root) == (scan(7), {"pages": [LARGE], "count": 1}, root)
    assert queue.tasks(function="scan") == [whole]
    assert queue.explain(task_id).task == whole
    (short,) = listed(queue, function="scan", title="photo", text="scan")
    assert short.payload == scan(7, f"<300.0 kB> {'x' * 200}…")
    assert short.result == {"pages": f'<300.0 kB> ["{"x" * 198}…', "count": 1}
    for name in set(whole.__slots__) - {"payload", "result"}:
        assert getattr(short, name) == getattr(whole, name), name


@pytest.mark.parametrize(
    "payload",
    [
        {f"field{number}": "x" * 100 for number in range(3_000)},
        {LARGE: 1},
        {"rows": [{"password": "s3cr3t", "text": LARGE}]},
        {"url": f"https://me:s3cr3t{'t' * 300}@example.com/{LARGE}"},
        {"a": {"b": {"c": ["ü\0\n"] * 100_000}}},
    ],
    ids=["fields", "key", "secret", "url", "nested"],
)
def test_8_24_every_excerpt_is_short_and_has_the_function_and_no_secret(queue, payload):
    queue.send("default", payload | {"recovery:function": "scan"})
    (task,) = listed(queue, function="scan")
    text = json.dumps(task.payload)
    assert len(text) < 2_000
    assert "s3cr3t" not in text


@pytest.mark.slow
def test_8_24_displays_read_no_large_text(queue):
    """This is measured by the memory that they take."""
    for user in range(3):
        queue.send("default", scan(user, "x" * 3_000_000), title="Photo")
    queue.finish(queue.claim("w"), "y" * 3_000_000)
    claim = queue.claim("w")

    def display():
        with reading(Reading.EXCERPTS_ONLY):
            assert len(queue.tasks()) == 3
            assert queue.count_tasks(argument="user=2") == 1
            assert queue.explain(claim.task_id).task == queue.task(claim.task_id)
            assert queue.runtime.ended_task(claim.task_id) is None
            queue.overview()
            queue.workload()

    display()  # Build the statements.
    tracemalloc.start()
    try:
        display()
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak_bytes < 2_000_000


def test_8_24_the_steps_of_a_workflow_show_excerpts(queue):
    app = App()
    echo = app.task(lambda image: image, name="echo")
    app.handler("albums")(lambda _payload, task: len(task.call(echo.message(LARGE))))
    task = run_request(queue, app, queue.send("albums", {}).task_id)
    (step,) = queue.explain(task.task_id).steps
    assert (task.result, step.label, step.value[:12]) == (len(LARGE), "echo()", '"<300.0 kB> ')


def test_11_29_an_approval_shows_the_whole_payload_with_binary_data_as_its_hash(queue):
    """A long text is never shortened, so its task fails."""
    app = App()

    @app.task(approval="boss")
    def publish(images: list[bytes], caption: str):
        return [len(image) for image in images]

    image = b"\xff" * 300_000
    task_id = queue.send(publish.message([image], "A cat")).task_id
    too_long = queue.send(publish.message([], LARGE)).task_id
    run_claimable(queue, app)
    (question,) = queue.questions()
    assert f'"<300,000 bytes with the SHA-256 {hashlib.sha256(image).hexdigest()}>"' in question.payload["question"]
    assert "A cat" in question.payload["question"]
    assert queue.task(too_long).state == "failed"
    queue.answer(question.task_id, "yes", "boss")
    assert run_request(queue, app, task_id).result == [300_000]


def test_8_2_a_search_reads_large_payloads_unless_it_is_for_display(queue):
    task_id = queue.send("default", {"recovery:function": "mail", "to": [LARGE, "ada"], "user": 7}).task_id
    queue.send("default", {"recovery:function": "mail", "to": [LARGE, "ada and bob"], "user": 8})
    for kind in Reading:
        expected = [] if kind is Reading.EXCERPTS_ONLY else [task_id]
        assert [task.task_id for task in listed(queue, kind, argument="to=ada")] == expected
        assert [task.task_id for task in listed(queue, kind, argument="user=7")] == [task_id]
        with reading(kind):
            assert queue.count_tasks(argument="to=ada") == len(expected)


def test_8_24_a_retry_copies_the_whole_payload(queue):
    """That holds also while the caller reads excerpts. The retry gets an excerpt of its own."""
    task_id = queue.send("default", scan(7)).task_id
    queue.fail(queue.claim("w"), "broken", retryable=False)
    with reading(Reading.EXCERPTS):
        retry = queue.retry(task_id)
        assert queue.task(retry.task_id).payload["image"].startswith("<300.0 kB>")
        assert queue.claim("w").payload == scan(7)


def test_8_24_a_purge_that_knows_no_excerpts(queue, engine, clock):
    """Release 0.11.0 leaves them behind. No later task with the same number shows them, and a purge deletes them."""

    def send_and_purge_as_before(payload, result):
        clock.advance(1)
        queue.send("default", payload, message_id="m")
        queue.finish(queue.claim("w"), result)
        (task,) = listed(queue)
        with engine.begin() as connection:
            for table in (TABLES.outbox, TABLES.tasks, TABLES.inbox):
                connection.execute(table.delete())
        return task

    send_and_purge_as_before(scan(1), LARGE)
    small = send_and_purge_as_before(scan(2, "x"), 2)
    assert (small.payload, small.result) == (scan(2, "x"), 2)
    assert send_and_purge_as_before(scan(3), LARGE).payload["user"] == 3
    clock.advance(1)
    queue.send("default", scan(4))
    queue.purge()
    assert count_excerpts(engine) == 1
    assert listed(queue)[0].payload["image"].startswith("<300.0 kB>")


def test_8_24_a_row_without_an_excerpt_is_read_whole(queue, engine):
    queue.send("default", scan(1))
    with engine.begin() as connection:
        connection.execute(TABLES.excerpts.delete())
    assert listed(queue, function="scan")[0].payload == scan(1)
    assert queue.claim("w").payload == scan(1)


@pytest.mark.usefixtures("batches_of_three")
@pytest.mark.parametrize("limits", [{}, {"running": 50}, {"per_tenant": 50}], ids=str)
def test_3_7_a_claim_is_bounded_in_bytes(queue, limits):
    """Tasks keep their order. Those left behind lose no attempt, and one that is larger than a batch comes alone."""
    if limits:
        queue.limit("default", **limits)
    images = [LARGE, "x", LARGE, LARGE, LARGE, LARGE * 4, "x" * 20_000, "x"]
    queue.send_all([Message("default", scan(user, image)) for user, image in enumerate(images)])
    batches = [queue.claim_batch("w", 100) for _ in range(4)]
    assert [[claim.payload["user"] for claim in claims] for claims in batches] == [[0, 1, 2, 3], [4], [5], [6, 7]]
    assert [(claim.payload["image"], claim.attempt) for claims in batches for claim in claims] == [
        (image, 1) for image in images
    ]


@pytest.mark.usefixtures("batches_of_three")
def test_3_7_a_worker_fills_its_slots_although_a_claim_is_cut_short(database_url):
    """It does not wait for the end of a task."""
    everyone = threading.Barrier(7)
    app = App()

    @app.task(max_attempts=1)
    def scan(image: str, user: int):
        everyone.wait(10)
        return len(image)

    with Queue.open(database_url, principal="shop") as queue:
        queue.send_all([scan.message(LARGE, user) for user in range(7)])
        Worker(queue, app, slots=7).run(drain=True)
        assert [task.result for task in queue.tasks()] == [len(LARGE)] * 7


@pytest.mark.usefixtures("batches_of_three")
@pytest.mark.parametrize("keep", [None, 60])
def test_8_24_a_purge_is_bounded_in_bytes(queue, engine, clock, keep):
    """It still deletes every task, with its excerpts."""
    queue.send("default", {}, keep=keep, reply_to=None)
    root = queue.claim("w")
    queue.finish(root, None, then=[Message("default", scan(user), keep=keep) for user in range(4)])
    queue.send_all([Message("default", {}, keep=keep, reply_to=None) for _ in range(3)])
    while claim := queue.claim("w"):
        queue.finish(claim, None if claim.payload else LARGE)
    clock.advance(keep + 100 if keep else 100 * WEEK)
    left = [count_excerpts(engine)]

    def between_batches(_seconds):
        left.append(count_excerpts(engine))

    purge_tasks(queue.runtime.transactions, queue.settings, lambda _: None, sleep=between_batches)
    assert [*left, count_excerpts(engine)] == [7, 4, 1, 0]
    assert queue.tasks() == []


@pytest.mark.slow
@pytest.mark.usefixtures("batches_of_three")
def test_9_26_a_move_is_bounded_in_bytes(queue, database_url, empty_url, monkeypatch):
    """The excerpts move too."""
    queue.send_all([Message("default", scan(user)) for user in range(9)])
    chunks = []
    insert = streams.insert

    def insert_and_count(connection, table, rows):
        rows = list(rows)
        chunks.extend([len(rows)] if table.name == "inbox" else [])
        insert(connection, table, rows)

    monkeypatch.setattr(streams, "insert", insert_and_count)
    move.move(database_url, empty_url)
    assert chunks == [4, 4, 1]
    with Queue.open(empty_url) as moved:
        assert all(len(json.dumps(task.payload)) < LARGE_CHARACTERS for task in listed(moved))
        assert moved.tasks()[0].payload == scan(8)


def test_2_4_send_all_stores_long_payloads_in_several_statements_but_in_order_and_atomically(queue, monkeypatch):
    monkeypatch.setattr(large_values, "STATEMENT_CHARACTERS_MAX", 1_000)
    sizes = [2_000, 1, 1, 600, 600, 2_000, 1]
    messages = [Message("default", scan(user, "x" * size), message_id=str(user)) for user, size in enumerate(sizes)]
    queue.send(messages[3])
    with pytest.raises(PayloadCollision):
        queue.send_all([messages[0], messages[5], Message("default", {}, message_id="3")])
    assert queue.count_tasks() == 1
    inserts = []

    def keep(_connection, statement, *_):
        if getattr(statement, "table", None) is TABLES.inbox:
            inserts.append(statement)

    with queue.engine.begin() as connection:
        sa.event.listen(connection, "before_execute", keep)
        acks = queue.on(connection).send_all(messages)
    assert len(inserts) == 5
    assert [ack.duplicate for ack in acks] == [user == 3 for user in range(7)]
    assert [claim.payload["user"] for claim in queue.claim_batch("w", 10)] == [3, 0, 1, 2, 4, 5, 6]


def binary(size_bytes):
    return {"recovery:bytes": base64.b64encode(b"\xff" * size_bytes).decode()}


@pytest.mark.parametrize(
    ("image", "shown"),
    [
        (lambda: binary(300_000), "<300.0 kB>"),
        (lambda: binary(3_000), "<3.0 kB>"),
        (lambda: binary(3), '{"recovery:bytes": "////"}'),
        (lambda: [binary(300_000), binary(600)], '["<300.0 kB>", "<0.6 kB>"]'),
        (lambda: {"recovery:bytes": f"<6.7 MB> {'/' * 200}…"}, "<5.0 MB>"),  # As in an excerpt of 0.12.0.
        (lambda: "x" * 100_000, f'"{"x" * 38}…'),
        (lambda: "x" * 400_000, f'"<400.0 kB> {"x" * 27}…'),
    ],
)
def test_8_24_a_call_shows_the_real_size_of_an_upload(queue, image, shown):
    queue.send("default", scan(7, image()))
    assert call_of(listed(queue)[0]) == f"scan(image={shown}, user=7)"


def test_8_2_a_size_selects_no_task(queue):
    queue.send("default", scan(7, binary(3_000)))
    queue.send("default", scan(8, binary(300_000)))
    for search in (
        "scan(image=<3.0 kB>, user=7)",
        "image=<300.0 kB>",
        "scan(image=<3.0 kB>, us…",
        "scan(image=<3.0 k…",
    ):
        with reading(Reading.EXCERPTS_ONLY):
            assert queue.tasks(argument=search) == []
        assert queue.tasks(argument=search) == []
    assert len(queue.tasks(argument="user=7")) == 1
