"""A pool's job and a call of `asyncio.to_thread` stop with their task (clause 4.13)."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor, wait
from contextvars import copy_context
from functools import partial

import pytest

import recovery
from recovery import App, handlers
from recovery.handlers import Stopped, raise_if_interrupted
from recovery.model.running import running
from recovery.worker import EmbeddedWorker, Worker
from tests.plugins.commands import wait_for

TIMEOUT_SECONDS = 5
"""Shorter than the lease, so that a task keeps its claim when it times out."""


@pytest.fixture
def shop(open_queue):
    return open_queue(principal="shop")


@pytest.fixture
def app():
    return App()


@pytest.fixture
def pool():
    with ThreadPoolExecutor(4) as executor:
        yield executor


@pytest.fixture
def run(shop, app):
    """Sends a function, runs it outside the main thread, where no signal arrives, and returns its task."""

    def send_and_run(function, **options):
        task_id = shop.send(function.using(**options).message()).task_id
        with ThreadPoolExecutor(1) as thread:
            assert thread.submit(Worker(shop, app).step).result()
        return shop.task(task_id)

    return send_and_run


@pytest.fixture
def task(app):
    return app.task(timeout_seconds=TIMEOUT_SECONDS, max_attempts=1)


@pytest.fixture
def time_out(clock):
    """Lets the running task time out, without telling its code."""

    def advance():
        clock.advance(TIMEOUT_SECONDS + 1)
        wait_for(lambda: running.get().attempt.interruption)

    return advance


def stops():
    """Ask twice, and return whether the first call has raised. The second must not, because it is a cleanup."""
    try:
        raise_if_interrupted()
    except Stopped:
        raise_if_interrupted()
        return True
    return False


def stops_after(event):
    assert event.wait(30)
    return stops()


@pytest.fixture
def time_out_in_wait(time_out):
    """Lets the running task time out once its handler is blocked in a job's `result()`."""

    def advance():
        wait_for(lambda: running.get().attempt.interrupts._waiting_count)
        time_out()

    return advance


@pytest.mark.parametrize("has_context", [False, True])
def test_4_13_each_job_and_the_handler_get_their_own_interruption(run, task, pool, time_out, has_context):
    has_stopped, answers = threading.Event(), []

    @task
    def work():
        job = partial(stops_after, has_stopped)
        jobs = [pool.submit(copy_context().run, job) if has_context else pool.submit(job) for _ in range(3)]
        time_out()
        answers.append(stops())
        has_stopped.set()
        answers.extend(job.result() for job in jobs)

    assert run(work).state == "failed"
    assert answers == [True] * 4


@pytest.mark.parametrize("waits_for_stopped_job", [True, False])
def test_4_13_a_handler_that_waits_for_a_result_stops_with_any_of_its_jobs(
    run, task, pool, time_out_in_wait, waits_for_stopped_job
):
    """Its `finally` is then a cleanup, and so are the jobs that it submits."""
    events = []

    def upload():
        time_out_in_wait()
        raise_if_interrupted()

    def clean_up():
        events.append(stops())
        events.append(pool.submit(stops).result())

    @task
    def work():
        try:
            uploading = pool.submit(upload)
            (uploading if waits_for_stopped_job else pool.submit(wait, [uploading])).result()
            events.append("marked as uploaded")
        finally:
            pool.submit(clean_up).result()
            events.append(stops())

    assert (run(work).state, events) == ("failed", [False] * 3)


def test_4_13_a_late_result_counts_if_no_job_was_stopped(run, task, pool, time_out_in_wait):
    @task
    def work():
        pool.submit(time_out_in_wait).result()

    assert run(work).state == "done"


def in_a_with_block(job, pool):
    with ThreadPoolExecutor(1) as own_pool:
        own_pool.submit(job)


@pytest.mark.parametrize(
    "wait_for_job",
    [in_a_with_block, lambda job, pool: wait([pool.submit(job)]), lambda job, pool: pool.submit(job).exception()],
    ids=["with", "wait", "exception"],
)
def test_4_13_a_job_goes_on_if_its_handler_would_take_its_work_for_done(shop, run, app, pool, time_out, wait_for_job):
    uploads = []

    def upload():
        time_out()
        raise_if_interrupted()
        uploads.append("report")

    def upload_all():
        wait_for_job(upload, pool)

    @app.task(steps=True, timeout_seconds=TIMEOUT_SECONDS, backoff=0)
    def work(task):
        task.once(upload_all)

    task_id = run(work).task_id
    Worker(shop, app).step()
    assert (shop.task(task_id).state, uploads) == ("done", ["report"])


def test_4_13_a_cleanup_runs_to_its_end_although_nothing_has_noticed_the_interruption(run, task, pool, time_out):
    answers = []

    @task
    def work():
        try:
            time_out()
        finally:
            answers.append(pool.submit(stops).result())

    run(work)
    assert answers == [False]


def test_4_13_a_stopped_job_does_not_end_the_loop_in_which_it_is_awaited(run, task, pool, time_out):
    has_stopped, outcomes = threading.Event(), []

    def job():
        assert has_stopped.wait(30)
        raise_if_interrupted()

    async def render():
        await asyncio.get_running_loop().run_in_executor(pool, job)

    async def interrupt():
        time_out()
        outcomes.append(stops())
        has_stopped.set()

    async def service():
        rendering, _ = await asyncio.gather(render(), interrupt(), return_exceptions=True)
        outcomes.append(isinstance(rendering, asyncio.CancelledError))

    @task
    def work():
        asyncio.run(service())

    assert run(work).state == "failed"
    assert outcomes == [True, True]


def test_4_13_gather_does_not_swallow_the_interruption_of_a_plain_function(run, task, time_out):
    events = []

    def upload():
        time_out()
        raise_if_interrupted()

    async def upload_all():
        await asyncio.gather(asyncio.to_thread(upload), return_exceptions=True)

    @task
    def work():
        asyncio.run(upload_all())
        events.append("marked as uploaded")

    assert (run(work).state, events) == ("failed", [])


@pytest.mark.parametrize("has_context", [False, True])
def test_4_13_a_job_that_outlives_its_attempt_goes_on(run, task, pool, time_out, has_context, caplog):
    """The first task may happen to start an uploader that serves the whole process."""
    has_ended, jobs = threading.Event(), []

    @task
    def work():
        arguments = [copy_context().run, stops_after] if has_context else [stops_after]
        jobs.append(pool.submit(*arguments, has_ended))
        time_out()
        raise_if_interrupted()

    assert run(work).state == "failed"
    has_ended.set()
    assert jobs[0].result() is False
    assert "Warning" not in caplog.text


@pytest.mark.parametrize("style", ["run_in_executor", "pool in to_thread", "not awaited"])
def test_4_13_a_job_that_was_cancelled_is_stopped_after_its_attempt(shop, app, task, pool, clock, style):
    """Otherwise it would overlap the next attempt. One that nobody has awaited may be serving other tasks."""
    has_ended, has_asked, answers = threading.Event(), threading.Event(), []

    def job():
        clock.advance(TIMEOUT_SECONDS + 1)
        answers.append(stops_after(has_ended))
        has_asked.set()

    @task
    async def work():
        if style == "pool in to_thread":
            await asyncio.to_thread(lambda: wait([pool.submit(job)]))
        future = asyncio.get_running_loop().run_in_executor(pool, job)
        await (future if style == "run_in_executor" else asyncio.Event().wait())

    async def main():
        await Worker(shop, app).run_async(once=True)
        has_ended.set()
        assert await asyncio.to_thread(has_asked.wait, 30)

    shop.send(work.message())
    asyncio.run(main())
    assert answers == [style == "run_in_executor"]


def test_4_39_progress_spares_a_cleanup_in_to_thread(database_url):
    app, events = App(url=database_url, principal="shop"), []

    def clean_up():
        handlers.progress("cleaning up")
        events.append("cleaned up")

    @app.task(claim=True)
    async def export(claim):
        try:
            await app.get_async_queue().cancel(claim.task_id)
            await asyncio.Event().wait()
        finally:
            try:
                await asyncio.to_thread(clean_up)
            finally:
                events.append("ended")

    export.send()
    with EmbeddedWorker(app):
        wait_for(lambda: "ended" in events)
    assert events == ["cleaned up", "ended"]


def test_5_15_a_job_for_which_its_task_waits_is_stopped(run, task, pool, clock):
    """A task with a key stays running until its jobs have ended, although its coroutine was cancelled."""
    jobs = []

    def job():
        clock.advance(TIMEOUT_SECONDS + 1)
        wait_for(lambda: running.get().attempt.ending)
        return stops()

    @task
    async def work():
        jobs.append(pool.submit(job))
        await asyncio.Event().wait()

    assert run(work, key="report").state == "failed"
    assert jobs[0].result() is True


def test_4_13_a_job_is_stopped_during_the_failure_hooks_but_not_theirs(app, run, task, pool, time_out):
    is_in_hook, jobs, answers = threading.Event(), [], []

    @app.on_failure
    def report(error, claim):
        is_in_hook.set()
        answers.extend([jobs[0].result(), pool.submit(stops).result(), stops()])

    @task
    def work():
        jobs.append(pool.submit(stops_after, is_in_hook))
        time_out()
        raise_if_interrupted()

    run(work)
    assert answers == [True, False, False]


@pytest.mark.parametrize("has_hook", [False, True])
def test_4_13_calls_of_to_thread_are_stopped_after_their_attempt(shop, app, task, clock, has_hook):
    """They keep the claim. Their exception ends the asyncio tasks that await them, and not the application's loop."""
    has_ended, have_begun, calls, task_ids = threading.Event(), threading.Barrier(2), [], []
    if has_hook:
        app.on_failure(lambda error, claim: None)

    def export():
        if have_begun.wait(30) == 0:
            clock.advance(TIMEOUT_SECONDS + 1)
        assert has_ended.wait(30)
        try:
            raise_if_interrupted()
        except Stopped:
            task_ids.append(recovery.current_claim().task_id)
            raise

    @task
    async def work():
        calls.extend(asyncio.create_task(asyncio.to_thread(export)) for _ in range(2))
        await asyncio.wait(calls)

    async def main():
        await Worker(shop, app).run_async(once=True)
        has_ended.set()
        await asyncio.wait(calls)

    task_id = shop.send(work.message()).task_id
    asyncio.run(main())
    assert task_ids == [task_id] * 2
    assert all(call.cancelled() for call in calls)


def test_4_13_a_cleanup_in_to_thread_runs_to_its_end(run, task, clock):
    answers = []

    @task
    async def work():
        clock.advance(TIMEOUT_SECONDS + 1)
        try:
            await asyncio.Event().wait()
        finally:
            answers.append(await asyncio.to_thread(stops))

    assert run(work).state == "failed"
    assert answers == [False]


def test_4_39_progress_stops_the_job_of_a_cancelled_task(database_url, pool):
    app, jobs = App(url=database_url, principal="shop"), []

    def job():
        wait_for(lambda: running.get().attempt.interruption and running.get().attempt.interrupts._waiting_count)
        handlers.progress("busy")

    @app.task(claim=True)
    def export(claim):
        jobs.append(pool.submit(job))
        app.get_queue().cancel(claim.task_id)
        jobs[0].result()

    export.send()
    with EmbeddedWorker(app):
        wait_for(lambda: jobs and jobs[0].done())
    assert type(jobs[0].exception()) is Stopped
