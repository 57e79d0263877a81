"""Programs as workers: `recovery work -- ./program`. Their bad manners do no harm."""

import os
import platform
import signal
import time
from contextlib import suppress

import pytest

from recovery import Queue
from recovery.agents.command import CommandHandler
from recovery.worker import Worker
from tests.plugins.commands import SHORT_LEASE_SECONDS, line, living, on_sqlite, wait_for


def stored(command, task_id):
    """The task in the database."""
    with Queue.open(command.url) as queue:
        return queue.task(task_id)


@pytest.fixture
def program(command, tmp_path):
    """Writes a shell program, and returns the arguments of `recovery work` that run it."""
    command.environment["XDG_DATA_HOME"] = str(tmp_path / "data")

    def write(script, *options):
        file = command.folder / "program"
        file.write_text(f"#!/bin/sh\n{script}\n")
        file.chmod(0o700)
        return ("work", *options, "--", "./program", f"mark={tmp_path}")

    yield write
    assert living(f"mark={tmp_path}") == []


@pytest.mark.release(part="agents")
@pytest.mark.parametrize(
    ("script", "state", "result"),
    [
        ("cat", "done", {"n": 1}),
        ("echo '  two words'", "done", "  two words"),
        ("echo oops >&2; exit 3", "pending", "exit code 3: oops"),
        ("exit 65", "failed", "exit code 65"),
        ("kill -9 $$", "pending", "exit code -9"),
        ("yes", "pending", "it has written more than 33554432 bytes to its standard output"),
        ("sleep 60 & setsid sleep 60 & env -i setsid sleep 60 & echo 1", "done", 1),
    ],
    ids=["JSON", "text", "an error", "for good", "killed", "a gigabyte", "daemons"],
)
@on_sqlite
def test_how_a_program_ends(command, program, script, state, result):
    """The exit code and the output say what becomes of the task. No process is left."""
    (task_id,) = command.send(line("a"))
    ran = command.run(*program(script, "--once"))
    assert (ran.code, ran.err) == (0, "")
    task = stored(command, task_id)
    assert task.state == state
    assert (task.result if state == "done" else (task.reason or task.last_error)[: len(result)]) == result


@pytest.mark.release(part="agents")
@on_sqlite
def test_a_program_outlives_its_worker(command, program):
    """The worker is killed. The next one waits for the same program, and its effect happens once."""
    (task_id,) = command.send(line("a"))
    script = "echo once >> effects; touch started; until [ -e go ]; do sleep 0.05; done; echo '\"the answer\"'"
    arguments = program(script, "--lease-seconds", 5)
    worker = command.start(*arguments)
    wait_for((command.folder / "started").exists)
    worker.kill()
    second = command.start(*arguments[:-3], "--drain", *arguments[-3:])
    with Queue.open(command.url) as queue:
        wait_for(lambda: queue.task(task_id).attempts == 2)
    (command.folder / "go").touch()
    assert command.end(second).out == "done     'a'\n"
    assert (command.folder / "effects").read_text() == "once\n"
    assert (stored(command, task_id).result, stored(command, task_id).attempts) == ("the answer", 2)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:subprocess .* is still running:ResourceWarning")  # It outlives its worker.
@on_sqlite
def test_a_program_that_failed_runs_again(command, tmp_path, monkeypatch):
    """The next attempt does not take the old exit code for its own."""
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    with Queue.open(command.url, principal="me", backoff=0.001) as queue:
        queue.send("default", {})
        handler = CommandHandler(queue, ["sh", "-c", "[ -e repaired ] && echo 1 || exit 3"], cwd=command.folder)
        Worker(queue, handler).run(once=True)
        assert queue.tasks()[0].last_error.startswith("exit code 3")
        (command.folder / "repaired").touch()
        wait_for(lambda: queue.queues()[0].waiting)
        Worker(queue, handler).run(once=True)
        assert queue.tasks()[0].result == 1


@pytest.mark.release(part="agents")
@on_sqlite
def test_a_retry_runs_the_program_again(command, program):
    """Its old output does not count, although it had ended well."""
    (task_id,) = command.send(line("a"))
    arguments = program("cat answer", "--once")
    (command.folder / "answer").write_text("[NaN]")
    assert command.run(*arguments).out.startswith("failed")
    (command.folder / "answer").write_text("5")
    command.run("retry", "a")
    assert command.run(*arguments).out == "done     'a'\n"
    assert stored(command, stored(command, task_id).retried_as).result == 5


@pytest.mark.release(part="agents")
@on_sqlite
def test_a_checkpoint_names_another_folder(command, program, tmp_path):
    """Any worker can write a checkpoint. The next worker must not read output from a folder that it names."""
    (tmp_path / "end.json").write_text('{"code": 0, "why": null}')
    (tmp_path / "output").write_text("secret")
    (task_id,) = command.send(line("a"))
    with Queue.open(command.url) as queue:
        claim = queue.claim("other")
        run = {"machine": platform.node(), "folder": str(tmp_path), "has_ended": True}
        queue.checkpoint(claim, {"run": run})
        queue.release(claim)
    command.run(*program("echo good", "--once"))
    assert stored(command, task_id).result == "good"


@pytest.mark.release(part="agents")
@on_sqlite
def test_a_program_whose_supervisor_was_killed_too(command, program):
    """What is left of it is ended, and the program starts again."""
    command.send(line("a"))
    arguments = program("echo begun >> effects; touch started; [ -e go ] || sleep 60; echo 1")
    worker = command.start(*arguments)
    wait_for((command.folder / "started").exists)
    worker.kill()
    for process_id in living(f"supervisor.py\0{command.folder.parent}"):
        os.kill(process_id, signal.SIGKILL)
    (command.folder / "go").touch()
    command.expire_leases()
    assert command.run(*arguments[:-3], "--drain", *arguments[-3:]).out == "done     'a'\n"
    assert (command.folder / "effects").read_text() == "begun\n" * 2


@pytest.mark.release(part="agents")
@on_sqlite
def test_a_program_that_ignores_signals(command, program):
    """After SIGTERM it is killed, and the task is released when none of its processes lives."""
    (task_id,) = command.send(line("a"))
    worker = command.start(*program("trap '' TERM INT; touch started; while true; do sleep 1; done", "--grace", 0.1))
    wait_for((command.folder / "started").exists)
    worker.terminate()
    ran = command.end(worker)
    assert (ran.code, ran.out[10:]) == (0, "pending  'a'  attempt 1: released\n")
    assert stored(command, task_id).attempts == 0


@pytest.mark.release(part="agents")
@on_sqlite
def test_a_computer_sleeps_while_a_program_runs(command, program, tmp_path):
    """The worker, the program and its supervisor stop for several leases. Then they go on with the same attempt."""
    (task_id,) = command.send(line("a"))
    worker = command.start(
        *program(
            "touch started; while [ ! -e go ]; do sleep 0.1; done", "--lease-seconds", SHORT_LEASE_SECONDS, "--once"
        )
    )
    wait_for((command.folder / "started").exists)
    process_ids = living(str(tmp_path))
    for number in (signal.SIGSTOP, signal.SIGCONT):
        for process_id in process_ids:
            with suppress(ProcessLookupError):  # The program always starts others.
                os.kill(process_id, number)
        time.sleep(SHORT_LEASE_SECONDS * (2.5 if number == signal.SIGSTOP else 1))  # Then they notice the gap.
    (command.folder / "go").touch()
    assert command.end(worker).out.startswith("done")
    assert stored(command, task_id).attempts == 1


@pytest.mark.release(part="agents")
@on_sqlite
def test_a_cancelled_program(command, program):
    """It is ended within a third of the lease."""
    (task_id,) = command.send(line("a"))
    worker = command.start(*program("touch started; sleep 60", "--lease-seconds", 3, "--once"))
    wait_for((command.folder / "started").exists)
    with Queue.open(command.url) as queue:
        queue.cancel(task_id)
    began_at = time.monotonic()
    assert command.end(worker).out.startswith("lost")
    assert time.monotonic() - began_at < 15


@pytest.mark.release(part="agents")
@on_sqlite
def test_a_program_without_a_worker_ends(command, program, tmp_path):
    """If no worker comes back, it is ended before another machine may start it."""
    command.send(line("a"))
    worker = command.start(*program("touch started; sleep 60", "--lease-seconds", SHORT_LEASE_SECONDS))
    wait_for((command.folder / "started").exists)
    worker.kill()
    wait_for(lambda: not living(f"mark={tmp_path}"))


@pytest.mark.slow
@on_sqlite
def test_a_program_that_cannot_be_started(command, program):
    """The worker says why, and claims nothing."""
    (task_id,) = command.send(line("a"))
    program("exit 0")
    ran = command.run("work", "--", "./nowhere")
    assert ran.code != 0
    assert "./nowhere does not exist" in ran.err
    assert stored(command, task_id).fence == 0


@on_sqlite
@pytest.mark.release(part="agents")
def test_a_program_gets_sigterm_only_once(command, program):
    command.send(line("a"))
    script = "(trap 'echo TERM >> signals' TERM; touch ready; while :; do sleep 0.02; done) &"
    command.run(*program(f"{script} until [ -e ready ]; do sleep 0.02; done", "--once"))
    assert (command.folder / "signals").read_text() == "TERM\n"


@on_sqlite
@pytest.mark.release(part="agents")
def test_a_worktree_for_a_program_gets_a_warning(command, program):
    assert "--worktree is for --agent" in command.run(*program("true", "--once", "--worktree", ".")).err
