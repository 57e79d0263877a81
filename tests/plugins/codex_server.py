"""Stands in for `codex app-server`. The last line of its prompt that begins with `[[` is its script.

It notes its arguments and every message that it gets in the file `heard`. Its arguments are also its quirks.
"""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path


def send(**message):
    print(json.dumps(message), flush=True)  # noqa: T201 - this is a program


def note(message):
    with Path("heard").open("a") as heard:
        heard.write(f"{json.dumps(message)}\n")
    return message


def receive():
    return note(json.loads(sys.stdin.readline() or sys.exit()))


class Turn:
    """Each step of a script names a method. One that returns something ends the turn with those fields."""

    def __init__(self, thread):
        self.ids = {"threadId": thread, "turnId": "turn-1"}

    def item(self, method, **item):
        send(method=method, params={**self.ids, "item": {"id": "item-1", **item}, "startedAtMs": 0, "completedAtMs": 0})

    def say(self, text, phase=None):
        self.item("item/completed", type="agentMessage", text=text, phase=phase)

    def say_settings(self):
        self.say(Path(self.ids["threadId"]).read_text())

    def notify(self, method, params):
        send(method=method, params=params | ({} if method.startswith("account/") else self.ids))

    def ask(self, method, params):
        send(id=7, method=method, params=self.ids | params)
        receive()

    def end(self, status, error=None):
        return {"status": status, "error": error}

    def die_once(self):
        if not Path("died").exists():
            Path("died").touch()
            os.kill(os.getpid(), signal.SIGKILL)

    def wait_for_pipe(self):
        Path("started").touch()
        Path("go").read_text()

    def wait_for_interrupt(self):
        """As with the real server, the command outlives its turn."""
        subprocess.Popen(["sh", "-c", "sleep 60; :", Path.cwd()], start_new_session=True, stdout=subprocess.DEVNULL)
        Path("started").touch()
        send(id=receive()["id"], result={})
        return self.end("interrupted")

    def run(self, request):
        turn, prompt = {"id": "turn-1", "items": [], "status": "inProgress"}, request["params"]["input"][0]["text"]
        send(id=request["id"], result={"turn": turn})
        self.item("item/started", type="userMessage", content=[])
        script = json.loads([line for line in prompt.splitlines() if line.startswith("[[")][-1])
        ends = (getattr(self, name)(*arguments) for name, *arguments in script)
        turn |= next(filter(None, ends), self.end("completed"))
        send(method="turn/completed", params={"threadId": self.ids["threadId"], "turn": turn})


def open_thread(asked):
    """As with the real server, a thread keeps its settings unless the request names others."""
    settings = {"model": "usual", "sandbox": "read-only"} | dict(word.split("=") for word in sys.argv if "=" in word)
    stored = Path(asked.get("threadId", f"thread-{os.getpid()}"))
    if "threadId" in asked:
        settings = json.loads(stored.read_text())
        settings |= {name: asked[name] for name in settings if name in asked and "stubborn" not in sys.argv}
    stored.write_text(json.dumps(settings))
    sandbox = {"read-only": "readOnly", "danger-full-access": "dangerFullAccess"}[settings["sandbox"]]
    return {"thread": {"id": stored.name}, "model": settings["model"], "sandbox": {"type": sandbox}}


def main():
    note({"method": "start", "params": sys.argv[1:]})
    while request := receive():
        match request["method"]:
            case "initialize":
                send(id=request["id"], result={"userAgent": "codex/0.167.0"})
            case "thread/resume" if "forgets" in sys.argv:
                send(id=request["id"], error={"code": -32600, "message": "no rollout found for thread id"})
            case "thread/start" if "misconfigured" in sys.argv:
                send(id=request["id"], error={"code": -32600, "message": "failed to load configuration"})
            case "thread/start" | "thread/resume":
                send(id=request["id"], result=open_thread(request["params"]))
            case "turn/start":
                Turn(request["params"]["threadId"]).run(request)


if __name__ == "__main__":
    main()
