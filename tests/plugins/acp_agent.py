"""A scripted agent that speaks ACP, without the SDK. The last line of its prompt that begins with `[[` is its script.

It notes every message that it gets in the file `heard`. Its arguments are its quirks.
"""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

QUIRKS = sys.argv[1:]
MODES = {"currentModeId": "ask", "availableModes": [{"id": name, "name": name} for name in ("ask", "code")]}


def config(mode):
    choices = [{"value": name, "name": name} for name in ("ask", "code")]
    model = {"id": "model", "category": "model", "currentValue": "code", "options": choices}
    groups = [{"group": "all", "name": "All", "options": choices}]
    rights = {"id": "rights", "category": "mode", "currentValue": mode, "options": groups}
    return {"configOptions": [{"name": option["id"], "type": "select", **option} for option in (model, rights)]}


def send(stream=sys.stdout, **message):
    print(json.dumps({"jsonrpc": "2.0", **message}), file=stream, flush=True)


def receive():
    line = sys.stdin.readline() or sys.exit()
    with Path("heard").open("a") as heard:
        heard.write(line)
    return json.loads(line)


class Agent:
    """Each step of a script names a method. One that returns something ends the turn with that response."""

    session = server = None

    def update(self, name, fields):
        send(method="session/update", params={"sessionId": self.session, "update": {"sessionUpdate": name, **fields}})

    def say(self, text):
        self.update("agent_message_chunk", {"content": {"type": "text", "text": text}})

    def ask(self, kind, title, offered=("allow_always", "allow_once", "reject_always", "reject_once")):
        self.update("tool_call", {"toolCallId": f"{kind} {title}", "kind": kind, "title": title})
        options = [{"optionId": name, "name": name, "kind": name} for name in offered]
        request = {"sessionId": self.session, "toolCall": {"toolCallId": f"{kind} {title}"}, "options": options}
        send(id="permission", method="session/request_permission", params=request)
        receive()

    def tool(self, name, arguments):
        self._mcp("tools/call", name=name, arguments=arguments)

    def stop(self, reason):
        return {"result": {"stopReason": reason, "usage": {"inputTokens": 2, "outputTokens": 3, "totalTokens": 5}}}

    def error(self, code, message, data=None):
        return {"error": {"code": code, "message": message, "data": data}}

    def die_once(self, leaves_a_child=False):
        if not Path("died").exists():
            Path("died").touch()
            if leaves_a_child:
                subprocess.Popen(["sleep", "600"])
            os.kill(os.getpid(), signal.SIGKILL)

    def wait_for_cancel(self):
        Path("started").touch()
        receive()
        return self.stop("cancelled")

    def wait_for_pipe(self):
        Path("started").touch()
        Path("go").read_text()

    def _mcp(self, method, **params):
        send(self.server.stdin, id=method, method=method, params=params)
        self.server.stdout.readline()

    def _open(self, params):
        self.session = params.get("sessionId", f"session-{os.getpid()}")
        for server in [] if "no-tools" in QUIRKS else params["mcpServers"]:
            command, pipe = [server["command"], *server["args"]], subprocess.PIPE
            variables = {variable["name"]: variable["value"] for variable in server["env"]}
            self.server = subprocess.Popen(command, env=variables, stdin=pipe, stdout=pipe, text=True)
            client = {"name": "scripted", "version": "1"}
            self._mcp("initialize", protocolVersion="2025-06-18", capabilities={}, clientInfo=client)
            send(self.server.stdin, method="notifications/initialized")
            self._mcp("tools/list")
        self.say("This is history.")
        if "terse" in QUIRKS and "sessionId" in params:
            return {"result": {}}
        modes = {} if "no-modes" in QUIRKS else {"modes": MODES}
        return {"result": {"sessionId": self.session, **modes, **(config("ask") if "config" in QUIRKS else {})}}

    def respond(self, method, params):
        if method == "initialize":
            sessions = {"resume": {}} if "resumes" in QUIRKS else {}
            capabilities = {"loadSession": "cannot-load" not in QUIRKS, "sessionCapabilities": sessions}
            return {"result": {"protocolVersion": 9 if "future" in QUIRKS else 1, "agentCapabilities": capabilities}}
        if "signed-out" in QUIRKS:
            return self.error(-32000, "Who are you?")
        if method == "session/load" and "forgets" in QUIRKS:
            return self.error(-32002, "Resource not found")
        if method == "session/prompt":
            prompt = params["prompt"][0]["text"]
            scripts = [json.loads(line) for line in prompt.splitlines() if line.startswith("[[")] or [[["say", prompt]]]
            responses = (getattr(self, name)(*arguments) for name, *arguments in scripts[-1])
            return next(filter(None, responses), {"result": {"stopReason": "end_turn"}})
        if method == "session/set_config_option":
            return {"result": config("ask" if "stubborn" in QUIRKS else params["value"])}
        if method == "session/set_mode":
            return self.error(-32601, "Method not found") if "no-modes" in QUIRKS else {"result": {}}
        return self._open(params)


if __name__ == "__main__":
    agent = Agent()
    while request := receive():
        send(id=request["id"], **agent.respond(request["method"], request["params"]))
