"""A process that is replaced, stopped or frozen (clause 4.30)."""

import os
import signal
from collections import Counter
from contextlib import suppress

import pytest
import urllib3

from recovery import Message, Queue
from tests.plugins.commands import on_sqlite, wait_for
from tests.plugins.databases import only_postgresql
from tests.plugins.ports import free_port

SHOP = """
import os, time, recovery
from pathlib import Path

app = recovery.App()
app.task(os.getpid, name="plain")
app.task(os.getpid, name="plain", queue="mail")

@app.task
def export():
    Path("began").touch()
    time.sleep(600)

@app.task(timeout_seconds=0.1, queue="mail")
def hang():
    time.sleep(600)

@app.on_failure
def failed(error, claim):
    Path(f"failed-{claim.function}").write_text(f"{claim.is_final}: {error}")

@app.on_stop
async def stopped():
    with open("stopped", "a") as file:
        file.write("stopped\\n")
"""
HOLDS_A_KEY = """
import sqlalchemy.orm, threading

app = recovery.App(session=sqlalchemy.orm.sessionmaker(recovery.open_engine({url!r})), principal="me", busy_seconds=1)
has_sent = threading.Event()

@app.task(queue="mail", claim=True)
def plain(claim):
    claim.fence > 1 or has_sent.wait()

@app.task(session=True, timeout_seconds=2)
def order(session):
    plain.using(key="ann").send()
    has_sent.set()
    time.sleep(600)  # Until it is killed.
"""
OUTLASTS_THE_GRACE = """
@app.task(max_attempts=1)
def pay():
    while not recovery.handlers.should_stop():
        time.sleep(0.05)
    time.sleep(4)  # Longer than the grace period and the wait for a stuck handler.
"""
PLAIN = {"recovery:function": "plain"}


def health_status(port):
    with suppress(urllib3.exceptions.HTTPError):
        return urllib3.request("GET", f"http://127.0.0.1:{port}/healthz", retries=False).status


@pytest.fixture
def queue(command):
    (command.folder / "shop.py").write_text(SHOP)
    with Queue.open(command.url, principal="me") as queue:
        yield queue


@pytest.mark.parametrize("options", [("--queue", "default"), ("--slots", 3)])
def test_4_30_a_process_is_replaced_after_its_tasks(command, queue, options):
    names = ["default"] * 7 if "--queue" in options else ["default", "mail"] * 3 + ["mail"]
    queue.send_all(Message(name, PLAIN) for name in names)
    assert command.run("work", "--app", "shop:app", "--drain", "--max-tasks", 5, *options).code == 0
    assert sorted(Counter(task.result for task in queue.tasks(state="done")).values()) == [2, 5]
    assert (command.folder / "stopped").read_text() == "stopped\n" * 2


@pytest.mark.slow
@on_sqlite
def test_4_30_on_stop_runs_beside_a_thread_that_does_not_end(command, queue):
    task_id = queue.send("default", {"recovery:function": "export"}).task_id
    worker = command.start("work", "--app", "shop:app", "--grace", 0)
    wait_for((command.folder / "began").exists)
    worker.terminate()
    command.end(worker)
    assert (command.folder / "stopped").read_text() == "stopped\n"
    assert (queue.task(task_id).state, queue.task(task_id).attempts) == ("pending", 0)


@pytest.mark.slow
@on_sqlite
def test_4_28_the_hook_runs_after_a_stop_even_if_the_import_is_slow(command, queue):
    queue.send("default", {"recovery:function": "export"}, max_attempts=1)
    (command.folder / "shop.py").write_text(SHOP + "time.sleep(2 * Path('began').exists())")
    worker = command.start("work", "--app", "shop:app", "--grace", 0)
    wait_for((command.folder / "began").exists)
    worker.terminate()
    command.end(worker)
    assert (command.folder / "failed-export").read_text() == "True: its worker was stopped"


@pytest.mark.slow
@on_sqlite
def test_4_14_a_task_that_fails_for_its_neighbour_names_it(command, queue):
    task_id = queue.send("default", {"recovery:function": "export"}, max_attempts=1).task_id
    queue.send("mail", {"recovery:function": "hang"}, max_attempts=1)
    command.run("work", "--app", "shop:app", "--drain", "--grace", 0)
    assert "because a task of 'hang' did not end" in str(queue.explain(task_id))


@pytest.mark.slow
def test_4_14_a_stuck_thread_does_not_cut_its_neighbours_short(command, queue):
    (command.folder / "shop.py").write_text(SHOP + OUTLASTS_THE_GRACE)
    pay = queue.send("default", {"recovery:function": "pay"}).task_id
    hang = queue.send("mail", {"recovery:function": "hang"}, max_attempts=1).task_id
    command.start("work", "--app", "shop:app", "--grace", 0.1)
    wait_for(lambda: queue.task(pay).fence)  # The limit below excludes the start, which is slow under Wine.
    assert queue.wait(pay, 30).state == "done"
    assert queue.wait(hang, 30).reason == "timed out after 0.1 s"


@pytest.mark.slow
@on_sqlite
def test_4_14_a_stop_does_not_wait_longer_for_the_neighbours_of_a_stuck_thread(command, queue):
    (command.folder / "shop.py").write_text(SHOP + OUTLASTS_THE_GRACE.replace("time.sleep(4)", "export()"))
    queue.send("default", {"recovery:function": "pay"})
    queue.send("mail", {"recovery:function": "hang"})
    worker = command.start("work", "--app", "shop:app", "--grace", 0.1)
    wait_for((command.folder / "began").exists)
    worker.terminate()
    command.end(worker)
    assert (command.folder / "stopped").exists()  # The pool would otherwise have killed the process without its hooks.


@pytest.mark.slow
@only_postgresql
def test_4_14_a_stuck_function_is_killed_although_a_result_waits_for_its_lock(command, queue):
    (command.folder / "shop.py").write_text(SHOP + HOLDS_A_KEY.format(url=command.url))
    mail = queue.send("mail", PLAIN, key="ann").task_id
    order = queue.send("default", {"recovery:function": "order"}, max_attempts=1).task_id
    command.start("work", "--app", "shop:app", "--grace", 0.1)
    wait_for(lambda: queue.task(order).fence)  # The limit below excludes the start, which is slow under Wine.
    assert queue.wait(order, 40).reason == "timed out after 2 s"
    assert queue.wait(mail, 60).state == "done"


@pytest.mark.slow
@on_sqlite
def test_4_30_the_health_check_fails_while_the_worker_is_frozen(command, queue):
    command.start("work", "--app", "shop:app", "--metrics", port := free_port())
    process_id = queue.wait(queue.send("default", PLAIN).task_id, 60).result
    wait_for(lambda: health_status(port) == 200)
    os.kill(process_id, signal.SIGSTOP)
    try:
        wait_for(lambda: health_status(port) == 503)
    finally:
        os.kill(process_id, signal.SIGCONT)
    wait_for(lambda: health_status(port) == 200)


@pytest.mark.slow
@on_sqlite
@pytest.mark.parametrize("block", ["@app.on_start\ndef start():", "if True:"], ids=["hook", "import"])
def test_4_30_a_replacement_whose_start_fails_is_started_again(command, queue, block):
    hook = block + "\n    os.makedirs('starts/' + str(os.getpid()))\n"
    (command.folder / "shop.py").write_text(SHOP + hook + "    assert len(os.listdir('starts')) != 2")
    queue.send_all([Message("default", PLAIN) for _ in range(2)])
    assert command.run("work", "--app", "shop:app", "--drain", "--max-tasks", 1).code == 0
    assert queue.count_tasks(state="done") == 2


@pytest.mark.slow
@on_sqlite
def test_4_30_an_abandoned_thread_does_not_keep_a_process_from_ending(command, queue):
    fetch = "@app.task(timeout_seconds=0.1)\nasync def fetch():\n    await asyncio.to_thread(time.sleep, 600)"
    imports = "import asyncio, recovery.worker.worker\nrecovery.worker.worker.LAST_THREADS_SECONDS = 0.1"
    (command.folder / "shop.py").write_text(imports + SHOP + fetch)
    queue.send("default", {"recovery:function": "fetch"}, max_attempts=1)
    assert "asyncio.to_thread" in command.run("work", "--app", "shop:app", "--drain").err


GIVES_UP_A_CALL = """
import concurrent.futures
pool = concurrent.futures.ThreadPoolExecutor()

@app.task(timeout_seconds=0.5, backoff=0, claim=True)
def sync(claim, seconds, is_final):
    job = pool.submit(time.sleep, seconds if claim.attempt == 1 else 0)
    if is_final:
        raise recovery.Permanent("gone")
    job.result(timeout=0.2)
"""


@pytest.mark.slow
@on_sqlite
@pytest.mark.parametrize(("seconds", "is_final"), [(0.4, False), (600, False), (600, True)])
def test_5_15_a_job_holds_its_key_only_until_the_timeout(command, queue, seconds, is_final):
    (command.folder / "shop.py").write_text(SHOP + GIVES_UP_A_CALL)
    payload = {"recovery:function": "sync", "seconds": seconds, "is_final": is_final}
    task_id = queue.send("default", payload, key="ann").task_id
    log = command.run("work", "--app", "shop:app", "--drain", "--grace", 0.1).err
    task = queue.task(task_id)
    assert (task.state, task.attempts) == (("failed", 1) if is_final else ("done", 2))
    assert ("thread pool still runs" in log, "will be replaced" in log) == (seconds == 600, seconds == 600)


@pytest.mark.slow
@on_sqlite
def test_4_30_a_shared_process_pool_does_not_keep_a_process_from_ending(command, queue):
    pool = "import concurrent.futures\npool = concurrent.futures.ProcessPoolExecutor(1)\n"
    (command.folder / "shop.py").write_text(pool + SHOP + "app.on_start(lambda: pool.submit(abs, 1).result())")
    assert command.run("work", "--app", "shop:app", "--drain").code == 0


@pytest.mark.slow
@on_sqlite
def test_4_30_a_worker_that_starts_during_an_outage_is_healthy(command, queue):
    port = free_port()
    command.start("work", "--app", "shop:app", "--metrics", port, "--url", f"postgresql://me@127.0.0.1:{free_port()}/x")
    wait_for(lambda: health_status(port) == 200)
