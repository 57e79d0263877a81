"""An example that verifies files against previously recorded SHA-256 hashes.

`python -m recovery.examples.check_files FOLDER > files.jsonl` writes one message for each file under FOLDER. Send the
messages with `recovery send`, and process them with `recovery work --handler recovery.examples.check_files:check`.
"""

from __future__ import annotations

import hashlib
import json
import os
import sys
import time
from pathlib import Path
from typing import Any

WITHIN_SECONDS = 3600.0


def check(payload: dict[str, Any]) -> dict[str, Any]:
    """Compare the file at the payload's `path` with its `sha256`, and return a verdict: match, mismatch or missing."""
    path = Path(payload["path"])
    if not path.is_file():
        return {"path": payload["path"], "verdict": "missing", "sha256": None}
    digest = hash_of(path)
    return {
        "path": payload["path"],
        "verdict": "match" if digest == payload["sha256"] else "mismatch",
        "sha256": digest,
    }


def hash_of(path: Path) -> str:
    """Return the SHA-256 hash of a file, in lowercase hexadecimal."""
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def request(path: Path, deadline: float) -> dict[str, Any]:
    """Return a message that asks a worker to verify a file's hash before a deadline.

    The message id is derived from the path, the hash and the deadline. Sending the same message twice therefore creates
    only one task, while a new deadline creates a new task.
    """
    digest = hash_of(path)
    identity = hashlib.sha256(f"{path}\n{digest}\n{deadline}".encode()).hexdigest()[:32]
    return {"message_id": f"check:{identity}", "deadline": deadline, "payload": {"path": str(path), "sha256": digest}}


def main() -> None:
    """Print one JSON message for each file under the folder given on the command line."""
    if len(sys.argv) != 2 or not Path(sys.argv[1]).is_dir():
        sys.exit("specify one existing folder: python -m recovery.examples.check_files FOLDER > files.jsonl")
    deadline = float(int(time.time() + WITHIN_SECONDS))
    output = os.fstat(sys.stdout.fileno())
    for path in sorted(Path(sys.argv[1]).resolve().rglob("*")):
        # Skip the output file, which may be inside the folder and is still being written.
        if path.is_file() and not os.path.samestat(path.stat(), output):
            sys.stdout.write(json.dumps(request(path, deadline)) + "\n")


if __name__ == "__main__":
    main()
