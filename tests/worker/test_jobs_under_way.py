"""A job that runs in chunks can be watched, and a slip does not spoil it (clauses 4.44, 4.45 and 8.15)."""

import asyncio
import gc
import math
from dataclasses import asdict, dataclass
from decimal import Decimal
from typing import Annotated, NewType

import pydantic
import pytest

import recovery
from recovery import App, InvalidEnvelope, NextChunk, Permanent, Queue
from recovery.storage.log import warn_once
from recovery.testing import run_claimable, run_request
from tests.plugins.commands import on_sqlite
from tests.plugins.service import ApiInThread, Visitor

HUGE = {"list": lambda: [0] * 5_000_000, "range": lambda: range(10**30), "nested": lambda: {"a": [range(10**10)]}}


@dataclass
class Report:
    rows: object


@pytest.fixture(autouse=True)
def forget_warnings():
    warn_once.cache_clear()


@pytest.fixture
def queue(open_queue):
    return open_queue(principal="shop")


def half_done(queue, **options):
    """Send a job, and run it until it waits for its fourth chunk. Its last chunk has not advanced."""
    app = App()
    positions = iter([1, 2, 2])

    @app.task
    def copy(secret: str, after: int = 0):
        recovery.progress("<evil>\x1b[2J", 0.5)
        position = next(positions)
        return NextChunk(after=position).delayed(600 if position == after else 0)

    task_id = queue.send(copy.using(**options).message("private")).task_id
    run_claimable(queue, app)
    return task_id


def test_4_45_the_overview_has_the_ten_oldest_jobs(queue, clock):
    task_ids = []
    for _ in range(12):
        task_ids.append(half_done(queue))
        clock.advance(1)
    queue.send("default", {}, delay=60)
    queue.cancel(task_ids[0])
    jobs = queue.overview().jobs
    assert [job.task_id for job in jobs] == task_ids[1:11]
    assert (jobs[0].function, jobs[0].chunks, jobs[0].unchanged_chunks, jobs[0].fraction) == ("copy", 3, 1, 0.5)
    assert (queue.task(task_ids[1]).chunks, queue.overview(sender="shop").jobs) == (3, ())
    assert "private" not in str([asdict(job) for job in jobs])
    assert queue.overview().has_more_jobs
    queue.cancel(task_ids[1])
    assert not queue.overview().has_more_jobs


@pytest.mark.slow
@on_sqlite
@pytest.mark.parametrize("clock", [None])
def test_4_45_status_shows_a_jobs_tenant_and_that_there_are_more(queue, command):
    for _ in range(11):
        half_done(queue, tenant="acme")
    status = command.run("status", COLUMNS="80").out
    assert (status.count("copy()  acme"), "More jobs are under way" in status) == (10, True)


@pytest.mark.parametrize("from_start", [False, True])
def test_4_44_a_retry_is_under_way_unless_it_repeats_the_chunks_and_says_so(queue, from_start):
    queue.cancel(task_id := half_done(queue))
    retry = queue.retry(task_id, from_start=from_start)
    assert [job.task_id for job in queue.overview().jobs] == [retry.task_id] * (not from_start)
    assert ["all chunks again (3 so far)" in text for text in retry.warnings] == [True] * from_start


@pytest.mark.slow
@on_sqlite
@pytest.mark.parametrize("clock", [None])
def test_4_45_the_commands_and_the_page_show_a_job(queue, command, database_url, monkeypatch):
    task_id = half_done(queue, expires_in="2h")
    status = command.run("status", COLUMNS="80").out
    assert f"copy()  {task_id[:12]}" in status
    assert "position unchanged for 1 chunk" in status
    assert command.run("status", "--json").json_lines()[0]["jobs"][0]["chunks"] == 3
    listed = command.run("list").out
    assert "(3 chunks: 50% <evil>" in listed
    assert "\x1b" not in status + listed
    with ApiInThread(database_url) as api:
        page = Visitor(api, "root", operates=True).get("/")
        assert "Jobs under way copy 3 chunks in" in page.text
        assert '<progress value="0.5"' in page.html
        assert "chunks" not in Visitor(api, "other", sends_to=["default"]).get("/").text
        monkeypatch.setenv("RECOVERY_TOKEN", queue.create_token("operator", operates=True))
        with Queue.open(api.url) as remote:
            assert remote.overview().jobs == queue.overview().jobs


@on_sqlite
def test_4_45_a_job_that_polls_gets_no_warning(queue, caplog):
    app = App()
    results = iter([NextChunk(ticket="t").delayed(1)] * 10 + ["ready"])
    poll = app.task(lambda ticket=None: next(results), name="poll")
    assert run_request(queue, app, queue.send(poll.message()).task_id).result == "ready"
    assert "Warning" not in caplog.text


@on_sqlite
def test_4_45_a_job_that_has_waited_and_goes_on_is_not_blamed(queue, caplog):
    app = App()
    results = iter([NextChunk(page=1).delayed(1)] * 6 + [NextChunk(page=2), "ready"])
    job = app.task(lambda page=0: next(results), name="job")
    assert run_request(queue, app, queue.send(job.message()).task_id).result == "ready"
    assert "Warning" not in caplog.text


def test_4_45_the_count_is_stored_so_that_each_chunk_may_have_another_worker(queue, clock, caplog):
    def new_app():
        app = App()
        return app, app.task(lambda after=0: NextChunk(after=7).delayed(1), name="count")

    task_id = queue.send(new_app()[1].message()).task_id
    for _ in range(4):
        run_claimable(queue, new_app()[0])
        clock.advance(1)
    assert (queue.explain(task_id).position.unchanged_chunks, caplog.text) == (3, "")


@on_sqlite
@pytest.mark.parametrize(
    ("fraction", "stored"),
    [(1.01, 1), (-3, 0), (math.inf, 1), (math.nan, None), (Decimal("0.5"), 0.5), pytest.param(10**400, 1, id="huge")],
)
def test_8_15_a_fraction_out_of_range_fails_no_task(queue, fraction, stored):
    task = run_request(queue, lambda _: recovery.progress("some", fraction), queue.send("default", {}).task_id)
    assert (task.state, task.progress, task.fraction) == ("done", "some", stored)


@on_sqlite
@pytest.mark.parametrize(("use", "warnings"), [("drop", 1), ("loop", 0), ("fail", 0)])
def test_4_45_a_dropped_next_chunk_causes_a_warning(queue, caplog, way, use, warnings):
    job = way.app.task(lambda after=0: None if after else NextChunk(after=1), name="job")

    @way.task()
    def caller():
        job()
        if use == "loop":
            job(after=1)
        elif use == "fail":
            raise Permanent("no")

    queue.send_all([caller.message()] * 2)
    run_claimable(queue, way.app)
    assert caplog.text.count("'caller' called 'job' directly") == warnings


@on_sqlite
def test_4_45_a_direct_call_of_an_async_function_can_be_cancelled_before_it_starts(queue, recwarn):
    app = App()

    @app.task
    async def lookup():
        return 1

    @app.task
    async def caller():
        call = asyncio.create_task(lookup())
        call.cancel()
        await asyncio.wait([call])

    assert run_request(queue, app, queue.send(caller.message()).task_id).state == "done"
    gc.collect()
    assert [str(warning.message) for warning in recwarn if "never awaited" in str(warning.message)] == []


@pytest.mark.parametrize("first", ["x" * 60_000, ""], ids=["in total", "at once"])
def test_4_44_the_error_for_a_large_position_names_its_largest_argument(queue, first):
    app = App()

    @app.task
    def load(after: int = 0, rejected: str = "", notes: str = ""):
        if not after:
            return NextChunk(after=1, rejected=first)
        return NextChunk(after=2, notes="x" * 9_000) if first else NextChunk(rejected="x" * 70_000, notes="x")

    task = run_request(queue, app, queue.send(load.message()).task_id)
    assert task.state == "failed"
    assert "65536 bytes as JSON. Its largest argument is 'rejected'" in task.reason


@pytest.mark.parametrize("check_arguments", ["raise", "warn"])
@pytest.mark.parametrize("name", HUGE)
def test_4_20_a_huge_argument_is_refused_before_it_is_converted(name, check_arguments):
    function = App().task(lambda rows: None, name="load", check_arguments=check_arguments)
    for value in (HUGE[name](), Report(HUGE[name]())):
        with pytest.raises(InvalidEnvelope, match="The argument rows of load must have at most 1000000 values"):
            function.message(value)


@on_sqlite
def test_4_20_a_serializer_may_make_a_huge_value_small(queue):
    validator = pydantic.PlainValidator(lambda ids: ids if isinstance(ids, range) else range(*ids))
    ids_type = NewType("Ids", Annotated[range, validator, pydantic.PlainSerializer(lambda ids: [ids.start, ids.stop])])
    app = App()

    @app.task
    def first_half(ids: list[ids_type]) -> ids_type:
        return ids[0][: len(ids[0]) // 2]

    task = run_request(queue, app, queue.send(first_half.message([range(10_000_000)])).task_id)
    assert task.result == [0, 5_000_000]


@on_sqlite
def test_4_41_a_huge_result_of_a_batch_fails_only_its_task(queue):
    app = App()
    count = app.task(lambda items: [range(item) for item in items], name="count", batch=10)
    task_ids = [ack.task_id for ack in queue.send_all([count.message([2]), count.message([10**10])])]
    run_claimable(queue, app)
    assert queue.task(task_ids[0]).result == [[0, 1]]
    assert "at most 1000000 values" in queue.task(task_ids[1]).reason


@pytest.mark.slow
@on_sqlite
def test_11_6_a_huge_field_that_a_model_leaves_out_does_not_count(queue):
    @pydantic.dataclasses.dataclass
    class Summary:
        total: int
        rows: list[int] = pydantic.Field(exclude=True)

    app = App()
    job = app.task(lambda task: task.once(lambda: Summary(3, [0] * 2_500_000)), name="job", steps=True)
    assert run_request(queue, app, queue.send(job.message()).task_id).result == {"total": 3}
