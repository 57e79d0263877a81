"""A function moves to another queue and back, in the steps of the guide (clauses 4.19, 11.2 and 13.11)."""

import itertools
import time
from collections import Counter

import pytest

from recovery import App, Queue
from tests.app.functions.test_other_queues import AFTER, BEFORE, MOVED, PREPARED
from tests.plugins.commands import wait_for

CODE = """
import recovery

app = recovery.App(principal="shop")

@app.task(**{place!r}, claim=True)
def deliver(claim, number: int):
    with open("runs", "a") as file:
        file.write(claim.task_id + "\\n")
    return number

@app.task(**{place!r}, every="5s", overlap=True)
def tick():
    pass

@app.task(queue="flows", steps=True)
def flow(task, event: str):
    first = task.call(deliver.message(-1))
    task.wait_for(event, sender="shop")
    return [first, task.call(deliver.message(-2))]
"""


def save(command, place):
    """Write this version of the application, and return its name for `--app`."""
    module = "_".join(["shop", place["queue"], *place.get("other_queues", [])])
    (command.folder / f"{module}.py").write_text(CODE.format(place=place))
    return f"{module}:app"


def test_8_14_status_explains_the_tasks_that_a_move_has_left_behind(command, open_queue, clock):
    clock.advance(time.time() - 3600 - clock.now)
    open_queue(principal="shop").send("default", {"recovery:function": "deliver", "number": 1})
    status_text = " ".join(command.run("status", "--app", save(command, AFTER)).out.split())
    assert "add 'default' to its other_queues" in status_text
    assert "recovery work" not in status_text
    assert "recovery work --queue default" in command.run("status", "--app", save(command, MOVED)).out


@pytest.mark.release(part="soaks")
def test_each_task_and_each_tick_runs_once(command):
    numbers = itertools.count()

    def send_for(seconds, *places):
        senders = [App().task(lambda number: None, name="deliver", **place) for place in places]
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            queue.send_all(sender.message(next(numbers)) for sender in senders)
            time.sleep(0.1)  # A steady stream, which the workers can keep up with.

    def start_flow(event):
        task_id = queue.send("flows", {"recovery:function": "flow", "event": event}).task_id
        wait_for(lambda: len(queue.explain(task_id).steps) == 2)

    def finish_flow(event):
        queue.emit(event, to="flows")
        wait_for(lambda: queue.count_tasks(state="open") == 0)

    with Queue.open(command.url, principal="shop") as queue:
        old = command.start("work", "--app", save(command, BEFORE))
        for before, place in itertools.pairwise([BEFORE, PREPARED, MOVED, AFTER, MOVED, PREPARED, BEFORE]):
            if "other_queues" not in place:
                assert command.run("doctor", "--app", save(command, place)).code == 2
                finish_flow(place["queue"])
                assert command.run("doctor", "--app", save(command, place)).code == 0
            elif "other_queues" in before:
                start_flow(place["queue"])
            new = command.start("work", "--app", save(command, place))
            send_for(7, before, place)
            old.terminate()
            assert command.end(old).code == 0
            send_for(2, place)
            old = new
        wait_for(lambda: queue.count_tasks(state="open") == 0)
        tasks = queue.tasks(function="deliver", limit=1000)
        assert queue.count_tasks() == queue.count_tasks(state="done")
        assert [task.result for task in queue.tasks(function="flow")] == [[-1, -2]] * 2
        runs = Counter((command.folder / "runs").read_text().split())
        assert (len(runs), set(runs.values())) == (next(numbers) + 4, {1})
        assert {task.queue for task in tasks} == {"default", "sms"}
        ticks = sorted(queue.tasks(function="tick"), key=lambda task: task.message_id[-20:])
        seconds = [int(task.message_id[-3:-1]) for task in ticks]
        assert {(later - earlier) % 60 for earlier, later in itertools.pairwise(seconds)} == {5}
