"""Runs commands that use the duration `1m30`, repeat a filter, pass an ignored flag, or start a daemon."""

import json
import subprocess
import sys

import recovery


def run(*words: str) -> str:
    return subprocess.check_output([sys.executable, "-m", "recovery", *words], text=True)


recovery.migrate()
queue = recovery.Queue.open(principal="me")
for delay in ("1m30", "2h00"):
    run("send", "--as", "me", "--to", "later", "--delay", delay, "Go.")
assert sorted(round(task.available_at - task.received_at) for task in queue.tasks()) == [90, 7200]

task_id = queue.send("default", {}).task_id
run("work", "--once", "--folder", ".", "--", "sh", "-c", "(sleep 1; echo listening) & echo 7")
assert queue.task(task_id).result == 7

listed = run("list", "--queue", "later", "--queue", "default", "--json")
assert [json.loads(line)["task_id"] for line in listed.splitlines()] == [task_id]
run("cancel", "--as", "me", "--queue", "later", "--queue=later", "--state", "open", "--yes")
assert not queue.has_open(["later"])
