"""Send the prompt of a task to Muse, and print its answer."""

import json
import os
import socket
import sys
import uuid
from typing import NoReturn

WAIT_SECONDS = 600

# Answers in the main chat name no request, so each task gets a side chat. A retry uses the same one.
chat = str(uuid.UUID(os.environ["RECOVERY_IDEMPOTENCY_KEY"][:32]))
request = {"message": json.load(sys.stdin)["prompt"], "session_id": chat, "wait": WAIT_SECONDS}


def fail(reason: str) -> NoReturn:
    """End the task without a further attempt."""
    sys.stderr.write(f"{reason}\n")
    sys.exit(65)


with socket.socket(socket.AF_UNIX) as service:
    service.settimeout(WAIT_SECONDS + 30)
    try:
        service.connect(os.environ.get("MUSEGADGET_SOCKET", "/run/musegadget/musegadget.sock"))
    except OSError as error:
        fail(f"Nothing was sent. Check that musegadget runs: {error}")
    try:
        service.sendall(json.dumps(request).encode() + b"\n")
        reply = json.loads(service.makefile("rb").readline())
    except (OSError, ValueError):
        reply = {"error": "the service has not answered"}
if not reply.get("ok") or reply.get("partial") or not isinstance(reply.get("reply"), str):
    cause = reply.get("error") or reply.get("detail") or "no complete answer"
    fail(f"Muse may have the message ({cause}). Read the chat {chat} before you retry.")
json.dump({"answer": reply["reply"], "chat": chat}, sys.stdout)
