"""The recipe for Muse in examples/README.md, against a stand-in of the socket of its device SDK."""

import json
import os
import re
import shlex
import signal
import socketserver
import sys
import tempfile
import threading
import uuid

import pytest

from recovery import Queue
from tests.plugins.commands import ROOT, living, on_sqlite, wait_for

pytestmark = on_sqlite
RECIPE = (ROOT / "examples/README.md").read_text().partition("\n## Muse\n")[2]
(COMMANDS,) = re.findall(r"```\w+\n(.*?)```", RECIPE, re.DOTALL)
SEND, WORK, WAIT = (shlex.split(line.replace("python3", sys.executable))[1:] for line in COMMANDS.splitlines())


class Service(socketserver.StreamRequestHandler):
    """Reads one line, and writes one. With the reply `hang` it never answers, and with None it hangs up."""

    def handle(self):
        self.server.requests.append(json.loads(self.rfile.readline()))
        if self.server.reply == "hang":
            self.rfile.read()
        elif self.server.reply is not None:
            self.wfile.write(json.dumps(self.server.reply).encode() + b"\n")


@pytest.fixture
def muse(command):
    (command.folder / "examples").symlink_to(ROOT / "examples")
    # The path of a socket may have only about a hundred bytes.
    with tempfile.TemporaryDirectory() as folder, socketserver.UnixStreamServer(f"{folder}/muse", Service) as server:
        command.environment |= {"MUSEGADGET_SOCKET": server.server_address, "XDG_DATA_HOME": str(command.folder)}
        server.requests = []
        threading.Thread(target=server.serve_forever, args=[0.02], daemon=True).start()
        command.run(*SEND)
        yield server
        server.shutdown()


def stored(command):
    with Queue.open(command.url) as queue:
        return queue.tasks()[0]


@pytest.mark.release(part="agents")
def test_each_task_gets_its_answer_from_a_side_chat(command, muse):
    muse.reply = {"ok": True, "reply": "Booked."}
    command.run("send", "--as", "me", "--to", "muse", "--max-attempts", 1, "And a taxi.")
    assert command.run(*WORK).code == 0
    assert "Booked." in command.run(*WAIT).out
    first, second = muse.requests
    assert first == {"message": SEND[-1], "session_id": str(uuid.UUID(first["session_id"])), "wait": 600}
    assert stored(command).result["chat"] == second["session_id"] != first["session_id"]


@pytest.mark.release(part="agents")
@pytest.mark.parametrize(
    "reply",
    [
        {"ok": True, "reply": "I have begun", "partial": True, "detail": "timed out"},
        {"ok": True, "reply": None, "detail": "timed out"},
        {"ok": False, "sent": "unknown", "error": "the link was lost"},
        None,
    ],
)
def test_without_a_complete_answer_the_message_is_not_sent_again(command, muse, reply):
    muse.reply = reply
    command.run(*WORK)
    task, (request,) = stored(command), muse.requests
    assert task.state == "failed"
    assert f"Read the chat {request['session_id']}" in task.reason


@pytest.mark.release(part="agents")
def test_a_service_that_does_not_run(command, muse):
    command.run(*WORK, MUSEGADGET_SOCKET=f"{muse.server_address}-missing")
    assert "Nothing was sent" in stored(command).reason


@pytest.mark.release(part="agents")
def test_after_a_kill_only_a_retry_sends_the_message_again(command, muse):
    muse.reply = "hang"
    worker = command.start(*WORK, command.folder)
    wait_for(lambda: muse.requests)
    for process_id in living(f"muse.py\0{command.folder}"):
        os.kill(process_id, signal.SIGKILL)
    worker.wait()
    command.expire_leases()
    muse.reply = {"ok": True, "reply": "Booked."}
    command.run(*WORK)
    assert (stored(command).state, len(muse.requests)) == ("failed", 1)
    command.run("retry", "table", "--yes")
    command.run(*WORK)
    assert (stored(command).state, muse.requests[1]) == ("done", muse.requests[0])
