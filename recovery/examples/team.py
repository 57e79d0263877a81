"""The handlers of `recovery demo --team`. They are scripted stand-ins for agents, and call no model."""

from __future__ import annotations

import time
from typing import Any, Final

from recovery import Message, handlers
from recovery.worker import Steps

STAND_IN: Final = "Scripted stand-in:"
PARTS: Final = ("Add a coupon field to the cart.", "Subtract the coupon at checkout.")
STAGE_SECONDS: Final = 2.5
"""The duration of each simulated stage. It gives the user time to open the web page while the coders are running."""


def plan(payload: dict[str, Any], task: Steps) -> str:
    """Split a feature into coding tasks, have the results reviewed, and ask the user whether to publish."""
    task.once(say, "I split the request into two parts.")
    changes = task.call_all([Message("code", {"prompt": part}) for part in PARTS])
    task.call("review", {"prompt": "Review both changes.", "changes": changes})
    task.once(say, "I have a question. Answer it on the page.")
    question = f"{STAND_IN} “{payload['prompt']}” has passed its review. Publish it?"
    if task.ask("you", question, choices=["yes", "no"]) == "yes":
        return say("You said yes, so I would publish now.")
    return say("You said no, so I publish nothing.")


def code(payload: dict[str, Any]) -> str:
    """Simulate a coding agent that implements one part of the request."""
    say(f"I take “{payload['prompt']}”")
    pretend("read the code", "write a test", "make the change", "run the tests")
    return f"{STAND_IN} a real agent would have committed its change to a branch."


def review(payload: dict[str, Any]) -> str:
    """Simulate a reviewing agent that approves the coders' changes."""
    pretend("read the changes", "try them")
    return say(f"I approve the {len(payload['changes'])} changes.")


def pretend(*stages: str) -> None:
    """Simulate work: for each stage, report progress, log a line and sleep."""
    for number, stage in enumerate(stages):
        handlers.progress(f"Pretending to {stage}", number / len(stages))
        handlers.log(f"{STAND_IN} here a real agent would {stage}.")
        time.sleep(STAGE_SECONDS)


def say(sentence: str) -> str:
    """Print and return a line of demo output, with a prefix that says no real agent wrote it."""
    line = f"{STAND_IN} {sentence}"
    print(line, flush=True)  # noqa: T201 - the demo shows this to the user
    return line
