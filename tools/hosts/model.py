"""A model that does what the prompt says, so that real coding agents run without a network.

The prompt has a list of steps after the word SCRIPT. The number of tool results since then says which step is next.

    SCRIPT [{"call": "Bash", "args": {"command": "ls"}}, {"say": "done"}]

A step such as {"status": 429, "say": "slow down"} is answered as an HTTP error, with the fields of "error" and with
"headers" if it has them. A step with "fail" ends the stream with that error code, or cuts it if there is none. A step
with "until" is left out once the user has written that text after the script.

It speaks what the three programs speak: the Responses API (codex, grok) and the Messages API (claude).
"""

from __future__ import annotations

import itertools
import json
import re
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

NUMBERS = itertools.count(1)
USAGE = {"input_tokens": 10_000, "output_tokens": 1, "total_tokens": 10_001}
PRICE_USD = 0.040_02
"""Of each answer, at the prices of Claude Code's default model: $4 and $20 for a million tokens in and out."""
TICKS = {"cost_in_usd_ticks": round(PRICE_USD * 10**10)}
"""How xAI's API tells Grok that price."""
ASIDES = (
    "generate a very short title",
    "generating the session title",
    "Generate a session title",
    "Write an ultra-short dashboard line",
)
"""How codex-acp and Grok ask for a title or a summary."""
ANSWERED: list[str] = []
"""The URL of the model, once for each of its answers."""
RECORDINGS: dict[str, list[str]] = {}
"""The requests that a model has had while `recording`, by its URL."""


def texts(content: Any) -> str:
    """All text in a message, however it is nested."""
    if isinstance(content, str):
        return content
    if isinstance(content, dict):
        return texts(content.get("text") or content.get("content") or content.get("output") or "")
    return "\n".join(texts(part) for part in content or [])


def is_aside(body: dict[str, Any]) -> bool:
    """Whether a request is not part of the turn. It may quote the script, and is free: Grok does not count it."""
    return any(words in texts(body.get("input")) for words in ASIDES)


def next_step(body: dict[str, Any]) -> dict[str, Any]:
    """Find the last script in a conversation, and the step that is next."""
    if is_aside(body):
        return {"say": '{"title": "A script"}'}
    steps: list[dict[str, Any]] = [{"say": "There is no script."}]
    done = 0
    for message in body.get("input") or body.get("messages") or []:
        content = message.get("content")
        parts = content if isinstance(content, list) else [message]
        done += message.get("type") == "function_call_output"
        done += sum(part.get("type") == "tool_result" for part in parts if isinstance(part, dict))
        # A new session's prompt quotes the scripts of earlier tasks, with their quotation marks escaped.
        if message.get("role") == "user" and (script := re.search(r'SCRIPT (\[)\{"', texts(content))):
            steps, end = json.JSONDecoder().raw_decode(texts(content), script.start(1))
            steps, done = (
                [step for step in steps if "until" not in step or step["until"] not in texts(content)[end:]],
                0,
            )
        elif message.get("role") == "user":
            steps = [step for step in steps if "until" not in step or step["until"] not in texts(content)]
    return steps[min(done, len(steps) - 1)]


def responses(step: dict[str, Any]) -> Iterator[dict[str, Any]]:
    """The events of the Responses API."""
    number = next(NUMBERS)
    item: dict[str, Any] = {"id": f"item_{number}", "status": "completed"}
    if "call" in step:
        server, _, name = step["call"].rpartition("/")
        item |= {
            "type": "function_call",
            "call_id": f"call_{number}",
            "name": name,
            "arguments": json.dumps(step["args"]),
        }
        item |= {"namespace": server} if server else {}
    else:
        text = {"type": "output_text", "text": step["say"], "annotations": []}
        item |= {"type": "message", "role": "assistant", "content": [text]}
    details = {"input_tokens_details": {"cached_tokens": 0}, "output_tokens_details": {"reasoning_tokens": 0}}
    response = {"id": f"response_{number}", "object": "response", "created_at": 0, "model": "scripted"}
    ended = response | {"status": "completed", "output": [item], "usage": USAGE | details | TICKS}
    yield {"type": "response.created", "response": response | {"status": "in_progress", "output": []}}
    if "fail" in step:
        if step["fail"]:
            error = {"code": step["fail"], "message": step["say"]}
            yield {"type": "response.failed", "response": response | {"status": "failed", "output": [], "error": error}}
        return
    yield {"type": "response.output_item.added", "output_index": 0, "item": item}
    if "say" in step:
        place = {"item_id": item["id"], "output_index": 0, "content_index": 0}
        yield {"type": "response.output_text.delta", **place, "delta": step["say"]}
    yield {"type": "response.output_item.done", "output_index": 0, "item": item}
    yield {"type": "response.completed", "response": ended}


def messages(step: dict[str, Any]) -> Iterator[dict[str, Any]]:
    """The events of the Messages API."""
    number = next(NUMBERS)
    if "call" in step:
        block: dict[str, Any] = {"type": "tool_use", "id": f"toolu_{number}", "name": step["call"], "input": {}}
        delta, reason = {"type": "input_json_delta", "partial_json": json.dumps(step["args"])}, "tool_use"
    else:
        block, delta, reason = {"type": "text", "text": ""}, {"type": "text_delta", "text": step["say"]}, "end_turn"
    message = {"id": f"msg_{number}", "type": "message", "role": "assistant", "model": "scripted", "content": []}
    yield {"type": "message_start", "message": message | {"stop_reason": None, "stop_sequence": None, "usage": USAGE}}
    yield {"type": "content_block_start", "index": 0, "content_block": block}
    yield {"type": "content_block_delta", "index": 0, "delta": delta}
    yield {"type": "content_block_stop", "index": 0}
    yield {
        "type": "message_delta",
        "delta": {"stop_reason": reason, "stop_sequence": None},
        "usage": {"output_tokens": 1},
    }
    yield {"type": "message_stop"}


class Handler(BaseHTTPRequestHandler):
    """Answers each request with the events of the next step."""

    protocol_version = "HTTP/1.1"

    def do_POST(self) -> None:
        body = json.loads(self.rfile.read(int(self.headers.get("content-length", 0))) or b"{}")
        if "status" in (step := next_step(body)):
            error = {"type": "error", "error": {"type": "api_error", "message": step["say"], **step.get("error", {})}}
            self._answer("application/json", json.dumps(error), step["status"], **step.get("headers", {}))
            return
        if not is_aside(body):
            url = f"http://127.0.0.1:{self.server.server_port}"
            ANSWERED.append(url)
            RECORDINGS.get(url, []).append(json.dumps(body))
        speak = messages if "/messages" in self.path else responses
        events = [{**event, "sequence_number": number} for number, event in enumerate(speak(next_step(body)))]
        if body.get("stream"):
            lines = (f"event: {event['type']}\ndata: {json.dumps(event)}\n\n" for event in events)
            self._answer("text/event-stream", "".join(lines))
        elif "/messages" in self.path:
            text = events[2]["delta"].get("text", "")
            self._answer(
                "application/json", json.dumps(events[0]["message"] | {"content": [{"type": "text", "text": text}]})
            )
        else:
            self._answer("application/json", json.dumps(events[-1]["response"]))

    def do_GET(self) -> None:
        model = {"id": "scripted", "object": "model", "created": 0, "owned_by": "nobody"}
        self._answer("application/json", json.dumps({"object": "list", "data": [model]}))

    def _answer(self, kind: str, text: str, status: int = 200, **headers: str) -> None:
        data = text.encode()
        self.send_response(status)
        self.send_header("content-type", kind)
        self.send_header("content-length", str(len(data)))
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(data)

    def handle(self) -> None:
        """Serve a connection until it ends, also if the agent was killed."""
        with suppress(ConnectionError):
            super().handle()

    def log_message(self, *_: Any) -> None:
        """Say nothing."""


def charged_usd(url: str) -> float:
    """Return what the model at this URL has charged so far."""
    return ANSWERED.count(url) * PRICE_USD


@contextmanager
def recording(url: str) -> Iterator[list[str]]:
    """Collect the requests to the model at this URL, as JSON."""
    try:
        yield RECORDINGS.setdefault(url, [])
    finally:
        del RECORDINGS[url]


def start() -> str:
    """Start the model in a thread, and return its URL."""
    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"http://127.0.0.1:{server.server_port}"
