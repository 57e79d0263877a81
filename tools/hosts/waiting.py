"""A real agent calls a task, asks a person while its worker is killed, and is continued, all in one session."""

import subprocess

from tests.plugins.commands import wait_for


def waits(trial):
    """The model passes each `until` only if the text arrives later in the conversation that has the script."""
    host, options = trial.host, ("--to", "check", "--ask", "boss")
    task_id = trial.send(
        host.tool(trial.name, "call_tasks", {"tasks": [{"to": "check", "prompt": "Is it dry?"}]}),
        {"say": "waiting", "until": "bone-dry"},
        host.tool(trial.name, "ask_person", {"person": "boss", "question": "Which colour?"}),
        host.run("touch asked; sleep 1"),
        {"say": "waiting", "until": "turquoise"},
        {"say": "painted", "until": "Also the footer."},
        {"say": "painted the footer"},
    )
    trial.recovery(*trial.worker("--once", *options))
    if not trial.recovery("work", "--queue", "check", "--once", "--", "echo", "bone-dry").startswith("done"):
        return f"NO: it has called nothing: {trial.task(task_id)['last_error']}"
    if not kill_worker_when(trial, options, (trial.folder / "work" / "asked").exists):
        return "NO: it did not go on with the result"
    if not kill_worker_when(trial, options, trial.queue.questions):
        return "NO: it has asked nothing"
    trial.recovery("answer", trial.queue.questions()[0].task_id, "turquoise", "--as", "boss")
    trial.recovery(*trial.worker("--once", *options))
    if (answer := trial.recovery("wait", task_id, "--timeout", "0")) != "painted\n":
        return f"NO: after the answer, it said {answer!r}"
    trial.recovery("send", "--as", "me", "--continue", task_id, "--id", "more", "Also the footer.")
    trial.recovery(*trial.worker("--once", *options))
    answer = trial.recovery("wait", "more", "--timeout", "0")
    return "yes" if answer == "painted the footer\n" else f"NO: when continued, it said {answer!r}"


def kill_worker_when(trial, options, condition):
    """Start a worker, and kill it as soon as something is true. Return False if that never happens."""
    command, quiet = trial.command(*trial.worker(*options)), subprocess.DEVNULL
    with subprocess.Popen(
        command, cwd=trial.folder / "work", env=trial.environment, stdout=quiet, stderr=quiet
    ) as worker:
        try:
            wait_for(condition)
        except AssertionError:
            return False
        finally:
            worker.kill()
    return True
