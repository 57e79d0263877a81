"""The team of docs/operations/team-file.md goes from a webhook to a reply, through kills and a reboot."""

import hmac
import json
import re
import subprocess
import threading
import urllib.request
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, HTTPServer
from urllib.parse import urlencode

import psutil
import pytest
from standardwebhooks import Webhook

from recovery import Queue
from tests.docs.doc_blocks import BLOCK
from tests.plugins.commands import ROOT, living, wait_for
from tests.plugins.ports import free_port

pytestmark = pytest.mark.slow
AGENT = '"sh", "-c", "touch started; until [ -e go ]; do sleep 0.2; done; echo $0"'


class Replies(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.server.replies[self.headers["webhook-id"]] = Webhook(self.server.secret).verify(body, self.headers)
        self.send_response_only(204)
        self.end_headers()


@pytest.fixture
def server():
    with HTTPServer(("127.0.0.1", 0), Replies) as made:
        made.replies = {}
        threading.Thread(target=made.serve_forever, daemon=True).start()
        yield made
        made.shutdown()


class Team:
    def __init__(self, command, reply_port):
        self.command, self.port, self.file = command, free_port(), command.folder / "team.toml"
        blocks = BLOCK.findall((ROOT / "docs/operations/team-file.md").read_text())
        (script,) = (text for _, text in blocks if "cat > team.toml" in text)
        script = script.replace("8053", str(reply_port)).replace('"echo"', AGENT).replace("0 2 * * *", "0 2 29 2 *")
        subprocess.run(["sh", "-ec", script], cwd=command.folder, check=True)
        self.browser = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPCookieProcessor)
        self.start()

    def start(self):
        options = ("--url", self.command.url, "--port", self.port, "--lease-seconds", 10)
        self.up = self.command.start("up", self.file, *options)
        self.open(re.search(r"/login/\S+", next(line for line in self.up.stderr if "Page:" in line))[0])

    def open(self, path, body=None, headers=None):
        request = urllib.request.Request(f"http://127.0.0.1:{self.port}{path}", body, headers or {})
        with self.browser.open(request, timeout=60) as answer:
            return answer.read().decode()

    def kill_each_member(self):
        parent = psutil.Process(self.up.pid)
        wait_for(lambda: len(parent.children()) == 5)
        for member in parent.children():
            member.kill()
            next(line for line in self.up.stderr if "Restarting" in line)

    def reboot(self):
        """Kill everything at once, also the agent and its supervisor."""
        parent = psutil.Process(self.up.pid)
        for process in [parent, *parent.children(recursive=True)]:
            with suppress(psutil.NoSuchProcess):
                process.kill()
        wait_for(lambda: not living(str(self.file)))
        assert self.secret("github") not in str(self.command.end(self.up))
        self.start()

    def secret(self, name):
        return (self.command.folder / f"{name}.secret").read_text().strip()

    def approve(self, task_id):
        with suppress(OSError):  # The service may still be starting.
            form = re.search(rf'<form action="/tasks/{task_id}".*?</form>', self.open("/"), re.DOTALL)[0]
            fields = dict(re.findall(r'<input[^>]* name="(\w+)" value="([^"]*)"', form))
            return self.open(f"/tasks/{task_id}", urlencode(fields | {"choice": 0}).encode())


def test_from_a_webhook_to_an_approved_reply(command, server):
    team, body, started = Team(command, server.server_port), b'{"action": "opened"}', command.folder / "started"
    server.secret = team.secret("replies")
    signature = "sha256=" + hmac.digest(team.secret("github").encode(), body, "sha256").hex()
    headers = {"X-GitHub-Event": "issues", "X-GitHub-Delivery": "1", "X-Hub-Signature-256": signature}
    request = json.loads(team.open("/hooks/issues", body, headers | {"Content-Type": "application/json"}))["task"]
    try:
        wait_for(started.exists)
        started.unlink()
        team.reboot()
        wait_for(started.exists)
        team.kill_each_member()
    finally:
        (command.folder / "go").touch()
    with Queue.open(command.url) as queue:
        wait_for(queue.questions)
        team.kill_each_member()
        (question,) = queue.questions()
        assert server.replies == {}
        wait_for(lambda: team.approve(question.task_id))
        wait_for(lambda: server.replies)
        assert [(reply["task_id"], reply["result"]) for reply in server.replies.values()] == [
            (request, "Fixed the cart.")
        ]
        assert sorted(task.queue for task in queue.tasks()) == ["boss", "code", "plan", "review"]
