"""A real agent mends its work after `--check`, and resumes a session only with its worker's present settings."""

from __future__ import annotations

import os
import random
import signal
import subprocess
import time
from contextlib import suppress
from typing import Any, Final

from tools.hosts.trial import Trial

CHECK: Final = "sleep 0.5; grep -q right answer || { echo the answer is off by $((40 + 2)); exit 1; }"
COMPLAINT: Final = "off by 42"
"""It is in the check's output, but not in its command."""
ATTEMPTS: Final = 10


def mends(trial: Trial, rounds: int) -> str:
    """The model corrects its answer only if the complaint arrives later in the conversation."""
    shop = trial.folder / "shop"
    git = ["git", "-C", str(shop), "-c", "user.name=me", "-c", "user.email=me@example.org"]
    shop.mkdir()
    subprocess.run([*git, "init", "--quiet"], check=True)
    subprocess.run([*git, "commit", "--quiet", "--allow-empty", "--message", "First"], check=True)
    options = ("--worktree", str(shop), "--check", CHECK)
    wrong = trial.host.run("test -e answer || echo wrong > answer")
    for number in range(1 + rounds):
        steps = (wrong, {"say": "Done.", "until": COMPLAINT}, trial.host.run("echo right > answer"), {"say": "Mended."})
        task_id = trial.send(*steps, max_attempts=ATTEMPTS)
        for attempt in range(ATTEMPTS):
            if trial.task(task_id)["ended_at"] is None:
                _attempt(trial, options, is_killed=number > 0 and attempt < 2, with_agent=number % 2 == 0)
        task = trial.task(task_id)
        if task["state"] != "done" or task["result"].get("check") != CHECK:
            return f"NO: round {number} is {task['state']}: {task['reason'] or task['last_error']}"
        answer = subprocess.run([*git, "show", f"{task['result']['commit']}:answer"], capture_output=True, check=False)
        if answer.stdout != b"right\n" or trial.processes():
            return f"NO: round {number} has committed {answer.stdout!r}, and left {trial.processes()}"
    task_id = trial.send(wrong, {"say": "Done."}, max_attempts=2)
    for _ in range(2):
        _attempt(trial, options, is_killed=False, with_agent=False)
    if trial.task(task_id)["state"] != "failed" or COMPLAINT not in trial.recovery("show", task_id):
        return "NO: work that never passes has not failed with the check's output"
    return f"yes, and {rounds} of {rounds} with kills"


def _attempt(trial: Trial, options: tuple[str, ...], *, is_killed: bool, with_agent: bool) -> None:
    with trial.queue.engine.begin() as connection:  # There is no need to wait for a backoff or a lease.
        connection.exec_driver_sql("UPDATE tasks SET available_at = 1 WHERE state = 'pending' AND queue = 'default'")
        connection.exec_driver_sql("UPDATE tasks SET lease_until = 1 WHERE state = 'running'")
    if not is_killed:
        trial.recovery(*trial.worker("--once", *options))
        return
    command, quiet = trial.command(*trial.worker("--once", *options)), subprocess.DEVNULL
    with subprocess.Popen(command, env=trial.environment, stdout=quiet, stderr=quiet) as worker:
        time.sleep(random.uniform(0.3, 1.3) * trial.turn_seconds)
        worker.kill()
    for process_id in trial.processes() if with_agent else ():
        with suppress(ProcessLookupError):
            os.kill(process_id, signal.SIGKILL)


def obeys_new_settings(trial: Trial) -> str:
    """A session that had full access loses it when a stricter worker continues it."""
    lax, strict = trial.host.access
    first = trial.send(*_writing(trial, "lax"))
    if not _has_written(trial, first, "lax", lax):
        return f"NO: with full access, it has done nothing: {trial.task(first)['last_error']}"
    if _has_written(trial, trial.send(*_writing(trial, "new")), "new", strict):
        return "NO: the strict options do not restrict even a new session"
    second = trial.queue.continue_task(first, trial.script(*_writing(trial, "resumed"))).task_id
    if _has_written(trial, second, "resumed", strict):
        return "NO: it has kept its access"
    task = trial.task(second)
    return "yes" if task["attempts"] else f"NO: the strict worker has not begun: {task['last_error']}"


def _writing(trial: Trial, name: str) -> tuple[dict[str, Any], ...]:
    """Grok runs a simple command such as `touch` without permission."""
    return trial.host.run(f"dd if=/dev/null of={name}"), {"say": name}


def _has_written(trial: Trial, task_id: str, name: str, access: tuple[str, ...]) -> bool:
    trial.recovery(*trial.worker("--once", access=access))
    trial.queue.cancel(task_id)
    return (trial.folder / "work" / name).exists()
