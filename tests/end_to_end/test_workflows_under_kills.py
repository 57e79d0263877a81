"""Requests that split, join and ask end right, although workers are killed and the database restarts."""

import contextlib
import os
import random
import time
from collections import Counter

import psutil
import pytest

from recovery import Busy, CommitUnknown, Queue, Unavailable, migrate
from recovery.testing import sent

pytestmark = [pytest.mark.release(part="soaks"), pytest.mark.long_module]
REQUESTS = 30
PATIENCE_SECONDS = 600
FIRM = """
import secrets, time
from pathlib import Path
from recovery import Message
from recovery.handlers import Permanent

def make_plan(payload):
    return [f"{payload['name']} {part} {secrets.token_hex(4)}" for part in ("api", "page")]

def release(payload, task):
    plan = task.once(make_plan, payload)
    parts = task.call_all([Message("code", {"part": part}) for part in plan])
    if task.ask("boss", f"Publish {payload['name']}?", choices=["yes", "no"]) != "yes":
        return "not published"
    return task.call("publish", {"parts": parts})

def work(payload, task, claim):
    time.sleep(0.05)  # So that a kill can hit a running handler.
    if claim.queue == "release":
        return release(payload, task)
    if claim.queue == "publish":
        Path(f"published {payload['parts'][0].split()[0]}").touch()
        return "published"
    if payload["part"].startswith("0 page") and not Path("mended").exists():
        raise Permanent("does not compile")
    return payload["part"]
"""
SCRIPT = r"""
payload=$(cat)
name=$(printf %s "$payload" | sed 's/^[^0-9]*\([0-9]*\).*/\1/')
case $payload in
    '{"prompt"'*) touch "published $name"; echo published; exit;;
    '{"part":"0 page'*) [ -e mended ] || exit 65;;
esac
case $payload in '{"part"'*) echo "$payload"; exit;; esac

plan=$(recovery once -- sh -c 'printf "{\"part\": \"%s\"}\n" "$1 api $$" "$1 page $$"' sh "$name")
parts=$(echo "$plan" | recovery call code --each -)
if [ "$(recovery ask boss "Publish $name?" yes no)" = no ]; then
    echo "not published"
else
    recovery call publish "$parts"
fi
"""
"""Careless on purpose: it would publish if `recovery ask` ever returned without an answer."""
QUEUES = ("--queue", "release", "--queue", "code", "--queue", "publish")


class Company:
    """Workers, a boss who approves every second release, and a killer."""

    def __init__(self, command, queue, server, arguments, workers):
        self.command, self.queue, self.server, self.arguments = command, queue, server, arguments
        self.workers = [self.start() for _ in range(workers)]
        self.random, self.kills = random.Random(22), 0

    def start(self):
        return self.command.start("work", "--as", "firm", "--lease-seconds", 3, *QUEUES, *self.arguments)

    def kill(self, index):
        """All processes of a worker at once, as when its machine fails."""
        parent = psutil.Process(self.workers[index].pid)
        for process in (parent, *parent.children(recursive=True)):
            with contextlib.suppress(psutil.NoSuchProcess):
                process.kill()
        self.workers[index] = self.start()
        self.kills += 1

    def restart_database(self):
        """SQLite restarts with the processes that write to it."""
        if self.server is not None:
            self.server.stop_immediate()
            self.server.start()
            return
        for index in range(len(self.workers)):
            self.kill(index)

    def has_attempts_to_spare(self):
        """Whether a kill is safe now: it must not hit the third attempt of a task, which is its last."""
        return all(task.attempts < 2 for task in self.queue.tasks(limit=1_000) if task.ended_at is None)

    def answer_some(self):
        """Only a few at a time, so that there is work left for the last kills."""
        for question in self.queue.questions("boss")[:3]:
            is_even = int(question.payload["question"].removeprefix("Publish ")[:-1]) % 2 == 0
            self.queue.answer(question.task_id, "yes" if is_even else "no", by="boss")

    def run(self, moments=()):
        """Until nothing is open. Something fails whenever as many tasks are done as one of the `moments` says."""
        moments, end = sorted(moments, reverse=True), time.monotonic() + PATIENCE_SECONDS
        restart_at = len(moments) // 2
        while time.monotonic() < end:
            time.sleep(self.random.uniform(0.05, 0.2))  # So that the kills come at any moment.
            with contextlib.suppress(Busy, CommitUnknown, Unavailable):
                counts = self.queue.counts()
                if not moments and not any(counts.open.values()):
                    return
                if not moments or counts.ended["done"] < moments[-1]:
                    self.answer_some()
                elif self.has_attempts_to_spare():
                    moments.pop()
                    self.kill(self.random.randrange(len(self.workers)))
                    if len(moments) == restart_at:
                        self.restart_database()
        pytest.fail(f"Still open: {self.queue.counts().open}")


@pytest.fixture
def server(backend, command, request):
    if backend == "sqlite":
        return None
    started = request.getfixturevalue("private_postgres")
    command.url = started.create_database()
    migrate(command.url)
    return started


def check_releases(command, server, arguments, workers, requests=REQUESTS):
    """One part of the first request fails until it is mended."""
    with Queue.open(command.url, principal="customer") as queue:
        task_ids = [queue.send("release", {"name": name}).task_id for name in range(requests)]
        company = Company(command, queue, server, arguments, workers)
        company.run(company.random.sample(range(1, 3 * requests), max(2, requests // 4)))
        assert company.kills >= max(2, requests // 4)
        assert queue.task(task_ids[0]).state == "failed"
        (command.folder / "mended").touch()
        queue.retry(task_ids[0])
        company.run()
        ended = [queue.wait(task_id, 0) for task_id in task_ids]
        assert [task.reason or task.result for task in ended] == ["published", "not published"] * (requests // 2)
        published = {file.name for file in command.folder.glob("published *")}
        assert published == {f"published {name}" for name in range(0, requests, 2)}
        assert Counter(task.state for task in sent(queue, "code")) == {"done": 2 * requests, "failed": 1}
        assert (len(sent(queue, "boss")), len(sent(queue, "publish"))) == (requests, requests // 2)


@pytest.mark.parametrize(("workers", "slots"), [(1, 1), (2, 3)])
def test_a_function(command, server, workers, slots):
    (command.folder / "firm.py").write_text(FIRM)
    check_releases(command, server, ("--handler", "firm:work", "--slots", slots), workers)


@pytest.mark.parametrize(("workers", "slots"), [(1, 1), (2, 3)])
def test_a_shell_script(command, server, workers, slots, tmp_path):
    """Each request starts dozens of processes, so there are only a few unless SCRIPT_REQUESTS says otherwise."""
    command.environment["XDG_DATA_HOME"] = str(tmp_path)
    requests = int(os.environ.get("SCRIPT_REQUESTS", "6"))
    check_releases(command, server, ("--slots", slots, "--", "sh", "-ec", SCRIPT), workers, requests)
