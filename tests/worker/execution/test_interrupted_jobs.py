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

TIMEOUT_SECONDS = 10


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


@pytest.mark.parametrize("has_context", [False, True])
def test_4_13_each_job_and_the_handler_get_their_own_interruption(run, task, pool, time_out, has_context):
    answers = []

    @task
    def work():
        has_timed_out = threading.Event()
        job = partial(stops_after, has_timed_out)
        jobs = [pool.submit(copy_context().run, job) if has_context else pool.submit(job) for _ in range(3)]
        time_out()
        has_timed_out.set()
        answers.extend(job.result() for job in jobs)
        answers.append(stops())

    assert run(work).state == "failed"
    assert answers == [True] * 4


@pytest.mark.parametrize(("job", "state"), [(stops, "failed"), (int, "done")])
def test_4_13_a_late_result_counts_only_if_no_job_was_stopped(run, task, pool, time_out, job, state):
    @task
    def work():
        time_out()
        wait([pool.submit(job)])

    assert run(work).state == state


@pytest.mark.parametrize("is_stopped_in_job", [False, True])
def test_4_13_a_cleanup_after_the_interruption_runs_to_its_end(run, task, pool, time_out, is_stopped_in_job):
    answers = []

    def clean_up():
        answers.append(stops())
        answers.append(pool.submit(stops).result())

    @task
    def work():
        time_out()
        try:
            pool.submit(raise_if_interrupted).result() if is_stopped_in_job else raise_if_interrupted()
        finally:
            pool.submit(clean_up).result()
            answers.append(stops())

    assert run(work).state == "failed"
    assert answers == [False] * 3


def test_4_13_a_cleanup_runs_to_its_end_if_the_handler_has_not_read_its_stopped_job(run, task, pool, time_out):
    """Leaving `with pool:` waits for the jobs too, without raising their exceptions."""
    answers = []

    @task
    def work():
        time_out()
        try:
            wait([pool.submit(raise_if_interrupted)])
        finally:
            answers.append(pool.submit(stops).result())

    assert run(work).state == "failed"
    assert answers == [False]


def test_4_13_a_stopped_job_does_not_end_the_loop_in_which_a_plain_function_awaits_it(run, task, pool, time_out):
    outcomes = []

    async def render():
        await asyncio.get_running_loop().run_in_executor(pool, raise_if_interrupted)

    async def service():
        outcomes.extend(await asyncio.gather(render(), asyncio.sleep(0, "served"), return_exceptions=True))

    @task
    def work():
        time_out()
        asyncio.run(service())

    assert run(work).state == "failed"
    assert isinstance(outcomes[0], asyncio.CancelledError)
    assert outcomes[1] == "served"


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


def in_a_with_block(job, pool):
    with ThreadPoolExecutor(1) as own_pool:
        own_pool.submit(job)


def until_it_has_ended(job, pool):
    wait([pool.submit(job)])


@pytest.fixture
def upload(time_out):
    """A job that is stopped before it has done its work."""

    def job():
        time_out()
        raise_if_interrupted()

    return job


def test_4_13_leaving_the_pool_of_a_stopped_job_stops_the_handler(run, task, upload, pool):
    """So it cannot record anywhere that the work is done, and its `finally` is a cleanup."""
    events = []

    @task
    def work():
        try:
            in_a_with_block(upload, pool)
            events.append("marked as uploaded")
        finally:
            events.append(stops())

    assert (run(work).state, events) == ("failed", [False])


@pytest.mark.parametrize("is_stopped", [True, False])
@pytest.mark.parametrize("record", ["checkpoint", "send", "send_all", "emit", "finish"])
def test_4_13_a_handler_records_nothing_after_its_job_was_stopped(shop, run, app, time_out, pool, record, is_stopped):
    """A handler that is only late, and whose jobs have done their work, still may."""
    recorded = []

    @app.task(timeout_seconds=TIMEOUT_SECONDS, max_attempts=1, claim=True)
    def work(claim):
        time_out()
        until_it_has_ended(raise_if_interrupted if is_stopped else int, pool)
        calls = {
            "checkpoint": lambda: shop.checkpoint(claim, "uploaded"),
            "send": lambda: shop.send("mail", {}),
            "send_all": lambda: shop.send_all([recovery.Message("mail", {})]),
            "emit": lambda: shop.emit("uploaded", to="default"),
            "finish": lambda: shop.finish(claim, "uploaded"),
        }
        calls[record]()
        recorded.append(record)

    run(work)
    assert recorded == ([] if is_stopped else [record])


@pytest.mark.parametrize("wait_for_job", [in_a_with_block, until_it_has_ended])
@pytest.mark.parametrize("is_async", [False, True])
def test_4_13_a_step_whose_job_was_stopped_runs_again(shop, run, app, clock, upload, pool, wait_for_job, is_async):
    runs = []

    def upload_all():
        runs.append("began")
        wait_for_job(upload if len(runs) == 1 else lambda: runs.append("uploaded"), pool)

    def plain(task):
        task.once(upload_all)

    async def coroutine(task):
        await task.once(upload_all)

    register = app.task(name="work", steps=True, timeout_seconds=TIMEOUT_SECONDS, backoff=0)
    task_id = run(register(coroutine if is_async else plain)).task_id
    assert Worker(shop, app).step()
    assert (shop.task(task_id).state, runs) == ("done", ["began", "began", "uploaded"])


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
            await asyncio.to_thread(until_it_has_ended, job, pool)
        future = asyncio.get_running_loop().run_in_executor(pool, job)
        await (future if style == "run_in_executor" else asyncio.Event().wait())

    async def main():
        await Worker(shop, app).run_async(once=True)
        has_ended.set()
        assert await asyncio.to_thread(has_asked.wait, 30)

    shop.send(work.message())
    asyncio.run(main())
    assert answers == [style != "not awaited"]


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
        wait_for(lambda: running.get().attempt.interruption)
        handlers.progress("busy")

    @app.task(claim=True)
    def export(claim):
        jobs.append(pool.submit(job))
        app.get_queue().cancel(claim.task_id)
        wait(jobs)

    export.send()
    with EmbeddedWorker(app):
        wait_for(lambda: jobs and jobs[0].done())
    assert type(jobs[0].exception()) is Stopped
