"""Stands in for claude, and counts costs as that does. Each request to its model costs $0.25, and is noted in `bill`.

The last line of the prompt says how many requests it makes, and how it ends: `2 answer`, `1 fail` or `1 hang`.
"""

# ruff: noqa: T201 - it prints its events

import itertools
import json
import os
import signal
import sys
import time
from pathlib import Path

PRICE_USD = 0.25


def option(name):
    words = [part for word in sys.argv for part in word.split("=", 1)]
    return dict(itertools.pairwise(words)).get(name)


def main():
    home, session = Path.home(), option("--resume") or option("--session-id")
    saved = home / ".claude" / "projects" / "work" / f"{session}.jsonl"
    saved.parent.mkdir(parents=True, exist_ok=True)
    before = json.loads(saved.read_text().splitlines()[-1])["totalCostUSD"] if saved.exists() else 0.0
    order = sys.stdin.read().splitlines()[-1]
    order = json.loads(order)["answer"] if order.startswith("{") else order  # From `--then`.
    (requests, ending), limit, spent = order.split(), float(option("--max-budget-usd") or "inf"), 0.0

    def save():
        with saved.open("a") as file:
            print(json.dumps({"type": "cost-state", "totalCostUSD": before + spent}), file=file)

    signal.signal(signal.SIGTERM, lambda *_: (save(), os._exit(143)))
    print(json.dumps({"type": "assistant", "session_id": session}), flush=True)
    for _ in range(int(requests)):
        with (home / "bill").open("a") as bill:
            print(json.dumps({"usd": PRICE_USD, "limit": option("--max-budget-usd")}), file=bill)
        spent += PRICE_USD
        time.sleep(float(os.environ.get("MODEL_SECONDS", "0")))  # So that a kill can meet a run.
        if spent >= limit:
            ending = "error_max_budget_usd"
            break
    if ending == "hang":
        signal.pause()
    save()
    subtype = "success" if ending == "answer" else ending
    end = {"type": "result", "subtype": subtype, "is_error": ending != "answer", "result": order, "session_id": session}
    if "ONLY_TOTALS" not in os.environ:
        end["model_usage_since_last_result"] = {"model": {"costUSD": spent}}
    print(json.dumps(end | ({} if "NO_COSTS" in os.environ else {"total_cost_usd": before + spent})))
    return int(ending != "answer")


def install(command):
    """Put it into the PATH of a test's commands. Return a function that reads its bill."""
    home, program = command.folder / "home", command.folder / "programs" / "claude"
    home.mkdir()
    program.parent.mkdir()
    program.write_text(f"#!{sys.executable} -S\n{Path(__file__).read_text()}")
    program.chmod(0o700)
    command.environment |= {"HOME": str(home), "XDG_DATA_HOME": str(home / "data"), "CLAUDE_CONFIG_DIR": ""}
    command.environment["PATH"] = f"{program.parent}:{os.environ['PATH']}"
    (home / "bill").touch()
    return lambda: [json.loads(line) for line in (home / "bill").read_text().splitlines()]


if __name__ == "__main__":
    sys.exit(main())
